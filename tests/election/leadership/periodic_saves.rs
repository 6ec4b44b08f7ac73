//! The unsaved changes of a state stay limited, also while its saves fail or hang, and a periodic save costs a stop no change.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{LocalBoxFuture, join_all};
use streamraft::raft::{LogLimits, MemoryLog, Raft};
use streamraft::transport::MemoryNetwork;
use streamraft::{
    Config, Leadership, ManualLeadership, StateGuard, StateRoute, Stateful, StatefulShares,
    TinyRaft,
};
use support::traces::{Log, listen};
use tokio::time::{Instant, sleep, timeout};
use tracing::Level;

const SECOND: Duration = Duration::from_secs(1);
const DRAIN: Duration = Duration::from_secs(20);

type Counter = Stateful<Cell<u32>>;

#[derive(Default)]
struct Database {
    save_time: Cell<Duration>,
    is_down: Cell<bool>,
    /// The saves of the shares below this number hang.
    hung_shares: Cell<u32>,
    /// When each save began, and for which share.
    attempts: RefCell<Vec<(Instant, u32)>>,
    /// The number of saves in progress, and its maximum.
    running: Cell<(u32, u32)>,
    /// The counter of share 0.
    value: Cell<u32>,
    /// `None`: 10 s.
    interval: Option<Duration>,
    /// The number of each save, and whether it was a repeat.
    calls: RefCell<Vec<(u64, bool)>>,
}

impl Database {
    fn saving_every(interval: Duration) -> Self {
        Self {
            interval: Some(interval),
            ..Self::default()
        }
    }

    async fn save(&self, share: u32, value: u32) -> Result<(), &'static str> {
        self.attempts.borrow_mut().push((Instant::now(), share));
        self.running.update(|(it, most)| (it + 1, most.max(it + 1)));
        sleep(self.save_time.get()).await;
        while share < self.hung_shares.get() {
            sleep(SECOND / 10).await;
        }
        self.running.update(|(it, most)| (it - 1, most));
        if self.is_down.get() {
            return Err("the disk is full");
        }
        self.value.update(|it| if share == 0 { value } else { it });
        Ok(())
    }

    /// Runs the script beside the job of this many granted shares, and returns the log.
    async fn run(
        &self,
        count: u32,
        script: impl AsyncFnOnce(&[ManualLeadership], &StatefulShares<Cell<u32>>),
    ) -> Log {
        let (log, _listening) = listen(Level::INFO);
        let (shares, manual) = ManualLeadership::shares(count);
        let (counters, job) = shares.with_write_behind(
            self.interval.unwrap_or(10 * SECOND),
            async |_, _| Ok(Cell::new(self.value.get())),
            |_, counter, call| {
                self.calls
                    .borrow_mut()
                    .push((call.number(), call.is_repeat()));
                counter.get()
            },
            async |share, value, _| Ok(self.save(share, value).await?),
        );
        for share in &manual {
            share.grant();
        }
        tokio::select! {
            biased;
            () = job => panic!("the job has ended"),
            () = script(&manual, &counters) => {}
        }
        log
    }
}

async fn guard(counter: &Counter) -> Option<StateGuard<Cell<u32>>> {
    match counter.route(SECOND / 100).await {
        Ok(StateRoute::Here(guard)) => Some(guard),
        _ => None,
    }
}

/// Sends a request to each share once a second, and returns how many of them the first share has served.
async fn serve(counters: &StatefulShares<Cell<u32>>, seconds: u32) -> u32 {
    let mut served = 0;
    for _ in 0..seconds {
        let requests = (0..).map_while(|it| counters.get(it)).map(guard);
        let (guards, ()) = tokio::join!(
            join_all(requests.map(|it| it.map(|it| it.map(|it| it.state().update(|it| it + 1))))),
            sleep(SECOND)
        );
        served += u32::from(guards[0].is_some());
    }
    served
}

#[tokio::test(start_paused = true)]
async fn a_state_is_saved_at_its_interval_while_it_is_used() {
    let database = Database::default();
    let saves = || (database.attempts.borrow().len(), database.value.get());
    let script = async |_: &[_], counters: &StatefulShares<_>| {
        sleep(SECOND * 61 / 2).await;
        assert_eq!(saves(), (0, 0));
        serve(counters, 25).await;
        assert_eq!(saves(), (2, 20));
        sleep(100 * SECOND).await;
        assert_eq!(saves(), (3, 25));

        database.is_down.set(true);
        assert!(serve(counters, 30).await < 20);
    };
    database.run(1, script).await;
}

#[tokio::test(start_paused = true)]
async fn without_an_interval_only_a_handover_saves_and_no_request_waits() {
    let database = Database::saving_every(Duration::MAX);
    let script = async |manual: &[ManualLeadership], counters: &StatefulShares<_>| {
        database.is_down.set(true);
        assert_eq!(serve(counters, 100).await, 100);
        database.is_down.set(false);
        assert!(database.attempts.borrow().is_empty() && manual[0].hand_over(DRAIN).await);
        assert_eq!(database.value.get(), 100);
    };
    database.run(2, script).await;
}

#[tokio::test(start_paused = true)]
async fn saves_are_numbered_and_know_whether_the_last_one_has_failed_or_was_cancelled() {
    let database = Database::default();
    let script = async |manual: &[ManualLeadership], counters: &StatefulShares<_>| {
        serve(counters, 15).await;
        database.is_down.set(true);
        sleep(5 * SECOND + SECOND / 20).await;
        database.is_down.set(false);
        serve(counters, 5).await;
        database.save_time.set(99 * SECOND);
        serve(counters, 6).await;
        database.save_time.set(Duration::ZERO);
        assert!(manual[0].hand_over(SECOND).await);
        manual[0].grant();
        serve(counters, 11).await;
    };
    let log = database.run(1, script).await;
    let expected = [
        (1, false),
        (2, false),
        (3, true),
        (4, false),
        (5, true),
        (1, false),
    ];
    assert_eq!(database.calls.take(), expected);
    assert_eq!(log.count("cancelled a periodic save"), 1);
}

#[tokio::test(start_paused = true)]
async fn saves_that_are_only_slow_get_more_time_after_a_cancellation() {
    let database = Database::default();
    database.save_time.set(50 * SECOND);
    let script = async |_: &[_], counters: &StatefulShares<_>| {
        serve(counters, 150).await;
    };
    database.run(1, script).await;
    assert_eq!(
        database.calls.take(),
        [(1, false), (2, true), (3, true), (4, false)]
    );
}

/// Eight saves of 3 s at a time cannot keep up with 100 shares.
#[tokio::test(start_paused = true)]
async fn a_busy_database_gets_no_more_than_eight_saves_at_a_time() {
    let database = Database::default();
    database.save_time.set(3 * SECOND);
    let script = async |_: &[_], counters: &StatefulShares<_>| {
        assert_eq!(serve(counters, 60).await, 60);
    };
    database.run(100, script).await;
    assert_eq!(database.running.get().1, 8);
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn the_saves_of_shares_are_spread_and_take_turns_but_hung_ones_stop_no_others() {
    let (database, began) = (Database::default(), Instant::now());
    let script = async |_: &[_], counters: &StatefulShares<_>| {
        serve(counters, 11).await;
        let mut per_second = [0; 11];
        for (at, _) in database.attempts.take() {
            per_second[(at - began).as_millis().saturating_sub(1) as usize / 1_000] += 1;
        }
        assert!(
            per_second.iter().all(|it| (2..=6).contains(it)),
            "{per_second:?}"
        );

        database.save_time.set(3 * SECOND);
        serve(counters, 30).await;
        assert_eq!(database.running.get().1, 8);

        database.save_time.set(Duration::ZERO);
        database.hung_shares.set(8);
        serve(counters, 200).await;
        database.attempts.take();
        serve(counters, 21).await;
        let saved = BTreeSet::from_iter(database.attempts.take().into_iter().map(|it| it.1));
        assert!(saved.is_superset(&(8..40).collect()), "{saved:?}");
    };
    database.run(40, script).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn requests_wait_while_saves_fail_or_hang_and_all_shares_have_one_line() {
    for (hangs, expected, line) in [(false, 19..=21, "cannot save"), (true, 29..=41, "has hung")] {
        let database = Database::default();
        let script = async |_: &[_], counters: &StatefulShares<_>| {
            let counter = counters.get(0).unwrap();
            for _ in 0..2 {
                let (before, socket) = (database.value.get(), guard(counter).await.unwrap());
                database.is_down.set(!hangs);
                database.hung_shares.set(if hangs { 20 } else { 0 });
                let mut served = serve(counters, expected.start() - 1).await;
                assert!(socket.ending().now_or_never().is_none());
                served += serve(counters, 30).await;
                assert!(expected.contains(&served), "{served}");
                assert!(socket.ending().now_or_never().is_some());
                let error = counter.route(SECOND).await.unwrap_err().to_string();
                assert!(error.contains("`store` keeps failing or hangs"), "{error}");

                database.is_down.set(false);
                database.hung_shares.set(0);
                let Ok(StateRoute::Here(next)) = counter.route(3 * SECOND).await else {
                    panic!("the request still waits");
                };
                assert_eq!(next.token(), socket.token());
                assert_eq!(next.state().get(), before + served);
                drop((next, socket));
                // The next round begins just after a save.
                while database.value.get() < before + served {
                    sleep(SECOND / 10).await;
                }
                sleep(20 * SECOND).await;
            }
        };
        let log = database.run(20, script).await;
        let counts = [line, "until the state has been saved"].map(|it| log.count(it));
        assert_eq!(counts, [2, 2], "{:#?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_outage_or_a_slow_save_holds_no_request() {
    let database = Database::default();
    let script = async |_: &[_], counters: &StatefulShares<_>| {
        database.save_time.set(19 * SECOND);
        assert_eq!(serve(counters, 59).await, 59);
    };
    database.run(1, script).await;

    let database = Database::saving_every(SECOND);
    let script = async |_: &[_], counters: &StatefulShares<_>| {
        database.is_down.set(true);
        assert_eq!(serve(counters, 9).await, 9);
        database.is_down.set(false);
        assert_eq!(serve(counters, 9).await, 9);
    };
    database.run(1, script).await;
}

/// A retry of the job would end the token, and drop the state that cannot be saved.
#[tokio::test(start_paused = true)]
async fn a_job_waits_one_interval_for_an_overdue_save_without_timing_out() {
    let database = Database::default();
    let (starts, changes, hangs) = (Cell::new(0), Cell::new(0), Cell::new(false));
    let script = async |_: &[_], counters: &StatefulShares<Cell<u32>>| {
        let job = counters.shares().try_each(async |_, mut term| {
            starts.update(|it| it + 1);
            term.set_round_timeout(5 * SECOND);
            while term.tick(SECOND).await {
                let guard = counters.access(&term).await?;
                changes.set(guard.state().get() + 1);
                guard.state().set(changes.get());
                let time = if hangs.take() {
                    60 * SECOND
                } else {
                    SECOND / 2
                };
                assert!(timeout(time, guard.ending()).await.is_err());
            }
            Ok(())
        });
        let outage = async {
            database.is_down.set(true);
            sleep(90 * SECOND).await;
            assert!((26..=28).contains(&changes.get()), "{changes:?}");
            database.is_down.set(false);
            sleep(20 * SECOND).await;
            assert!(starts.get() == 1 && changes.get() > 35, "{changes:?}");
            hangs.set(true);
            sleep(10 * SECOND).await;
            assert_eq!(starts.get(), 2, "a round that hangs still times out");
        };
        tokio::select! { () = job => {}, () = outage => {} }
    };
    database.run(1, script).await;
}

#[tokio::test(start_paused = true)]
async fn after_a_state_was_lost_the_next_one_serves_only_once_it_has_been_saved() {
    let database = Database::default();
    let script = async |manual: &[ManualLeadership], counters: &StatefulShares<_>| {
        database.is_down.set(true);
        assert_eq!(serve(counters, 5).await, 5);
        for _ in 0..2 {
            assert!(!manual[0].hand_over(DRAIN).await);
            manual[0].grant();
            assert_eq!(serve(counters, 5).await, 0);
        }
        database.is_down.set(false);
        sleep(3 * SECOND).await;
        assert_eq!(serve(counters, 5).await, 5);
    };
    database.run(1, script).await;
}

/// Each function returns a node's view, and a future that runs the node, and stops it after this time.
type Start = fn(Duration) -> (Leadership, LocalBoxFuture<'static, ()>);

const NODES: [Start; 3] = [
    |time| {
        let manual = ManualLeadership::new();
        manual.grant();
        let view = manual.leadership();
        let run = async move {
            sleep(time).await;
            manual.hand_over(DRAIN).await;
        };
        (view, run.boxed_local())
    },
    |time| {
        let node = TinyRaft::new(Config::new("a", ["a"]).unwrap()).unwrap();
        let (view, link) = (
            node.leadership(),
            MemoryNetwork::new().connect(node.node_id().clone()),
        );
        (
            view,
            node.over(link)
                .run(sleep(time))
                .map(Result::unwrap)
                .boxed_local(),
        )
    },
    |time| {
        let config = Config::new("a", ["a"]).unwrap();
        let link = MemoryNetwork::new().connect(config.node_id().clone());
        let node = Raft::new(config, LogLimits::default(), MemoryLog::new()).unwrap();
        (
            node.leadership(),
            node.over(link)
                .run(sleep(time))
                .map(Result::unwrap)
                .boxed_local(),
        )
    },
];

/// The periodic save begins after about 10 s, and the stop 3 s later.
#[tokio::test(start_paused = true)]
async fn a_stop_cancels_a_periodic_save_at_once_and_ends_with_its_drain_timeout() {
    for (number, start) in NODES.iter().enumerate() {
        for (periodic, last, value, most) in [
            (15, 15, 2, 29),
            (19, 19, 2, 33),
            (99, 1, 2, 15),
            (99, 19, 2, 33),
            (99, 99, 0, 34),
        ] {
            let (database, began) = (Database::default(), Instant::now());
            database.save_time.set(periodic * SECOND);
            let (view, node) = start(13 * SECOND);
            let (counter, job) = view.with_write_behind(
                10 * SECOND,
                async |_| Ok(Cell::new(0)),
                |counter, _| counter.get(),
                async |value, _| Ok(database.save(0, value).await?),
            );
            let requests = async {
                for _ in 0..2 {
                    sleep(6 * SECOND).await;
                    guard(&counter).await.unwrap().state().update(|it| it + 1);
                }
                database.save_time.set(last * SECOND);
                pending::<()>().await;
            };
            tokio::select! { () = node => {}, _ = async { tokio::join!(job, requests) } => {} }
            let case = format!("node {number}, saves of {periodic} and {last} s");
            assert_eq!(database.value.get(), value, "{case}");
            assert!(began.elapsed() < most * SECOND, "{case}");
        }
    }
}
