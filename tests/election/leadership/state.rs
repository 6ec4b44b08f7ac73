//! State is loaded before the first request, and saved after the last one. Whatever is lost has a warning.

use std::cell::{Cell, RefCell};
use std::future::{Future, pending};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use futures::{FutureExt, SinkExt, StreamExt};
use streamraft::{
    Config, Inbound, ManualLeadership, MsgRouter, StateGuard, StateRoute, Stateful, TinyRaft,
};
use support::traces::{Log, listen};
use tokio::time::{Instant, sleep};
use tracing::Level;

const SECOND: Duration = Duration::from_secs(1);
const DRAIN: Duration = Duration::from_secs(20);

/// Each operation takes a second.
#[derive(Default)]
struct Database {
    value: Cell<u32>,
    saves: RefCell<Vec<u32>>,
    failing_loads: Cell<u32>,
    failing_saves: Cell<u32>,
    hangs: Cell<bool>,
    /// `None`: 10 s.
    interval: Option<Duration>,
}

impl Database {
    fn saving_every(seconds: u32) -> Self {
        Self {
            interval: Some(seconds * SECOND),
            ..Self::default()
        }
    }

    async fn operate(&self, failures: &Cell<u32>) -> Result<(), &'static str> {
        sleep(SECOND).await;
        if self.hangs.get() {
            pending::<()>().await;
        }
        match failures.replace(failures.get().saturating_sub(1)) {
            0 => Ok(()),
            1 => Err("refused"),
            _ => panic!("broken"),
        }
    }
}

/// Runs the script beside the job of a counter in this database, and returns the log.
async fn run(database: &Database, script: impl AsyncFnOnce(&ManualLeadership, Counter)) -> Log {
    let (log, _listening) = listen(Level::INFO);
    let manual = ManualLeadership::new();
    let (counter, job) = manual.leadership().with_write_behind(
        database.interval.unwrap_or(10 * SECOND),
        async |_| {
            database.operate(&database.failing_loads).await?;
            Ok(AtomicU32::new(database.value.get()))
        },
        |counter, _| counter.load(Relaxed),
        async |value, _| {
            database.operate(&database.failing_saves).await?;
            database.value.set(value);
            database.saves.borrow_mut().push(value);
            Ok(())
        },
    );
    manual.grant();
    tokio::join!(job, async move { script(&manual, counter).await });
    log
}

type Counter = Stateful<AtomicU32>;

async fn guard(counter: &Counter) -> StateGuard<AtomicU32> {
    match counter.route(60 * SECOND).await.unwrap() {
        StateRoute::Here(guard) => guard,
        StateRoute::There(address) => panic!("routed to {address}"),
    }
}

/// Adds one after this time, and then drops the guard.
async fn add_after(guard: StateGuard<AtomicU32>, time: Duration) {
    sleep(time).await;
    guard.state().fetch_add(1, Relaxed);
}

#[tokio::test(start_paused = true)]
async fn requests_wait_for_the_load_and_the_save_waits_for_requests() {
    let database = Database::default();
    database.value.set(7);
    let log = run(&database, async |manual, counter| {
        let error = counter.route(SECOND / 2).await.unwrap_err();
        assert!(error.to_string().contains("has not loaded"), "{error}");
        let first = guard(&counter).await;
        assert_eq!(first.state().load(Relaxed), 7);
        let clone = add_after(first.clone(), 4 * SECOND);
        let late = async {
            sleep(SECOND).await;
            assert!(counter.route(Duration::ZERO).await.is_err());
        };
        let (has_finished, ..) = tokio::join!(
            manual.hand_over(DRAIN),
            add_after(first, SECOND),
            clone,
            late
        );
        assert!(has_finished);
        manual.grant();
        assert_eq!(guard(&counter).await.state().load(Relaxed), 9);
        assert!(manual.hand_over(DRAIN).await);
    })
    .await;
    assert_eq!(*database.saves.borrow(), [9, 9]);
    assert_eq!(log.lines(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_load_and_a_save_that_fail_or_panic_are_retried() {
    let database = Database::default();
    database.failing_loads.set(2);
    database.failing_saves.set(2);
    let log = run(&database, async |manual, counter| {
        add_after(guard(&counter).await, SECOND).await;
        assert!(manual.hand_over(DRAIN).await);
    })
    .await;
    assert_eq!(*database.saves.borrow(), [1]);
    let counts = ["the job failed", "cannot save", "WARN"].map(|it| log.count(it));
    assert_eq!(counts, [2, 2, 4], "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn periodic_saves_that_fail_keep_the_state_and_its_token() {
    let database = Database::saving_every(2);
    let log = run(&database, async |manual, counter| {
        let first = guard(&counter).await;
        let token = first.token();
        add_after(first, SECOND).await;
        database.failing_saves.set(20);
        sleep(56 * SECOND).await;
        assert_eq!(*database.saves.borrow(), [1]);
        let second = guard(&counter).await;
        assert_eq!(second.token(), token);
        // The handover begins during the next periodic save, and cancels it.
        add_after(second, SECOND * 3 / 2).await;
        assert!(manual.hand_over(DRAIN).await);
    })
    .await;
    assert_eq!(*database.saves.borrow(), [1, 2]);
    // Five lines are about the panics. The last failure gets a line too, because its cause is new.
    let counts = ["WARN", "refused", "until the state has been saved"].map(|it| log.count(it));
    assert_eq!(counts, [7, 1, 1], "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn a_hanging_load_is_reported_and_does_not_delay_a_handover() {
    let database = Database::default();
    database.hangs.set(true);
    let log = run(&database, async |manual, _| {
        sleep(25 * SECOND).await;
        let began = Instant::now();
        assert!(manual.hand_over(DRAIN).await && began.elapsed() < SECOND);
    })
    .await;
    let counts = ["still loading", "cancelled loading", "WARN"].map(|it| log.count(it));
    assert_eq!(counts, [2, 1, 2], "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn a_hanging_save_is_reported_and_repeated_with_a_new_copy() {
    let database = Database::saving_every(2);
    let log = run(&database, async |_, counter| {
        add_after(guard(&counter).await, SECOND).await;
        database.hangs.set(true);
        sleep(3 * SECOND).await;
        database.hangs.set(false);
        add_after(guard(&counter).await, 17 * SECOND).await;
        assert_eq!(*database.saves.borrow(), [0; 0]);
        sleep(3 * SECOND).await;
        assert_eq!(*database.saves.borrow(), [2]);
    })
    .await;
    assert_eq!(
        log.count("`store` has hung for 20.0s"),
        1,
        "{:#?}",
        log.lines()
    );
}

/// The longest heartbeat interval lets the lease run lowest between two renewals.
#[tokio::test(start_paused = true)]
async fn a_leader_with_a_peer_list_saves_only_when_its_quorum_falls_silent() {
    for heartbeat in [100, 280].map(Duration::from_millis) {
        let mut nodes = [("a", 1), ("b", 0)].map(|(id, priority)| {
            let config = Config::new(id, ["a", "b"]).unwrap().bootstrap();
            let config = config
                .heartbeat_interval(heartbeat)
                .lease_duration(SECOND / 2);
            TinyRaft::new(config.leader_priority(priority)).unwrap()
        });
        let (leadership, saves) = (nodes[0].leadership(), RefCell::new(Vec::new()));
        let (counter, job) = leadership.with_write_behind(
            10 * SECOND,
            async |_| Ok(AtomicU32::new(0)),
            |counter, _| counter.load(Relaxed),
            async |value, _| {
                saves.borrow_mut().push(value);
                Ok(())
            },
        );
        let script = async {
            exchange(&mut nodes, 5 * SECOND).await;
            add_after(guard(&counter).await, Duration::ZERO).await;
            exchange(&mut nodes, 2 * SECOND).await;
            assert_eq!(*saves.borrow(), [0; 0]);
            leadership.lost(leadership.token().unwrap()).await;
            drop(nodes);
        };
        tokio::join!(job, script);
        assert_eq!(*saves.borrow(), [1]);
    }
}

/// Each renewal comes just after the lease has run low. A request keeps its guard, so no save begins in that moment.
#[tokio::test(start_paused = true)]
async fn a_lease_that_keeps_running_low_does_not_cancel_every_save() {
    let mut nodes = [("a", 1), ("b", 0)].map(|(id, priority)| {
        let config = Config::new(id, ["a", "b"]).unwrap().bootstrap();
        TinyRaft::new(config.lease_duration(SECOND / 2).leader_priority(priority)).unwrap()
    });
    let saves = Cell::new(0);
    let (counter, job) = nodes[0].leadership().with_write_behind(
        SECOND,
        async |_| Ok(AtomicU32::new(0)),
        |_, _| (),
        async |(), _| {
            sleep(SECOND).await;
            saves.update(|it| it + 1);
            Ok(())
        },
    );
    let script = async {
        exchange(&mut nodes, 5 * SECOND).await;
        let socket = guard(&counter).await;
        for _ in 0..25 {
            while counter.route(Duration::ZERO).await.is_ok() {
                sleep(Duration::from_millis(2)).await;
            }
            exchange(&mut nodes, SECOND / 20).await;
        }
        assert!(!socket.is_lost() && saves.get() >= 2, "{saves:?}");
        drop(nodes);
    };
    tokio::join!(job, script);
}

/// Polls the nodes `a` and `b` for this long, and delivers their messages.
async fn exchange(nodes: &mut [TinyRaft; 2], time: Duration) {
    let end = Instant::now() + time;
    while Instant::now() < end {
        for (at, id) in [(0, "a"), (1, "b"), (0, "a")] {
            while let Some(Some(output)) = nodes[at].next().now_or_never() {
                if let MsgRouter::ToNode(_, message) = output {
                    let input = Inbound::FromNode(id.parse().unwrap(), message);
                    nodes[1 - at].send(input).await.unwrap();
                }
            }
        }
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_request_costs_only_its_own_write() {
    for (drain, seconds, saves, losses) in [
        (20, 15, &[1, 2][..], 0),
        (20, 30, &[1], 1),
        (4, 30, &[1], 1),
    ] {
        let database = Database::default();
        let log = run(&database, async |manual, counter| {
            add_after(guard(&counter).await, SECOND).await;
            let stalled = add_after(guard(&counter).await, seconds * SECOND);
            tokio::join!(manual.hand_over(drain * SECOND), stalled);
        })
        .await;
        assert_eq!(*database.saves.borrow(), saves);
        let counts = ["saved now and again", "was dropped"].map(|it| log.count(it));
        assert_eq!(counts, [1, losses], "{:#?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
async fn state_that_is_lost_has_a_warning_and_is_never_served_again() {
    for is_planned in [false, true] {
        let database = Database::default();
        let log = run(&database, async |manual, counter| {
            add_after(guard(&counter).await, SECOND).await;
            if is_planned {
                database.hangs.set(true);
                assert!(!manual.hand_over(DRAIN).await);
                database.hangs.set(false);
            }
            // The job has not seen the old token end when this request arrives.
            manual.grant();
            assert_eq!(guard(&counter).await.state().load(Relaxed), 0);
            manual.hand_over(DRAIN).await;
        })
        .await;
        let counts = ["dropped without being saved", "WARN"].map(|it| log.count(it));
        // After a save that hung, the next state is saved before it serves.
        let holds = log.count("until the state has been saved");
        assert_eq!(holds, usize::from(is_planned));
        assert_eq!(counts, [1, 1 + holds], "{:#?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
async fn each_share_has_its_own_state_and_all_of_it_can_be_spawned() {
    fn spawn<T: Send + 'static>(
        it: impl Future<Output = T> + Send + 'static,
    ) -> impl Future<Output = T> {
        let task = tokio::spawn(it);
        async { task.await.unwrap() }
    }
    let (shares, manual) = ManualLeadership::shares(3);
    let saved = Arc::new(AtomicU32::new(0));
    let own = Arc::clone(&saved);
    let (counters, job) = shares.with_write_behind(
        10 * SECOND,
        async |share, _| Ok(AtomicU32::new(100 * share)),
        |_, counter, _| counter.load(Relaxed),
        async move |_, value, _| {
            sleep(SECOND).await;
            own.store(value, Relaxed);
            Ok(())
        },
    );
    let job = spawn(job);
    let share = shares.share_of("alice");
    manual[share as usize].grant();
    let other = (0..=u8::MAX)
        .map(|it| [it])
        .find(|it| shares.share_of(it) != share)
        .unwrap();
    manual[shares.share_of(other) as usize].grant_to("elsewhere");
    spawn(async move {
        let StateRoute::Here(guard) = counters.route("alice", SECOND).await.unwrap() else {
            panic!("not here");
        };
        add_after(guard, SECOND).await;
        let route = counters.route(other, SECOND).await.unwrap();
        assert!(matches!(route, StateRoute::There(it) if &*it == "elsewhere"));
    })
    .await;
    assert!(manual[share as usize].hand_over(DRAIN).await);
    assert_eq!(saved.load(Relaxed), 100 * share + 1);
    drop(manual);
    job.await;
}

/// One connection takes a second for each save, so the handover has time for three.
#[tokio::test(start_paused = true)]
async fn a_handover_saves_the_used_shares_first_and_reports_the_others_in_one_line() {
    let (log, _listening) = listen(Level::INFO);
    let (shares, manual) = ManualLeadership::shares(20);
    let (connection, saves) = (tokio::sync::Mutex::new(()), RefCell::new(Vec::new()));
    let (counters, job) = shares.with_write_behind(
        Duration::MAX,
        async |_, _| Ok(AtomicU32::new(0)),
        |_, counter, _| counter.load(Relaxed),
        async |_, value, _| {
            let _connection = connection.lock().await;
            sleep(SECOND).await;
            saves.borrow_mut().push(value);
            Ok(())
        },
    );
    let script = async move {
        for share in &manual {
            share.grant();
        }
        for share in [7, 19] {
            add_after(guard(counters.get(share).unwrap()).await, SECOND).await;
        }
        futures::future::join_all(manual.iter().map(|it| it.hand_over(SECOND * 7 / 2))).await;
    };
    tokio::join!(job, script);
    assert_eq!(saves.into_inner(), [1, 1, 0]);
    let counts = ["no request or job had used it", "WARN"].map(|it| log.count(it));
    assert_eq!(counts, [1, 1], "{:#?}", log.lines());
}

/// The periodic save begins after 3 s, and the lease ends after 5 s.
#[tokio::test(start_paused = true)]
async fn a_state_counts_as_used_until_a_save_has_begun_after_its_last_guard_and_succeeded() {
    for (guard_millis, failing_saves, losses) in [(1_000, 0, 0), (2_500, 0, 1), (1_000, 1, 1)] {
        let database = Database::saving_every(2);
        database.failing_saves.set(failing_saves);
        let log = run(&database, async |manual, counter| {
            let request = add_after(guard(&counter).await, Duration::from_millis(guard_millis));
            tokio::join!(request, sleep(4 * SECOND));
            manual.revoke();
        })
        .await;
        let counts = ["may be lost", "no request or job had used it"].map(|it| log.count(it));
        assert_eq!(counts, [losses, 1 - losses], "{:#?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
async fn the_unused_states_of_a_dropped_job_have_one_line() {
    let (log, _listening) = listen(Level::INFO);
    let (shares, manual) = ManualLeadership::shares(3);
    let (_states, job) = shares.with_write_behind(
        DRAIN,
        async |_, _| Ok(()),
        |_, (), _| (),
        async |_, (), _| Ok(()),
    );
    for share in &manual {
        share.grant();
    }
    tokio::time::timeout(SECOND, job).await.unwrap_err();
    let counts = ["no request or job had used it", "WARN"].map(|it| log.count(it));
    assert_eq!(counts, [1, 1], "{:#?}", log.lines());
}
