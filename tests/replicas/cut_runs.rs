//! A handover loses no part of a run: it repeats a run whose gate it has cut, and stalls alone cut off no run.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::channel::mpsc;
use futures::{StreamExt, stream};
use streamraft::Term;
use tokio::time::sleep;

use crate::service::{DATE, Service, secs};

/// A calendar whose first time is 10 s after the beginning of a test.
fn every(period: u64) -> impl Fn(SystemTime) -> Option<SystemTime> {
    move |after| {
        let times = (0..).map(|it| UNIX_EPOCH + secs(DATE + 10 + it * period));
        times.into_iter().find(|it| *it > after)
    }
}

#[derive(Clone, Copy, Debug)]
enum Work {
    /// Sends this many items, one per second.
    Sends(u32),
    /// Waits for an item that never comes.
    Waits,
    /// Drops its gate after two of many items, and finishes during the handover.
    DropsGate,
}

impl Work {
    async fn run(self, term: Term) {
        let send = async |_| sleep(secs(1)).await;
        match self {
            Self::Sends(items) => term.gate(stream::iter(0..items)).for_each(send).await,
            Self::Waits => {
                let silent = stream::once(pending());
                term.gate(silent).for_each(send).await;
            }
            Self::DropsGate => {
                term.gate(stream::iter(0..99)).take(2).for_each(send).await;
                sleep(secs(3)).await;
            }
        }
    }
}

/// The stop arrives during the fourth item.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_run_is_repeated_if_its_gate_has_ended_before_its_input() {
    use Work::{DropsGate, Sends, Waits};
    for (work, expected) in [(Sends(5), 2), (Waits, 2), (Sends(4), 1), (DropsGate, 1)] {
        Service::run(async |service| {
            let attempts = Rc::new(Cell::new(0));
            for _ in 0..2 {
                let attempts = Rc::clone(&attempts);
                service.start_with(|mut replica, stop| {
                    let schedule = replica.schedule("invoices", every(3_600)).unwrap();
                    let job = schedule.clock(service.clock()).run(async move |_, term| {
                        attempts.update(|it| it + 1);
                        work.run(term).await;
                        Ok(())
                    });
                    replica.run(job, stop)
                });
            }
            service.at(13_200).await;
            service.stop(service.leader());
            service.at(25_000).await;
            assert_eq!(attempts.get(), expected, "{work:?}");
            service.assert_logged("closed its gate before the input ended", expected - 1);
        });
    }
}

/// The stop arrives during the fourth item. The status is the number of the attempt.
#[test]
fn a_job_that_runs_once_has_no_status_if_its_gate_has_ended_before_its_input() {
    use Work::{DropsGate, Sends};
    let (repeated, complete) = ([None, Some(2)], [Some(1); 2]);
    for (work, expected) in [
        (Sends(5), repeated),
        (Sends(4), complete),
        (DropsGate, complete),
    ] {
        Service::run(async |service| {
            let (attempts, statuses) = (Rc::new(Cell::new(0)), Rc::new(RefCell::new(Vec::new())));
            for _ in 0..2 {
                let (attempts, statuses) = (Rc::clone(&attempts), Rc::clone(&statuses));
                service.start_with(async move |replica, stop| {
                    let job = async |term| {
                        attempts.update(|it| it + 1);
                        work.run(term).await;
                        Ok(Some(attempts.get()))
                    };
                    let status = replica.run_once(job, stop).await.unwrap();
                    statuses.borrow_mut().push(status);
                });
            }
            while attempts.get() == 0 {
                sleep(Duration::from_millis(10)).await;
            }
            sleep(Duration::from_millis(3_200)).await;
            service.stop(service.leader());
            sleep(secs(20)).await;
            assert_eq!(statuses.take(), expected, "{work:?}");
            service.assert_logged("closed its gate", usize::from(expected == repeated));
        });
    }
}

/// Each run takes 40 s. With the short period, the runs follow each other, and each one outlasts the last stall.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_stalling_leader_hands_over_between_two_runs() {
    for period in [3_600, 30] {
        Service::run(async |service| {
            let runs = Rc::new(RefCell::new((0, 0)));
            let hosts = [(); 2].map(|()| {
                let (runs, (host, stalls)) = (Rc::clone(&runs), mpsc::unbounded());
                service.start_with(|mut replica, stop| {
                    let schedule = replica.schedule("payouts", every(period)).unwrap();
                    let schedule = schedule.clock(service.clock()).at_most_once();
                    let job = schedule.run(async move |_, _| {
                        runs.borrow_mut().0 += 1;
                        sleep(secs(40)).await;
                        runs.borrow_mut().1 += 1;
                        Ok(())
                    });
                    with_stalls(replica.run(job, stop), stalls)
                });
                host
            });
            service.at(12_000).await;
            let sick = service.leader();
            stall_repeatedly(&hosts[sick]).await;
            service.at(49_000).await;
            assert_eq!(service.leader(), sick);
            service.assert_logged("a scheduled run to finish, which is `at_most_once`", 1);
            service.at(95_000).await;
            assert_ne!(service.leader(), sick);
            assert_eq!(*runs.borrow(), if period == 30 { (3, 2) } else { (1, 1) });
            service.assert_logged("was canceled", 0);
        });
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_stalling_leader_does_not_wait_for_a_run_that_its_successor_repeats() {
    Service::run(async |service| {
        let attempts = Rc::new(Cell::new(0));
        let hosts = [(); 2].map(|()| {
            let (attempts, (host, stalls)) = (Rc::clone(&attempts), mpsc::unbounded());
            service.start_with(|mut replica, stop| {
                let schedule = replica.schedule("export", every(3_600)).unwrap();
                let job = schedule.clock(service.clock()).run(async move |_, _| {
                    attempts.update(|it| it + 1);
                    pending().await
                });
                with_stalls(replica.run(job, stop), stalls)
            });
            host
        });
        service.at(12_000).await;
        let sick = service.leader();
        stall_repeatedly(&hosts[sick]).await;
        service.at(70_000).await;
        assert_ne!(service.leader(), sick);
        assert_eq!(attempts.get(), 2);
    });
}

/// Runs a process, and does not poll it during its stalls.
async fn with_stalls(process: impl Future, mut stalls: mpsc::UnboundedReceiver<Duration>) {
    let mut process = pin!(process);
    loop {
        tokio::select! {
            biased;
            Some(stall) = stalls.next() => sleep(stall).await,
            _ = &mut process => return,
        }
    }
}

async fn stall_repeatedly(host: &mpsc::UnboundedSender<Duration>) {
    for stall in [300].into_iter().chain([700; 7]) {
        host.unbounded_send(Duration::from_millis(stall)).unwrap();
        sleep(secs(2)).await;
    }
}

#[test]
fn the_times_in_which_no_replica_had_the_schedule_count_as_missed() {
    Service::run(async |service| {
        let runs = Rc::new(Cell::new(0));
        let start = || {
            let runs = Rc::clone(&runs);
            service.start_with(|mut replica, stop| {
                let schedule = replica.schedule("report", every(5)).unwrap();
                let schedule = schedule.clock(service.clock()).run_each_missed(secs(60));
                let job = schedule.run(async move |_, _| {
                    runs.update(|it| it + 1);
                    Ok(())
                });
                replica.run(job, stop)
            });
        };
        start();
        service.at(11_000).await;
        service.start();
        service.stop(0);
        service.at(26_000).await;
        assert_eq!((service.leader(), runs.get()), (1, 1));
        start();
        service.stop(1);
        service.at(29_900).await;
        assert_eq!(runs.get(), 4);
    });
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_schedule_with_a_clock_of_its_own_does_not_stall_another() {
    Service::run(async |service| {
        let runs = Rc::new(Cell::new(0));
        for _ in 0..4 {
            let runs = Rc::clone(&runs);
            service.start_with(|mut replica, stop| {
                let report = replica.schedule("report", every(5)).unwrap();
                let report = report.clock(service.clock()).run(async move |_, _| {
                    runs.update(|it| it + 1);
                    Ok(())
                });
                let (other, clock) = (
                    replica.schedule("other", every(5)).unwrap(),
                    service.clock(),
                );
                let other = other.clock(move || clock() - secs(86_400));
                let other = other.run(async |_, _| Ok(()));
                replica.run(futures::future::join(report, other), stop)
            });
        }
        service.at(12_000).await;
        service.stop(service.leader());
        service.at(22_000).await;
        assert_eq!(runs.get(), 3);
    });
}
