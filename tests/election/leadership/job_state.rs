//! A job that holds its `Term` reaches its own state and no other, never blocks its handover, and has its last change saved.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, UNIX_EPOCH};

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use streamraft::{Leadership, ManualLeadership, Stateful, Term};
use support::traces::{Log, listen};
use tokio::time::{Instant, sleep};
use tracing::Level;

const SECOND: Duration = Duration::from_secs(1);
const DRAIN: Duration = Duration::from_secs(20);

type Counter = Stateful<Cell<u32>>;

/// A save takes a second.
#[derive(Default)]
struct Database {
    load_time: Duration,
    failing_loads: Cell<u32>,
    saves: RefCell<Vec<u32>>,
}

impl Database {
    fn loading_for(seconds: u32) -> Self {
        Self {
            load_time: seconds * SECOND,
            ..Self::default()
        }
    }

    fn counter(&self, view: &Leadership) -> (Counter, LocalBoxFuture<'_, ()>) {
        let (counter, keeper) = view.with_write_behind(
            10 * SECOND,
            async move |_| {
                sleep(self.load_time).await;
                let failures = self.failing_loads.get();
                self.failing_loads.set(failures.saturating_sub(1));
                match failures {
                    0 => Ok(Cell::new(self.saves.borrow().last().map_or(0, |it| *it))),
                    _ => Err("refused".into()),
                }
            },
            |counter, _| counter.get(),
            async move |value, _| {
                sleep(SECOND).await;
                self.saves.borrow_mut().push(value);
                Ok(())
            },
        );
        (counter, keeper.boxed_local())
    }
}

async fn add(counter: &Counter, term: &Term) {
    let guard = counter.access(term).await.unwrap();
    assert_eq!(guard.token(), term.token());
    guard.state().update(|it| it + 1);
}

async fn refusal(counter: &Counter, term: &Term) -> String {
    counter.access(term).await.unwrap_err().to_string()
}

/// Runs the work as a job, and begins a handover after two seconds. Returns the whole seconds that it took, and the log.
async fn hand_over(database: &Database, work: impl AsyncFn(&Counter, Term)) -> (u64, Log) {
    let (log, _listening) = listen(Level::INFO);
    let manual = ManualLeadership::new();
    let (counter, keeper) = database.counter(&manual.leadership());
    let job = (manual.leadership()).each(async |term| work(&counter, term).await);
    let script = async move {
        manual.grant();
        sleep(2 * SECOND).await;
        let began = Instant::now();
        manual.hand_over(DRAIN).await;
        began.elapsed().as_secs()
    };
    (tokio::join!(keeper, job, script).2, log)
}

/// The job's first access comes during the load, during the first save, after it, or after half of the drain timeout.
#[tokio::test(start_paused = true)]
async fn the_change_of_a_round_that_a_handover_interrupts_is_saved() {
    for (load, fetch_millis, saves, seconds) in [
        (0, 2_500, &[0, 1][..], 2),
        (0, 5_000, &[0, 1], 4),
        (0, 17_000, &[0, 1], 16),
        (5, 1_000, &[1], 4),
        (5, 3_000, &[1], 4),
        (5, 7_000, &[1], 6),
    ] {
        let database = Database::loading_for(load);
        let (took, log) = hand_over(&database, async |counter, term| {
            sleep(Duration::from_millis(fetch_millis)).await;
            add(counter, &term).await;
        })
        .await;
        assert_eq!((&database.saves.borrow()[..], took), (saves, seconds));
        assert_eq!(log.lines(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_does_not_use_the_state_adds_no_save_and_delays_none() {
    for (load, saves) in [(0, &[0][..]), (3, &[]), (60, &[])] {
        let database = Database::loading_for(load);
        let (took, log) = hand_over(&database, async |_, _term| {
            sleep(4 * SECOND).await;
            assert_eq!(*database.saves.borrow(), saves);
            sleep(13 * SECOND).await;
        })
        .await;
        assert_eq!((&database.saves.borrow()[..], took), (saves, 15));
        assert_eq!(log.count("WARN"), usize::from(load == 60), "a slow load");
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_of_changes_shares_its_saves() {
    let database = Database::default();
    hand_over(&database, async |counter, mut term| {
        term.ending().await;
        for _ in 0..500 {
            sleep(SECOND / 100).await;
            add(counter, &term).await;
        }
    })
    .await;
    let saves = database.saves.borrow();
    assert!(saves.len() <= 4 && saves.last() == Some(&500), "{saves:?}");
}

#[tokio::test(start_paused = true)]
async fn a_guard_that_a_job_keeps_gets_the_early_save_and_the_last_one() {
    for (seconds, saves, losses) in [(5, &[2][..], 0), (17, &[1, 2], 0), (30, &[1], 1)] {
        let database = Database::default();
        let (_, log) = hand_over(&database, async |counter, term| {
            let guard = counter.access(&term).await.unwrap();
            guard.state().set(1);
            sleep(seconds * SECOND).await;
            drop(term);
            tokio::task::yield_now().await;
            guard.state().set(2);
        })
        .await;
        assert_eq!(*database.saves.borrow(), saves);
        assert_eq!(log.count("state was dropped"), losses, "{:#?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_is_saved_although_its_job_hangs_and_one_that_comes_too_late_has_a_warning() {
    for (millis, saves, losses) in [(15_000, &[0, 1][..], 0), (21_500, &[0], 1)] {
        let database = Database::default();
        let (_, log) = hand_over(&database, async |counter, term| {
            sleep(Duration::from_millis(millis)).await;
            add(counter, &term).await;
            sleep(DRAIN).await;
        })
        .await;
        assert_eq!(*database.saves.borrow(), saves);
        assert_eq!(log.count("state was dropped"), losses, "{:#?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
async fn a_hanging_load_fails_the_job_before_the_drain_timeout() {
    let (took, log) = hand_over(&Database::loading_for(600), async |counter, term| {
        assert!(refusal(counter, &term).await.contains("too slow"));
    })
    .await;
    assert_eq!((took, log.count("cancelled loading")), (10, 1));
}

#[tokio::test(start_paused = true)]
async fn a_future_that_is_not_polled_blocks_no_load_no_save_and_no_other_access() {
    let database = Database::loading_for(1);
    let (took, _) = hand_over(&database, async |counter, term| {
        let mut parked = pin!(counter.access(&term));
        assert!(futures::poll!(&mut parked).is_pending());
        add(counter, &term).await;
        sleep(3 * SECOND).await;
        assert_eq!(*database.saves.borrow(), [1]);
        parked.await.unwrap().state().set(7);
    })
    .await;
    assert_eq!((&database.saves.borrow()[..], took), (&[1, 7][..], 3));
}

#[tokio::test(start_paused = true)]
async fn a_job_that_routes_to_its_own_state_is_told_the_fix() {
    let (took, _) = hand_over(&Database::default(), async |counter, mut term| {
        term.ending().await;
        let error = counter.route(5 * SECOND).await.unwrap_err().to_string();
        assert!(error.contains("use `access(&term)`"), "{error}");
    })
    .await;
    assert_eq!(took, 5);
}

/// The retry of the load waits for the scheduled run, so that run must not wait for the load.
#[tokio::test(start_paused = true)]
async fn a_scheduled_run_outlives_a_failed_load_and_has_its_last_change_saved() {
    let (manual, start) = (ManualLeadership::new(), Instant::now());
    let database = Database::loading_for(5);
    database.failing_loads.set(1);
    let (counter, keeper) = database.counter(&manual.leadership());
    let (errors, runs) = (RefCell::new(Vec::new()), Cell::new(0));
    let schedule = manual.schedule(|after| Some(after + 2 * SECOND));
    let job = schedule.clock(move || UNIX_EPOCH + start.elapsed());
    let job = job.run(async |_, mut term| {
        if let Err(error) = counter.access(&term).await {
            errors.borrow_mut().push(error.to_string());
            return Ok(());
        }
        runs.update(|it| it + 1);
        term.ending().await;
        sleep(3 * SECOND).await;
        add(&counter, &term).await;
        Ok(())
    });
    let script = async move {
        manual.grant();
        sleep(60 * SECOND).await;
        assert!(manual.hand_over(DRAIN).await);
    };
    tokio::join!(keeper, job, script);
    assert!(errors.borrow()[0].contains("`load` has failed"));
    assert_eq!((runs.get(), database.saves.take()), (1, vec![0, 0, 1]));
}

#[tokio::test(start_paused = true)]
async fn two_states_wait_for_their_job_but_not_for_each_other() {
    let (manual, databases) = (ManualLeadership::new(), <[Database; 2]>::default());
    let view = manual.leadership();
    let [(one, first), (two, second)] = databases.each_ref().map(|it| it.counter(&view));
    let job = view.each(async |mut term| {
        term.ending().await;
        sleep(3 * SECOND).await;
        tokio::join!(add(&one, &term), add(&two, &term));
    });
    let script = async move {
        manual.grant();
        sleep(SECOND).await;
        assert!(manual.hand_over(5 * SECOND).await);
    };
    tokio::join!(first, second, job, script);
    assert_eq!(databases.map(|it| it.saves.take()), [[0, 1], [0, 1]]);
}

/// Grants the leadership, and takes the `Term` out of a job.
async fn term_of(manual: &ManualLeadership) -> Term {
    let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
    let job = (manual.leadership()).each(async |term| tell.send(term).unwrap());
    manual.grant();
    tokio::select! {
        () = job => unreachable!(),
        term = told.recv() => term.unwrap(),
    }
}

#[tokio::test(start_paused = true)]
async fn a_term_gets_only_the_state_of_its_own_share_and_token() {
    let ((shares, manual), (_, others)) =
        (ManualLeadership::shares(2), ManualLeadership::shares(2));
    let (counters, keeper) = shares.with_cache(async |share, _| Ok(AtomicU32::new(share)));
    tokio::spawn(keeper);
    let (zero, one) = (term_of(&manual[0]).await, term_of(&manual[1]).await);
    for (share, term) in [(0, &zero), (1, &one)] {
        let guard = counters.access(term).await.unwrap();
        assert_eq!(guard.state().load(Relaxed), share);
    }
    let leader = ManualLeadership::new();
    for error in [
        counters.get(0).unwrap().access(&one).await,
        counters.access(&term_of(&leader).await).await,
        counters.access(&term_of(&others[0]).await).await,
    ] {
        let error = error.unwrap_err().to_string();
        assert!(error.contains("belongs to another share"), "{error}");
    }
    // Before and after the job of the state has seen the new token.
    let next = term_of(&manual[0]).await;
    for _ in 0..2 {
        let error = counters.access(&zero).await.unwrap_err().to_string();
        assert!(error.contains("has ended"), "{error}");
        assert_eq!(counters.access(&next).await.unwrap().token(), next.token());
    }
    let spawned = tokio::spawn(async move { counters.access(&next).await.is_ok() });
    assert!(spawned.await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_state_whose_job_nobody_runs_is_an_error() {
    let (manual, database) = (ManualLeadership::new(), Database::default());
    let (counter, _keeper) = database.counter(&manual.leadership());
    let error = refusal(&counter, &term_of(&manual).await).await;
    assert!(error.contains("pass it to `run`"), "{error}");
}
