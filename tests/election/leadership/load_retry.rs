//! A failed load is retried under the same token while a scheduled run delays the next one, and never cuts that run short.

use std::cell::RefCell;
use std::time::{Duration, UNIX_EPOCH};

use streamraft::{ManualLeadership, Stateful, Term, Token};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// When each thing happened, in whole seconds, and how often the token had been renewed by then.
#[derive(Debug, Default)]
struct History {
    loads: Vec<(u64, usize)>,
    saves: Vec<(u64, usize)>,
    finished_runs: Vec<(u64, usize)>,
}

/// Leads for 250 s, beside a job and a schedule whose runs take 100 s and follow each other without a gap. Loads take no time.
///
/// A renewal of the token waits for the run in progress and for the one that follows it, so it happens after 200 s.
async fn lead(failing_loads: usize, work: impl AsyncFn(&Stateful<()>, Term)) -> History {
    let (manual, start) = (ManualLeadership::new(), Instant::now());
    let (history, tokens) = (RefCell::new(History::default()), RefCell::new(Vec::new()));
    let event = |token: Token| {
        let mut tokens = tokens.borrow_mut();
        if tokens.last() != Some(&token) {
            tokens.push(token);
        }
        (start.elapsed().as_secs(), tokens.len() - 1)
    };
    let (state, keeper) = manual.leadership().with_write_behind(
        10 * SECOND,
        async |token| {
            let loads = &mut history.borrow_mut().loads;
            loads.push(event(token));
            (loads.len() > failing_loads)
                .then_some(())
                .ok_or("refused".into())
        },
        |(), _| (),
        async |(), call| {
            history.borrow_mut().saves.push(event(call.token()));
            Ok(())
        },
    );
    let schedule = manual.schedule(|after| Some(after + SECOND / 5));
    let schedule = schedule.clock(move || UNIX_EPOCH + start.elapsed());
    let schedule = schedule.run(async |_, mut term| {
        if tokio::time::timeout(100 * SECOND, term.ending())
            .await
            .is_err()
        {
            history.borrow_mut().finished_runs.push(event(term.token()));
        }
        Ok(())
    });
    let job = (manual.leadership()).each(async |term| work(&state, term).await);
    let script = async move {
        manual.grant();
        sleep(250 * SECOND).await;
    };
    tokio::join!(keeper, schedule, job, script);
    history.into_inner()
}

#[tokio::test(start_paused = true)]
async fn a_load_that_succeeds_during_the_run_serves_requests_and_keeps_its_token() {
    let history = lead(2, async |state, mut term| {
        assert!(state.route(4 * SECOND).await.is_ok());
        assert!(state.access(&term).await.is_ok());
        term.ending().await;
    })
    .await;
    assert_eq!(history.loads, [(0, 0), (1, 0), (3, 0)]);
    assert_eq!(history.saves, [(13, 0)]);
    assert_eq!(history.finished_runs, [(100, 0), (200, 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_load_that_keeps_failing_backs_off_and_gets_a_new_token_between_two_runs() {
    let history = lead(usize::MAX, async |_, mut term| term.ending().await).await;
    let during_run = [0, 1, 3, 7, 15, 31, 61, 91, 121, 151, 181].map(|it| (it, 0));
    assert_eq!(history.loads[..11], during_run);
    assert_eq!(history.loads[11..], [(200, 1), (230, 1)]);
    assert_eq!(history.finished_runs, [(100, 0), (200, 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_was_refused_the_state_restarts_after_the_run() {
    let answers = RefCell::new(Vec::new());
    let history = lead(1, async |state, mut term| {
        let is_served = state.access(&term).await.is_ok();
        answers.borrow_mut().push(is_served);
        term.ending().await;
    })
    .await;
    assert_eq!(answers.into_inner(), [false, true]);
    assert_eq!(history.loads, [(0, 0), (1, 0), (200, 1)]);
    assert_eq!(history.saves, [(200, 0), (210, 1)]);
    assert_eq!(history.finished_runs, [(100, 0), (200, 0)]);
}

#[tokio::test(start_paused = true)]
async fn without_a_scheduled_run_each_load_has_its_own_token() {
    let (shares, manual) = ManualLeadership::shares(200);
    let tokens = RefCell::new(Vec::new());
    let (_states, keeper) = shares.with_cache(async |_, token| {
        tokens.borrow_mut().push(token);
        Err::<(), _>("refused".into())
    });
    let script = async move {
        for share in &manual {
            share.grant();
        }
        sleep(4 * SECOND).await;
    };
    tokio::join!(keeper, script);
    let mut tokens = tokens.into_inner();
    assert_eq!(tokens.len(), 3 * 200);
    tokens.sort();
    tokens.dedup();
    assert_eq!(tokens.len(), 3 * 200);
}
