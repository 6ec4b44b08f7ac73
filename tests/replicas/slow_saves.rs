//! A clean stop loses no change, although a periodic save is slow or hangs, and one that does is an error. A metric shows the states whose saves are overdue.

use std::cell::Cell;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt;
use metrics_exporter_prometheus::PrometheusBuilder;
use streamraft::{ReplicaError, StateRoute, Stateful};
use tokio::time::sleep;

use crate::service::{Service, secs};

/// The sum of all counters, and the number of saves that have begun.
#[derive(Default)]
struct Database {
    sum: Cell<u32>,
    saves: Cell<u32>,
    save_time: Duration,
    /// A save that begins now never returns.
    hangs: Cell<bool>,
}

/// A counter, and the part of it that is saved.
type Counter = (Cell<u32>, Rc<Cell<u32>>);

fn copy((count, saved): &Counter) -> (u32, Rc<Cell<u32>>) {
    (count.get(), Rc::clone(saved))
}

impl Database {
    fn new(save_time: Duration) -> Rc<Self> {
        Rc::new(Self {
            save_time,
            ..Self::default()
        })
    }

    async fn save(&self, (count, saved): (u32, Rc<Cell<u32>>)) {
        self.saves.update(|it| it + 1);
        if self.hangs.get() {
            pending::<()>().await;
        }
        sleep(self.save_time).await;
        self.sum.update(|it| it + count - saved.replace(count));
    }
}

/// Starts a replica, and returns the states of two shares and of the leader.
fn start(service: &Service, database: &Rc<Database>) -> Vec<Stateful<Counter>> {
    let (first, second, mut states) = (Rc::clone(database), Rc::clone(database), Vec::new());
    service.start_with(|mut replica, stop| {
        let (shares, share_job) = replica.shares(2).unwrap().with_write_behind(
            secs(10),
            async |_, _| Ok(Counter::default()),
            |_, it, _| copy(it),
            async move |_, it, _| {
                first.save(it).await;
                Ok(())
            },
        );
        let (leader, job) = replica.leadership().with_write_behind(
            secs(10),
            async |_| Ok(Counter::default()),
            |it, _| copy(it),
            async move |it, _| {
                second.save(it).await;
                Ok(())
            },
        );
        states.extend([shares.get(0).unwrap(), shares.get(1).unwrap(), &leader].map(Clone::clone));
        replica.run(async { tokio::join!(job, share_job) }, stop)
    });
    states
}

/// Adds one to each of these states that its replica owns, and returns their number.
async fn add(states: &[Stateful<Counter>]) -> u32 {
    let mut changes = 0;
    for state in states {
        if let Ok(StateRoute::Here(guard)) = state.route(Duration::ZERO).await {
            guard.state().0.update(|it| it + 1);
            changes += 1;
        }
    }
    changes
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_stop_at_the_beginning_of_a_slow_periodic_save_loses_nothing() {
    stop_during_periodic_save(false, secs(0), secs(18));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_stop_at_the_beginning_of_a_hung_periodic_save_loses_nothing() {
    stop_during_periodic_save(true, secs(0), secs(18));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_stop_does_not_wait_for_a_periodic_save_that_has_hung_for_long() {
    stop_during_periodic_save(true, secs(15), secs(18));
}

/// The stop begins `delay` after the periodic save, and has `time` to save all changes. Each save that does not hang takes 15 s.
fn stop_during_periodic_save(hangs: bool, delay: Duration, time: Duration) {
    let (shares, leader) = (0..2, 2..3);
    for (replicas, owner, used, stopped) in [
        (1, 0, &shares, 0..1),
        (1, 0, &leader, 0..1),
        (2, 0, &shares, 0..1),
        (2, 0, &leader, 0..1),
        (2, 1, &shares, 1..2),
        // Only the stopping leader can renew the lease of its follower's share.
        (2, 1, &shares, 0..2),
    ] {
        Service::run(async |service| {
            let (database, mut states) = (Database::new(secs(15)), Vec::new());
            for _ in 0..replicas {
                states.push(start(service, &database));
                sleep(secs(3)).await;
            }
            // The follower's share moves after its save.
            sleep(secs(17 * (replicas - 1))).await;
            let states = &states[owner][used.clone()];
            let mut changes = add(states).await;
            database.saves.set(0);
            database.hangs.set(hangs);
            while database.saves.get() == 0 {
                assert_ne!(changes, 0);
                sleep(secs(1)).await;
            }
            changes += add(states).await;
            sleep(delay).await;
            database.hangs.set(false);
            stopped.clone().for_each(|it| service.stop(it));
            sleep(time).await;
            let lines = service.log.lines();
            assert_eq!(
                database.sum.get(),
                changes,
                "{replicas} {used:?} {stopped:?} {lines:#?}"
            );
        });
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn run_fails_only_if_its_stop_has_dropped_changes() {
    for (is_spawned, is_used, is_down, is_lost) in [
        (false, true, true, true),
        (true, true, true, true),
        (false, true, false, false),
        (true, true, false, false),
        (false, false, true, false),
        (true, false, true, false),
    ] {
        Service::run(async |service| {
            let (result, mut handle) = (Rc::new(Cell::new(None)), None);
            service.start_with(|replica, stop| {
                let (state, job) = replica.leadership().with_write_behind(
                    Duration::MAX,
                    async |_| Ok(()),
                    |(), _| (),
                    async move |(), _| (!is_down).then_some(()).ok_or("refused".into()),
                );
                handle = Some(state);
                let result = Rc::clone(&result);
                let job = match is_spawned {
                    true => tokio::spawn(job).map(drop).left_future(),
                    false => job.right_future(),
                };
                replica.run(job, stop).map(move |it| result.set(Some(it)))
            });
            sleep(secs(5)).await;
            if is_used {
                drop(handle.unwrap().route(Duration::ZERO).await.unwrap());
            }
            service.stop(0);
            sleep(secs(25)).await;
            let result = result.take().expect("the replica has stopped");
            let case = (is_spawned, is_used, is_down);
            assert_eq!(
                matches!(result, Err(ReplicaError::Unsaved)),
                is_lost,
                "{case:?}"
            );
        });
    }
}

#[test]
fn the_retry_of_a_job_at_the_beginning_of_a_slow_periodic_save_loses_nothing() {
    Service::run(async |service| {
        let database = Database::new(secs(15));
        let leader = &start(service, &database)[2..];
        let job = leader[0].leadership().try_each(async |_| {
            sleep(secs(12)).await;
            assert_eq!((add(leader).await, database.saves.get()), (1, 1));
            Err("refused".into())
        });
        let requests = async {
            sleep(secs(5)).await;
            assert_eq!(add(leader).await, 1);
            sleep(secs(40)).await;
        };
        tokio::select! { () = job => {}, () = requests => {} }
        assert_eq!(database.sum.get(), 2);
    });
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_metric_counts_the_states_that_hold_their_requests() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    Service::run(async |service| {
        let states = start(service, &Database::new(secs(35)));
        sleep(secs(3)).await;
        assert_eq!(add(&states).await, 3);
        for (millis, count) in [(20_000, 0), (35_000, 3), (75_000, 0)] {
            service.at(millis).await;
            let line = format!("streamraft_states_held{{service=\"orders\"}} {count}\n");
            let text = recorder.handle().render();
            assert!(text.contains(&line), "{line}{text}");
        }
    });
}
