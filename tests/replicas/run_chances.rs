//! A run counts only if it had its chance, and the result of a completed job is never withheld.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use streamraft::{Schedule, Term};
use support::store::Fault;
use tokio::time::sleep;

use crate::service::{DATE, Service, secs};

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

/// The only time of the schedule, in milliseconds since the beginning of a test.
const DUE: u64 = 10_000;

/// The number of attempts that have begun, on all replicas.
type Attempts = Rc<Cell<u32>>;

fn calendar(after: SystemTime) -> Option<SystemTime> {
    let due = UNIX_EPOCH + secs(DATE) + Duration::from_millis(DUE);
    Some(if after < due { due } else { due + secs(86_400) })
}

fn start(
    service: &Service,
    policy: fn(Schedule) -> Schedule,
    attempts: &Attempts,
    work: impl AsyncFn(Term) -> Outcome + 'static,
) {
    let attempts = Rc::clone(attempts);
    service.start_with(|mut replica, stop| {
        let schedule = replica.schedule("payouts", calendar).unwrap();
        let job = policy(schedule.clock(service.clock())).run(async move |_, term| {
            attempts.set(attempts.get() + 1);
            work(term).await
        });
        replica.run(job, stop)
    });
}

/// Starts the schedule, and leaves it without a leader until after its time. The next leader counts its attempt in advance.
async fn miss_the_time(service: &Service) {
    start(service, |it| it, &Attempts::default(), async |_| Ok(()));
    service.at(1_000).await;
    service.stop(0);
    service.at(DUE + 1_000).await;
}

#[derive(Clone, Copy, Debug)]
enum Work {
    IgnoresStops,
    FailsAtHandover,
    FailsAtOutage,
}

impl Work {
    async fn run(self, mut term: Term) -> Outcome {
        match self {
            Self::IgnoresStops => pending().await,
            Self::FailsAtHandover => term.ending().await,
            Self::FailsAtOutage => term.expiring(secs(60)).await,
        }
        Err("stopped".into())
    }
}

#[test]
fn a_handover_uses_no_attempt_but_a_timeout_during_it_does() {
    let once: fn(Schedule) -> Schedule = |it| it.max_attempts(1);
    for (policy, work, expected) in [
        (once, Work::FailsAtHandover, 4),
        (once, Work::IgnoresStops, 4),
        (
            |it| it.max_attempts(1).timeout(secs(3)),
            Work::IgnoresStops,
            1,
        ),
        (Schedule::at_most_once, Work::FailsAtHandover, 1),
        (Schedule::at_most_once, Work::IgnoresStops, 1),
    ] {
        Service::run(async |service| {
            service.config = service.config.clone().drain_timeout(secs(2));
            let attempts = Attempts::default();
            miss_the_time(service).await;
            for number in 1..=4 {
                start(service, policy, &attempts, async move |it| {
                    work.run(it).await
                });
                sleep(secs(2)).await;
                service.stop(number);
                sleep(secs(3)).await;
            }
            assert_eq!(
                attempts.get(),
                expected,
                "{work:?} {:#?}",
                service.log.lines()
            );
        });
    }
}

/// A short outage ends before the lease does. After a long one, the same leader or its standby continues.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn an_outage_uses_no_attempt_and_starts_no_retry_before_it_is_over() {
    let once: fn(Schedule) -> Schedule = |it| it.max_attempts(1);
    for (policy, work, outage, loses_leader, expected) in [
        (once, Work::FailsAtOutage, 2, false, 2),
        (once, Work::FailsAtOutage, 6, false, 2),
        (once, Work::FailsAtOutage, 6, true, 2),
        (once, Work::IgnoresStops, 6, false, 2),
        (once, Work::IgnoresStops, 6, true, 2),
        (Schedule::at_most_once, Work::FailsAtOutage, 2, false, 1),
        (Schedule::at_most_once, Work::IgnoresStops, 6, true, 1),
    ] {
        Service::run(async |service| {
            service.config = service.config.clone().lifetime(secs(5));
            let attempts = Attempts::default();
            miss_the_time(service).await;
            for _ in 0..2 {
                start(service, policy, &attempts, async move |it| {
                    work.run(it).await
                });
                sleep(secs(2)).await;
            }
            service.set_fault(Fault::Fails);
            sleep(secs(outage)).await;
            assert_eq!(attempts.get(), 1, "{work:?} {outage}");
            if loses_leader {
                service.crash(1);
            }
            service.set_fault(Fault::None);
            sleep(secs(8)).await;
            let lines = service.log.lines();
            assert_eq!(
                attempts.get(),
                expected,
                "{work:?} {outage} {loses_leader} {lines:#?}"
            );
        });
    }
}

#[test]
fn a_crash_still_uses_an_attempt() {
    Service::run(async |service| {
        let attempts = Attempts::default();
        miss_the_time(service).await;
        for _ in 0..2 {
            start(
                service,
                |it| it.max_attempts(1),
                &attempts,
                async |_| pending().await,
            );
            sleep(secs(2)).await;
        }
        service.crash(1);
        sleep(secs(2)).await;
        assert_eq!(attempts.get(), 1);
        service.assert_logged("has used up `max_attempts`", 1);
    });
}

#[test]
fn a_clock_that_is_set_back_repeats_no_run() {
    Service::run(async |service| {
        let (attempts, is_set_back) = (Attempts::default(), Arc::new(AtomicBool::new(false)));
        for _ in 0..2 {
            let (attempts, is_set_back) = (Rc::clone(&attempts), Arc::clone(&is_set_back));
            service.start_with(|mut replica, stop| {
                let clock = service.clock();
                let clock = move || clock() - secs(5) * u32::from(is_set_back.load(Relaxed));
                let schedule = replica.schedule("payouts", calendar).unwrap();
                let job = schedule.clock(clock).run(async move |_, _| {
                    attempts.set(attempts.get() + 1);
                    Ok(())
                });
                replica.run(job, stop)
            });
        }
        service.at(DUE + 1_000).await;
        assert_eq!(attempts.get(), 1);
        is_set_back.store(true, Relaxed);
        sleep(secs(2)).await;
        service.stop(service.leader());
        sleep(secs(6)).await;
        assert_eq!(attempts.get(), 1);
    });
}

/// Standbys without a schedule report no date. One such standby could not overrule the leader anyway.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_new_leader_waits_briefly_for_silent_standbys_and_skips_no_run_for_that() {
    for (standbys, is_delayed) in [(1, false), (2, true)] {
        Service::run(async |service| {
            let attempts = Attempts::default();
            start(service, |it| it, &attempts, async |_| Ok(()));
            service.at(1_000).await;
            service.stop(0);
            service.at(2_000).await;
            (0..=standbys).for_each(|_| service.start());
            service.at(6_000).await;
            let strict = |it: Schedule| it.skip_missed(secs(1));
            start(service, strict, &attempts, async |_| Ok(()));
            service.at(DUE - 400).await;
            service.stop(service.leader());
            service.at(DUE + 1_100).await;
            assert_eq!(attempts.get(), u32::from(!is_delayed), "{standbys}");
            service.at(DUE + 1_700).await;
            assert_eq!(attempts.get(), 1, "{:#?}", service.log.lines());
        });
    }
}

#[test]
fn a_completed_job_returns_its_status_although_the_register_never_stored_it() {
    // The stop comes while the work runs, while its status waits for the register, or after the lease has ended.
    for (stops_at, status) in [(1_500, 0), (5_000, 3), (40_000, 0)] {
        Service::run(async |service| {
            let returned = Rc::new(RefCell::new(None));
            let result = Rc::clone(&returned);
            service.start_with(async move |replica, stop| {
                let work = async |_term: Term| {
                    sleep(secs(2)).await;
                    Ok(Some(status))
                };
                result.replace(Some(replica.run_once(work, stop).await.unwrap()));
            });
            service.at(1_000).await;
            service.set_fault(Fault::Fails);
            service.at(stops_at).await;
            service.stop(0);
            sleep(secs(30)).await;
            assert_eq!(returned.take(), Some(Some(status)));
            service.assert_logged("the register has not recorded that", 1);
            service.assert_logged("cancelled", 0);
        });
    }
}

/// `Program::init` affects the whole process, so each of these tests has its own.
#[cfg(target_os = "linux")]
mod programs {
    use streamraft::Program;
    use support::program::in_own_process;

    use super::*;

    /// Starts a replica whose work is a program. `refused` counts the attempts in which that program was not even launched.
    fn start(
        service: &Service,
        policy: fn(Schedule) -> Schedule,
        attempts: &Attempts,
        refused: &Attempts,
    ) {
        let refused = Rc::clone(refused);
        super::start(service, policy, attempts, async move |mut term| {
            // A test cannot be its own guard, so the launch fails.
            let program = Program::new("true").configure(|it| it.current_dir("/dev/null"));
            let status = program.finish_before_handover().run(&mut term).await;
            refused.set(refused.get() + u32::from(matches!(status, Ok(None))));
            Ok(())
        });
    }

    #[test]
    #[ignore = "second level: `tests/long` runs it"]
    fn a_leader_that_ends_while_it_waits_for_the_previous_program_has_claimed_nothing() {
        if !in_own_process(256) {
            return;
        }
        Program::init();
        let policies: [fn(Schedule) -> Schedule; 2] =
            [Schedule::at_most_once, |it| it.max_attempts(1)];
        for (policy, is_clean) in policies.map(|it| [(it, true), (it, false)]).concat() {
            Service::run(async |service| {
                service.config = service.config.clone().promise(secs(4));
                let (attempts, refused) = Default::default();
                miss_the_time(service).await;
                start(service, policy, &attempts, &refused);
                start(service, policy, &attempts, &refused);
                sleep(secs(3)).await;
                match is_clean {
                    true => service.stop(service.leader()),
                    false => service.crash(service.leader()),
                }
                sleep(secs(3)).await;
                assert_eq!(attempts.get(), 0, "the next leader waits, too");
                sleep(secs(7)).await;
                assert_eq!((attempts.get(), refused.get()), (1, 0));
            });
        }
    }

    /// The leader begins one or three seconds after the time, and then waits four seconds.
    #[test]
    fn the_wait_for_the_previous_program_does_not_make_a_run_too_late() {
        if !in_own_process(256) {
            return;
        }
        Program::init();
        let policies: [fn(Schedule) -> Schedule; 3] = [
            |it| it.skip_missed(secs(2)).at_most_once(),
            |it| it.skip_missed(secs(2)).max_attempts(3),
            |it| it.run_each_missed(secs(2)).max_attempts(3),
        ];
        for (policy, (late, runs)) in policies.map(|it| [(it, (0, 1)), (it, (2, 0))]).concat() {
            Service::run(async |service| {
                service.config = service.config.clone().promise(secs(4));
                let (attempts, refused) = Default::default();
                miss_the_time(service).await;
                sleep(secs(late)).await;
                start(service, policy, &attempts, &refused);
                sleep(secs(6)).await;
                let lines = service.log.lines();
                assert_eq!((attempts.get(), refused.get()), (runs, 0), "{lines:#?}");
            });
        }
    }

    /// The handover begins 250 ms after the stop, and the write of the claim takes 200 ms.
    #[test]
    #[ignore = "second level: `tests/long` runs it"]
    fn an_at_most_once_program_is_launched_whenever_a_handover_begins() {
        if !in_own_process(256) {
            return;
        }
        Program::init();
        for stops_at in (DUE - 400..=DUE).step_by(100) {
            Service::run(async |service| {
                let (attempts, refused) = Default::default();
                start(service, Schedule::at_most_once, &attempts, &refused);
                start(service, Schedule::at_most_once, &attempts, &refused);
                service.at(5_000).await;
                (service.store).with(|it| it.latency = Duration::from_millis(200));
                service.at(stops_at).await;
                service.stop(service.leader());
                service.at(DUE + 4_000).await;
                assert_eq!((attempts.get(), refused.get()), (1, 0), "{stops_at}");
            });
        }
    }
}
