//! A cache is loaded under each token, and again after a write whose outcome is unknown. A handover waits only for its guards.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::time::{Duration, UNIX_EPOCH};

use futures::FutureExt;
use streamraft::{ManualLeadership, RouteError, StateGuard, StateRoute, Stateful, Token};
use support::traces::{Log, listen};
use tokio::time::{Instant, sleep, timeout};
use tracing::Level;

const SECOND: Duration = Duration::from_secs(1);
const DRAIN: Duration = Duration::from_secs(20);

/// The state is the number of its load.
type Cache = Stateful<usize>;

/// Runs the script beside the job of a cache. Returns the token of each load, and the log.
async fn run(script: impl AsyncFnOnce(&ManualLeadership, &Cache)) -> (Vec<Token>, Log) {
    let (log, _listening) = listen(Level::INFO);
    let (manual, loads) = (ManualLeadership::new(), RefCell::new(Vec::new()));
    let (cache, job) = manual.leadership().with_cache(async |token| {
        loads.borrow_mut().push(token);
        Ok(loads.borrow().len())
    });
    manual.grant();
    tokio::join!(job, async move { script(&manual, &cache).await });
    (loads.into_inner(), log)
}

async fn guard(cache: &Cache) -> StateGuard<usize> {
    match cache.route(SECOND).await.unwrap() {
        StateRoute::Here(guard) => guard,
        StateRoute::There(address) => panic!("routed to {address}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_handover_waits_only_for_the_guards_and_a_lost_lease_loses_nothing() {
    let (loads, log) = run(async |manual, cache| {
        let (request, began) = (guard(cache).await, Instant::now());
        assert_eq!(request.write_through(async { Ok(7) }).await.unwrap(), 7);
        let request = sleep(3 * SECOND).map(|()| drop(request));
        assert!(tokio::join!(manual.hand_over(DRAIN), request).0);
        assert_eq!(began.elapsed().as_secs(), 3);
        for load in [2, 3] {
            manual.grant();
            assert_eq!(*guard(cache).await.state(), load);
            sleep(100 * SECOND).await;
            manual.revoke();
        }
    })
    .await;
    assert_eq!((loads.len(), log.lines()), (3, Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_fails_or_panics_or_is_cancelled_has_the_cache_loaded_under_a_new_token() {
    for fault in ["error", "panic", "cancellation", "reload"] {
        let (loads, log) = run(async |_, cache| {
            let (first, second) = (guard(cache).await, guard(cache).await);
            let write = first.write_through::<()>(async {
                match fault {
                    "error" => Err("connection reset".into()),
                    "panic" => panic!("broken"),
                    "cancellation" => pending().await,
                    _ => {
                        first.reload();
                        Ok(())
                    }
                }
            });
            drop(timeout(SECOND, AssertUnwindSafe(write).catch_unwind()).await);
            // The job of the cache has not run since.
            let error = cache.route(Duration::ZERO).await.unwrap_err().to_string();
            assert!(error.contains("load the state again"), "{error}");
            assert!(second.ending().now_or_never().is_some());
            let refused = second.write_through::<()>(async { panic!("the cache is stale") });
            let error = refused.await.unwrap_err();
            assert!(error.is::<RouteError>());
            assert!(error.to_string().starts_with("this write has not begun"));

            drop(first);
            assert!(cache.route(5 * SECOND).await.is_err() && !second.is_lost());
            drop(second);
            assert_eq!(*guard(cache).await.state(), 2);
        })
        .await;
        assert!(loads.len() == 2 && loads[0] < loads[1], "{loads:?}");
        let counts = ["loaded again", "WARN"].map(|it| log.count(it));
        assert_eq!(counts, [1, 1], "{fault}: {:#?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
async fn the_guard_of_an_earlier_token_neither_causes_nor_cancels_a_reload() {
    let (loads, _) = run(async |manual, cache| {
        let old = guard(cache).await;
        manual.grant();
        assert_eq!(*guard(cache).await.state(), 2);
        old.reload();
        sleep(SECOND).await;
        guard(cache).await.reload();
        old.reload();
        assert_eq!(*guard(cache).await.state(), 3);
    })
    .await;
    assert_eq!(loads.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_job_uses_the_cache_during_a_handover_but_not_after_a_reload() {
    let answers = RefCell::new(Vec::new());
    run(async |manual, cache| {
        let job = manual.leadership().each(async |mut term| {
            term.ending().await;
            sleep(SECOND).await;
            let guard = cache.access(&term).await;
            answers.borrow_mut().push(guard.ok().map(|it| *it.state()));
        });
        let script = async {
            sleep(SECOND).await;
            guard(cache).await.reload();
            sleep(5 * SECOND).await;
            assert!(manual.hand_over(DRAIN).await);
        };
        tokio::select! { () = job => {}, () = script => {} }
    })
    .await;
    assert_eq!(answers.into_inner(), [None, Some(2)]);
}

#[tokio::test(start_paused = true)]
async fn a_reload_does_not_cut_a_scheduled_run_short() {
    let (has_finished, start) = (Cell::new(false), Instant::now());
    let (_, log) = run(async |manual, cache| {
        let schedule =
            manual.schedule(|after| (after < UNIX_EPOCH + SECOND).then_some(UNIX_EPOCH + SECOND));
        let schedule = schedule.clock(move || UNIX_EPOCH + start.elapsed());
        let schedule = schedule.run(async |_, mut term| {
            has_finished.set(timeout(100 * SECOND, term.ending()).await.is_err());
            Ok(())
        });
        let script = async {
            sleep(5 * SECOND).await;
            guard(cache).await.reload();
            assert!(cache.route(100 * SECOND).await.is_ok() && has_finished.get());
        };
        tokio::select! { () = schedule => panic!("the schedule has ended"), () = script => {} }
    })
    .await;
    assert_eq!(log.count("schedule="), 1, "{:#?}", log.lines());
}

/// Runs a job whose writes all fail for 10 s, and returns the milliseconds at which it has tried them.
async fn refused_writes(returns_the_error: bool) -> Vec<u128> {
    let (began, times) = (Instant::now(), RefCell::new(Vec::new()));
    run(async |manual, cache| {
        let job = manual.leadership().try_each(async |mut term| {
            while term.tick(60 * SECOND).await {
                let guard = cache.access(&term).await?;
                times.borrow_mut().push(began.elapsed().as_millis());
                assert!(times.borrow().len() < 100, "the job never pauses");
                let written = guard.write_through::<()>(async { Err("read-only".into()) });
                if let (Err(error), true) = (written.await, returns_the_error) {
                    return Err(error);
                }
            }
            Ok(())
        });
        let _ = timeout(10 * SECOND, job).await;
    })
    .await;
    times.into_inner()
}

#[tokio::test(start_paused = true)]
async fn a_job_whose_write_has_failed_keeps_its_pause_through_the_reload() {
    let seconds = refused_writes(true).await.into_iter().map(|it| it / 1000);
    assert_eq!(Vec::from_iter(seconds), [0, 1, 3, 7]);
}

#[tokio::test(start_paused = true)]
async fn reloads_slow_down_while_no_write_succeeds() {
    let times = refused_writes(false).await;
    let quarters = Vec::from_iter(times.iter().map(|it| it / 250));
    assert_eq!(quarters[..6], [0, 0, 0, 1, 5, 9], "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn reloads_do_not_wait_if_some_writes_succeed_or_the_program_asks_for_them() {
    let (loads, _) = run(async |_, cache| {
        let began = Instant::now();
        for _ in 0..5 {
            let guard = guard(cache).await;
            guard.write_through(async { Ok(()) }).await.unwrap();
            let failed = guard.write_through::<()>(async { Err("reset".into()) });
            failed.await.unwrap_err();
        }
        for _ in 0..5 {
            guard(cache).await.reload();
        }
        drop(guard(cache).await);
        assert!(began.elapsed() < SECOND / 4);
    })
    .await;
    assert_eq!(loads.len(), 11);
}
