//! Work that panics, hangs, or leaves its `Term` to a server.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use streamraft::{Config, ManualLeadership, RegisterNode, ReplicaConfig, Term, TinyRaft};
use support::row::Row;
use support::traces::listen;
use tokio::join;
use tokio::time::{Instant, sleep, timeout};
use tracing::Level;

const SECOND: Duration = Duration::from_secs(1);

fn granted() -> ManualLeadership {
    let manual = ManualLeadership::new();
    manual.grant();
    manual
}

#[tokio::test(start_paused = true)]
async fn a_panic_is_tried_again_with_a_new_token_after_other_jobs_have_finished() {
    let (log, _guard) = listen(Level::WARN);
    let (manual, mut tokens, mut finished) = (granted(), Vec::new(), 0);
    let failing = manual.leadership().try_each(|term: Term| {
        tokens.push(term.token());
        assert!(tokens.len() > 1, "before the future");
        async { panic!("bad\nmessage") }
    });
    let other = manual.leadership().each(async |mut term| {
        term.ending().await;
        sleep(SECOND).await;
        finished += 1;
    });
    let _ = timeout(6 * SECOND, async { join!(failing, other) }).await;
    assert!(tokens.is_sorted_by(|a, b| a < b));
    assert_eq!((tokens.len(), finished), (3, 2));
    assert_eq!(
        log.count(r#"it panicked: "bad\nmessage""#),
        2,
        "{:?}",
        log.lines()
    );
}

#[tokio::test(start_paused = true)]
async fn each_passes_a_panic_on_except_for_a_share() {
    let manual = granted();
    let job = manual.leadership().each(async |_| panic!("bad"));
    assert!(
        AssertUnwindSafe(timeout(SECOND, job))
            .catch_unwind()
            .await
            .is_err()
    );

    let ((shares, manual), runs) = (ManualLeadership::shares(2), RefCell::new([0; 2]));
    manual.iter().for_each(|it| _ = it.grant());
    let job = shares.each(async |share, _term| {
        runs.borrow_mut()[share as usize] += 1;
        assert_eq!(share, 0);
        pending::<()>().await;
    });
    let _ = timeout(4 * SECOND, job).await;
    assert_eq!(runs.take(), [1, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_handover_waits_for_a_server_that_has_only_the_shutdown_signal() {
    let manual = ManualLeadership::new();
    tokio::spawn(manual.leadership().each(|term: Term| {
        let signals = (term.shutdown_signal(), term.shutdown_signal());
        async {
            join!(signals.0, signals.1);
            sleep(3 * SECOND).await;
        }
    }));
    // Work that was cut off does not hold up the next handover.
    for (limit, took, has_finished) in [(2, 2, false), (20, 3, true), (20, 3, true)] {
        manual.grant();
        sleep(SECOND).await;
        let began = Instant::now();
        assert_eq!(manual.hand_over(limit * SECOND).await, has_finished);
        assert_eq!(began.elapsed().as_secs(), took);
    }
}

/// How often this work begins in ten minutes, if a round may take 100 s.
async fn runs_of(work: impl AsyncFn(&mut Term)) -> u32 {
    let (manual, runs) = (granted(), Cell::new(0));
    let job = manual.leadership().each(async |mut term| {
        runs.set(runs.get() + 1);
        term.set_round_timeout(100 * SECOND);
        work(&mut term).await;
    });
    let _ = timeout(600 * SECOND, job).await;
    runs.get()
}

#[tokio::test(start_paused = true)]
async fn only_the_time_within_a_round_counts_for_its_timeout() {
    for (period, round, runs) in [(250, 99, 1), (1, 99, 1), (250, 101, 6)] {
        let rounds = async |term: &mut Term| {
            while term.tick(period * SECOND).await {
                sleep(round * SECOND).await;
            }
        };
        assert_eq!(runs_of(rounds).await, runs, "{period}, {round}");
    }
    assert_eq!(runs_of(async |term| term.ending().await).await, 1);
    assert_eq!(runs_of(async |_| ()).await, 1);
    let after_a_cancelled_wait = async |term: &mut Term| {
        let _ = timeout(SECOND, term.ending()).await;
        pending::<()>().await;
    };
    assert_eq!(runs_of(after_a_cancelled_wait).await, 6);
    let unlimited = async |term: &mut Term| {
        term.set_round_timeout(Duration::MAX);
        pending::<()>().await;
    };
    assert_eq!(runs_of(unlimited).await, 1);
}

#[tokio::test(start_paused = true)]
async fn work_that_can_fail_and_borrows_runs_in_a_task_of_its_own() {
    async fn work(runs: &AtomicU32, _: Term) -> Result<(), Box<dyn Error + Send + Sync>> {
        runs.fetch_add(1, Ordering::Relaxed);
        Err("no connection".into())
    }
    let (manual, (shares, owners)) = (granted(), ManualLeadership::shares(1));
    owners[0].grant();
    tokio::spawn(shares.try_each(async |_, _| Ok(())));
    let task = tokio::spawn(async move {
        let runs = AtomicU32::new(0);
        let one = manual.leadership().try_each_boxed(|term| work(&runs, term));
        let many = shares.try_each_boxed(|_, term| work(&runs, term));
        let _ = timeout(2 * SECOND, async { join!(one, many) }).await;
        runs.into_inner()
    });
    assert_eq!(task.await.unwrap(), 4);
}

#[tokio::test(start_paused = true)]
async fn tokens_in_json_are_text_that_sorts_like_their_numbers() {
    let mut node =
        TinyRaft::new(Config::new("a", ["a"]).unwrap().restore(None).first_term(9)).unwrap();
    tokio::time::advance(Duration::from_secs(1)).await;
    while node.next().now_or_never().is_some() {}
    let (small, manual) = (node.leadership().token().unwrap(), ManualLeadership::new());
    assert_eq!(small.to_string(), "9");
    let json = serde_json::to_string(&[small, manual.grant(), manual.grant()]).unwrap();
    let texts: [String; 3] = serde_json::from_str(&json).unwrap();
    assert!(texts.is_sorted_by(|a, b| a < b), "{json}");
    assert_eq!(texts[0], "00000000000000000009");
}

#[tokio::test(start_paused = true)]
async fn a_share_survives_work_that_panics_when_it_is_dropped() {
    struct Uncommitted;
    impl Drop for Uncommitted {
        fn drop(&mut self) {
            panic!("not committed");
        }
    }
    let ((shares, manual), runs) = (ManualLeadership::shares(1), Cell::new(0));
    let job = shares.each(async |_, mut term| {
        runs.set(runs.get() + 1);
        term.set_round_timeout(10 * SECOND);
        let _batch = Uncommitted;
        term.shutdown_signal().await;
    });
    let script = async move {
        // The first run loses its share, and the second one takes too long.
        for time in [1, 20] {
            manual[0].grant();
            sleep(time * SECOND).await;
        }
        assert!(manual[0].hand_over(SECOND).await);
    };
    join!(job, script);
    assert_eq!(runs.get(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_round_times_out_even_if_it_uses_up_the_budget_of_its_task() {
    let manual = granted();
    let first = manual.leadership().token();
    tokio::spawn(manual.leadership().each(async |mut term| {
        term.set_round_timeout(SECOND);
        loop {
            tokio::task::coop::consume_budget().await;
        }
    }));
    for _ in 0..20 {
        tokio::time::advance(SECOND).await;
    }
    assert!(manual.leadership().token() > first);
}

#[test]
fn a_job_is_sync_and_does_not_multiply_the_size_of_its_work() {
    const BUFFER: usize = 16 * 1024;
    fn size(job: impl Send + Sync) -> usize {
        size_of_val(&job)
    }
    async fn work(mut term: Term) {
        let buffer = [0_u8; BUFFER];
        term.ending().await;
        std::hint::black_box(&buffer);
    }
    let view = ManualLeadership::new().leadership();
    let fallible = view.try_each(|term| work(term).map(Ok));
    let sizes = [size(view.each(work)), size_of_val(&fallible)];
    assert!(sizes.iter().all(|it| *it < 3 * BUFFER), "{sizes:?}");
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_signal_that_outlives_its_work_does_not_count_as_work() {
    let (log, _guard) = listen(Level::WARN);
    let (manual, mut kept) = (granted(), Vec::new());
    let view = manual.leadership();
    let job = view.each(async |term| kept.push(term.shutdown_signal()));
    let _ = timeout(SECOND, job).await;
    let has_finished = manual.hand_over(SECOND).await;
    assert_eq!((has_finished, log.count("the job has returned")), (true, 1));
}

/// A leadership with a failed job that waits for a new token, while another job takes 30 s to finish.
async fn renewing() -> ManualLeadership {
    let manual = granted();
    tokio::spawn(manual.leadership().try_each(async |_| Err("bad".into())));
    tokio::spawn(manual.leadership().each(async |mut term| {
        term.ending().await;
        sleep(30 * SECOND).await;
    }));
    sleep(2 * SECOND).await;
    manual
}

#[tokio::test(start_paused = true)]
async fn a_failed_job_begins_no_leadership_during_a_handover() {
    assert!(renewing().await.hand_over(35 * SECOND).await);
}

#[tokio::test(start_paused = true)]
async fn a_failed_job_does_not_keep_a_dropped_leadership() {
    let view = renewing().await.leadership();
    assert!(!view.is_leader());
}

/// A paused clock jumps from timer to timer while a test waits for a socket or a thread.
#[tokio::test(start_paused = true)]
async fn a_granted_leadership_outlasts_any_jump_of_the_clock() {
    let manual = granted();
    let view = manual.leadership();
    tokio::time::sleep_until(view.lease().unwrap().into()).await;
    assert!(view.is_leader());
}

#[tokio::test(start_paused = true)]
async fn max_backoff_caps_the_pauses_of_shares() {
    let (log, _guard) = listen(Level::WARN);
    let (shares, manual) = ManualLeadership::shares(1);
    manual[0].grant();
    let job = (shares.max_backoff(5 * SECOND)).try_each(async |_, _| Err("no route".into()));
    assert!(timeout(20 * SECOND, job).await.is_err());
    assert_eq!(log.count("retrying in 5s"), 3, "{:?}", log.lines());
}

/// A node does not ask thousands of shares at each poll, so the share must tell it.
#[tokio::test(start_paused = true)]
async fn a_node_in_the_task_of_a_failing_share_renews_its_token_before_the_next_heartbeat() {
    let config = ReplicaConfig::named("orders").id("a").address("a");
    let mut node = RegisterNode::new(&config, Row::new(Vec::new())).unwrap();
    let starts = RefCell::new(Vec::new());
    let work = SECOND / 30;
    let job = node.shares(1).unwrap().try_each(async |_, _term| {
        starts.borrow_mut().push(Instant::now());
        sleep(work).await;
        Err("no route".into())
    });
    let _ = timeout(10 * SECOND, futures::future::join(job, node.count())).await;
    let delay = starts.borrow()[1] - starts.borrow()[0] - work - SECOND;
    assert!(delay < SECOND / 100, "{delay:?}");
}

/// For six minutes, only the preferred node cannot reach the job's database.
#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_preferred_node_returns_soon_after_its_job_has_stopped_failing() {
    let (network, began) = (streamraft::transport::MemoryNetwork::new(), Instant::now());
    let outage = Duration::from_secs(10)..Duration::from_secs(370);
    let views = [1_u64, 2, 3].map(|id| {
        let config = Config::with_id(id, [1, 2, 3]).unwrap().seed(id);
        let node = TinyRaft::new(config.leader_priority((id == 1).into())).unwrap();
        let (view, outage) = (node.leadership(), outage.clone());
        tokio::spawn(view.try_each(async move |mut term| {
            while term.tick(Duration::from_secs(1)).await {
                if id == 1 && outage.contains(&began.elapsed()) {
                    return Err("cannot reach the database".into());
                }
            }
            Ok(())
        }));
        let node = node.over(network.connect(id));
        tokio::spawn(node.run(pending::<()>()));
        view
    });
    sleep(outage.end).await;
    assert!(!views[0].is_leader());
    sleep(Duration::from_secs(60)).await;
    assert!(views[0].is_leader());
}
