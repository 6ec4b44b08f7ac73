//! "When a job fails" and "Run multiple jobs".

use std::error::Error;
use std::future::pending;
use std::sync::mpsc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::prelude::*;
use streamraft::{Id, Term};
use tokio::time::{Instant, advance, sleep};

use super::cluster::{Cluster, MINUTE, Record, SECOND, Setup};

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

const MAY_MOVE: &str = "unless another replica takes it";

/// Runs a job with `try_each` on all nodes, and records its runs. On the nodes that `is_broken`
/// selects, it does this work, and elsewhere it works until its term ends.
fn start_jobs<I: Id, F: Future<Output = Outcome> + Send + 'static>(
    cluster: &Cluster<I>,
    is_broken: impl Fn(usize) -> bool,
    work: fn(Term<I>) -> F,
) -> Record {
    let record = Record::new();
    for (node, view) in cluster.views() {
        let (record, is_broken) = (record.clone(), is_broken(node));
        tokio::spawn(view.try_each_boxed(move |mut term| {
            record.add(node, term.token());
            async move {
                if is_broken {
                    return work(term).await;
                }
                term.ending().await;
                Ok(())
            }
        }));
    }
    record
}

async fn fail<I>(_: Term<I>) -> Outcome {
    Err("no route".into())
}

async fn hang<I: Id>(mut term: Term<I>) -> Outcome {
    term.set_round_timeout(5 * SECOND);
    pending().await
}

/// Checks that the job has failed three times on the first leader, and has then moved if it can.
async fn check_three_failures<I: Id>(setup: &Setup<I>, cluster: &Cluster<I>, record: &Record) {
    sleep(6 * SECOND + setup.move_delay).await;
    let nodes = Vec::from_iter(record.runs().iter().map(|it| it.node == cluster.first));
    assert_eq!(record.pauses()[..2], [1, 2]);
    assert_eq!(cluster.has_moved(), setup.moves_jobs);
    assert_eq!(cluster.log.count(MAY_MOVE), usize::from(setup.moves_jobs));
    cluster.assert_warnings(&["retrying in 1s", "retrying in 2s", "retrying in 4s"]);
    if setup.moves_jobs {
        assert_eq!(nodes, [true, true, true, false]);
    } else {
        sleep(2 * SECOND).await;
        assert_eq!(
            (record.pauses(), cluster.has_moved()),
            (vec![1, 2, 4], false)
        );
    }
}

pub(super) async fn the_third_error_moves_the_job<I: Id>(setup: Setup<I>) {
    let cluster = setup.start().await;
    let record = start_jobs(&cluster, |node| node == cluster.first, fail);
    check_three_failures(&setup, &cluster, &record).await;
}

pub(super) async fn try_each_treats_a_panic_like_an_error<I: Id>(setup: Setup<I>) {
    let cluster = setup.start().await;
    let work = |_| async { panic!("a bad order") };
    let record = start_jobs(&cluster, |node| node == cluster.first, work);
    sleep(SECOND / 2).await;
    assert_eq!(cluster.log.count(r#"it panicked: "a bad order""#), 1);
    check_three_failures(&setup, &cluster, &record).await;
}

pub(super) async fn a_panic_in_each_hands_over<I: Id>(setup: Setup<I>) {
    let cluster = setup.start().await;
    let job = cluster.first_view().each(async |_| panic!("a bad order"));
    assert!(tokio::spawn(job).await.unwrap_err().is_panic());
    sleep(2 * SECOND).await;
    assert_eq!(cluster.has_moved(), setup.moves_jobs);
    cluster.assert_warnings(&["a panic has ended the job"]);
}

pub(super) async fn a_panic_in_each_is_reported_in_each_later_leadership<I: Id>(setup: Setup<I>) {
    const GONE: &str = "this node leads after a panic in `each`";
    let cluster = setup.single().start().await;
    let view = cluster.first_view().named("orders");
    let job = tokio::spawn(view.each(async |_| panic!("a bad order")));
    assert!(job.await.unwrap_err().is_panic());
    sleep(2 * SECOND).await;
    cluster.assert_warnings(&["a panic has ended the job"]);

    // The retries of another job begin new leaderships, after 1 s, 3 s and 7 s.
    start_jobs(&cluster, |_| true, fail);
    sleep(5 * SECOND).await;
    assert_eq!((cluster.log.count(GONE), view.is_leader()), (2, true));
    tokio::spawn(view.each(async |mut term| term.ending().await));
    sleep(5 * SECOND).await;
    assert_eq!([GONE, "no route"].map(|it| cluster.log.count(it)), [2, 4]);
}

pub(super) async fn each_treats_a_panic_on_a_share_like_an_error<I: Id>(setup: Setup<I>) {
    let cluster = setup.start().await;
    let job = tokio::spawn(cluster.first_view().each(async |_| panic!("a bad order")));
    sleep(6 * SECOND + setup.move_delay).await;
    assert!(cluster.has_moved() && !job.is_finished());
    cluster.assert_warnings(&["a bad order"; 3]);
}

pub(super) async fn a_round_timeout_moves_the_job_at_once<I: Id>(setup: Setup<I>) {
    for can_fail in [false, true] {
        let cluster = setup.start().await;
        if can_fail {
            start_jobs(&cluster, |node| node == cluster.first, hang);
        } else {
            let view = cluster.first_view();
            tokio::spawn(view.each(async |term| hang(term).await.unwrap()));
        }
        sleep(4 * SECOND).await;
        assert!(!cluster.has_moved());
        sleep(3 * SECOND + setup.move_delay).await;
        assert_eq!(cluster.has_moved(), setup.moves_jobs);
        assert_eq!(cluster.log.count(MAY_MOVE), usize::from(setup.moves_jobs));
        cluster.assert_warnings(&["longer than its timeout of 5s"]);
        cluster
            .members
            .iter()
            .for_each(|it| it.running.task.abort());
    }
}

pub(super) async fn a_job_that_returns_stays_stopped_until_all_jobs_restart<I: Id>(
    setup: Setup<I>,
) {
    let cluster = setup.start().await;
    let (view, record) = (
        cluster.first_view(),
        start_jobs(&cluster, |_| true, |_| async { Ok(()) }),
    );
    let (token, runs) = (view.token(), record.clone());
    tokio::spawn(view.each(async move |term| runs.add(0, term.token())));
    sleep(10 * SECOND).await;
    assert_eq!((record.events().len(), view.token()), (2, token));
    cluster.assert_warnings(&["the job has returned"; 2]);

    start_jobs(&cluster, |_| true, fail);
    sleep(2 * SECOND).await;
    assert_eq!((record.events().len(), cluster.has_moved()), (4, false));
}

/// Work that takes a minute to fail.
async fn fail_slowly() -> Outcome {
    sleep(MINUTE).await;
    Err("no route".into())
}

type Work<I> = fn(Term<I>) -> BoxFuture<'static, Outcome>;

pub(super) async fn failures_a_minute_apart_move_no_job_that_makes_progress<I: Id>(
    setup: Setup<I>,
) {
    let jobs: [Work<I>; 6] = [
        |mut term| {
            Box::pin(async move {
                assert!(term.tick(Duration::ZERO).await && term.tick(Duration::ZERO).await);
                fail_slowly().await
            })
        },
        |term| {
            Box::pin(async move {
                assert!(!term.is_ending() && !term.is_ending());
                fail_slowly().await
            })
        },
        |mut term| {
            term.set_round_timeout(2 * MINUTE);
            term.set_round_timeout(2 * MINUTE);
            Box::pin(fail_slowly().inspect(move |_| drop(term)))
        },
        |term| {
            let source = stream::iter([Ok(())]).chain(fail_slowly().into_stream());
            Box::pin(term.try_gate(source).try_for_each(|_| future::ok(())))
        },
        // The progress of these two is invisible.
        |mut term| {
            Box::pin(async move {
                tokio::select! { () = term.ending() => Ok(()), failed = fail_slowly() => failed }
            })
        },
        |term| {
            drop(term.shutdown_signal());
            Box::pin(fail_slowly())
        },
    ];
    let cluster = setup.start().await;
    // Each has a record of its own, but they share their tokens and so fail at the same moments.
    let records = jobs.map(|work| start_jobs(&cluster, |_| true, work));
    sleep(3 * MINUTE + 10 * SECOND).await;
    for record in records {
        assert_eq!((record.pauses(), cluster.has_moved()), (vec![61; 3], false));
    }
    cluster.assert_warnings(&["retrying in 1s"; 18]);
}

pub(super) async fn slow_failures_without_progress_move_the_job<I: Id>(setup: Setup<I>) {
    let jobs: [Work<I>; 3] = [
        |mut term| {
            Box::pin(async move {
                term.set_round_timeout(2 * MINUTE);
                assert!(term.tick(SECOND).await && !term.is_ending());
                fail_slowly().await
            })
        },
        // The source fails, and the job skips its first error.
        |term| {
            let source = stream::iter([Err("reset".into())]).chain(fail_slowly().into_stream());
            let items = term.try_gate(source).skip(1);
            Box::pin(items.try_for_each(|_| future::ok(())))
        },
        // The source works, but no item gets finished.
        |term| {
            let ship = |(term, ())| fail_slowly().inspect(move |_| drop(term));
            let items = term.gate(stream::repeat(())).map(Ok);
            Box::pin(items.try_for_each_concurrent(8, ship))
        },
    ];
    let cluster = setup.start().await;
    for work in jobs {
        start_jobs(&cluster, |node| node == cluster.first, work);
    }
    sleep(3 * MINUTE).await;
    assert!(!cluster.has_moved());
    cluster.assert_warnings(&["retrying in 1s"; 6]);
    sleep(5 * SECOND + setup.move_delay).await;
    assert_eq!(cluster.has_moved(), setup.moves_jobs);
    cluster.assert_warnings(&["retrying in 4s"; 3]);
}

/// Otherwise a load balancer that resets idle connections would get a healthy replica suspended.
pub(super) async fn failures_a_minute_apart_move_no_idle_share<I: Id>(setup: Setup<I>) {
    let cluster = setup.start().await;
    let record = start_jobs(
        &cluster,
        |_| true,
        |term| {
            let source = fail_slowly().into_stream();
            term.try_gate(source).try_for_each(|_| future::ok(()))
        },
    );
    sleep(3 * MINUTE + 10 * SECOND).await;
    assert_eq!((record.pauses(), cluster.has_moved()), (vec![61; 3], false));
    cluster.assert_warnings(&["retrying in 1s"; 3]);
}

/// All jobs of a node share its token.
pub(super) async fn other_jobs_finish_before_a_retry<I: Id>(setup: Setup<I>) {
    let cluster = setup.start().await;
    let (view, finished) = (cluster.first_view(), Record::new());
    let (lease, record) = (view.clone(), finished.clone());
    tokio::spawn(view.each(async move |mut term| {
        while term.tick(SECOND).await {}
        sleep(2 * SECOND).await;
        assert_eq!(lease.token(), Some(term.token()));
        record.add(0, term.token());
    }));
    let failing = start_jobs(&cluster, |_| true, fail);
    sleep(4 * SECOND).await;
    assert!(!cluster.has_moved());
    if setup.drain_timeout.is_zero() {
        return assert_eq!((failing.pauses(), finished.runs().len()), (vec![1, 2], 0));
    }
    assert_eq!(failing.pauses(), [3]);
    assert_eq!(finished.runs()[0].token, failing.runs()[0].token);
}

pub(super) async fn a_single_node_keeps_retrying<I: Id>(setup: Setup<I>) {
    let cluster = setup.single().start().await;
    let record = start_jobs(&cluster, |_| true, fail);
    sleep(100 * SECOND).await;
    assert_eq!(record.pauses(), [1, 2, 4, 8, 16, 30, 30]);
    assert!(!cluster.has_moved());
    // A node with a register has no voters, and another one can join it at any time.
    let is_sole_voter = cluster.first_view().state().voters().len() == 1;
    assert_eq!(cluster.log.count(MAY_MOVE) == 0, is_sole_voter);
    assert_eq!(cluster.log.count("no route"), 8);
}

pub(super) async fn max_backoff_shortens_the_pauses_and_still_moves_the_job<I: Id>(
    setup: Setup<I>,
) {
    let (cluster, record) = (setup.start().await, Record::new());
    for (node, view) in cluster.views() {
        let (view, record) = (view.max_backoff(Duration::ZERO), record.clone());
        tokio::spawn(view.named("orders").try_each_boxed(move |term| {
            record.add(node, term.token());
            fail(term)
        }));
    }
    sleep(40 * SECOND).await;
    assert_eq!(cluster.has_moved(), setup.moves_jobs);
    let pauses = record.pauses();
    assert!(pauses.ends_with(&[4; 3]), "{pauses:?}");
    assert!(pauses.iter().all(|it| *it <= 4), "{pauses:?}");
}

/// A proxy cuts connections that are idle for 10 s, so the first attempt after a longer pause fails.
pub(super) async fn a_stale_connection_does_not_prolong_an_outage<I: Id>(setup: Setup<I>) {
    let (cluster, successes) = (setup.start().await, Record::new());
    let outage_ends_at = Instant::now() + 80 * SECOND;
    for (node, view) in cluster.views() {
        // A group's job has no successor that could start afresh, so only short pauses help it.
        let limit = if setup.moves_jobs { MINUTE } else { 4 * SECOND };
        let (successes, mut used_at) = (successes.clone(), Instant::now());
        tokio::spawn(view.max_backoff(limit).try_each(async move |mut term| {
            let idle = std::mem::replace(&mut used_at, Instant::now()).elapsed();
            if idle > 10 * SECOND || used_at < outage_ends_at {
                return Err("no route".into());
            }
            successes.add(node, term.token());
            term.ending().await;
            Ok(())
        }));
    }
    while successes.events().is_empty() {
        assert!(Instant::now() < outage_ends_at + MINUTE, "no work");
        sleep(SECOND).await;
    }
}

pub(super) async fn a_job_that_fails_everywhere_keeps_its_retries<I: Id>(setup: Setup<I>) {
    let cluster = setup.start().await;
    let record = start_jobs(&cluster, |_| true, fail);
    sleep(55 * SECOND).await;
    let (runs, nodes) = (record.runs(), cluster.members.len());
    let stays = Vec::from_iter(runs.chunk_by(|a, b| a.node == b.node).map(<[_]>::len));
    let moves = if setup.moves_jobs { nodes - 1 } else { 0 };
    // The last node keeps the job, because the others are still unfit.
    assert_eq!(stays, [vec![3; moves], vec![6]].concat(), "{runs:#?}");
    sleep(3 * MINUTE).await;
    assert!(record.pauses().iter().all(|it| *it <= 30));
    assert!(record.runs().last().unwrap().at > 3 * MINUTE);
}

/// Makes all nodes but the first unfit, and returns whether the leadership goes back to that node.
async fn moves_back<I: Id>(cluster: &Cluster<I>) -> bool {
    let others = cluster.views().filter(|(node, _)| *node != cluster.first);
    others.for_each(|(node, _)| cluster.members[node].set_fit(false));
    sleep(10 * SECOND).await;
    !cluster.has_moved()
}

pub(super) async fn a_healthy_owner_does_not_override_a_failing_job<I: Id>(setup: Setup<I>) {
    let cluster = setup.with_handles().start().await;
    let _other_job = cluster.idle_job();
    let job = cluster.first_view().each(async |_| panic!("a bad order"));
    assert!(tokio::spawn(job).await.is_err());
    sleep(2 * SECOND).await;
    for is_fit in [false, true] {
        cluster.members[cluster.first].set_fit(is_fit);
    }
    assert_eq!(moves_back(&cluster).await, !setup.moves_jobs);
    sleep(MINUTE).await;
    assert!(!cluster.has_moved(), "it is fit a minute after the failure");
}

pub(super) async fn a_job_that_recovers_does_not_override_its_owner<I: Id>(setup: Setup<I>) {
    let cluster = setup.with_handles().start().await;
    let _other_job = cluster.idle_job();
    let job = cluster.first_view().each(async |_| panic!("a bad order"));
    assert!(tokio::spawn(job).await.is_err());
    cluster.members[cluster.first].set_fit(false);
    sleep(MINUTE + 10 * SECOND).await;
    assert!(!moves_back(&cluster).await);
    cluster.members[cluster.first].set_fit(true);
    assert!(moves_back(&cluster).await);
}

/// The job does not restart on its node until the thread of its last run has finished.
pub(super) async fn blocking_work_that_hangs_moves_the_job<I: Id>(setup: Setup<I>) {
    let cluster = setup.start().await;
    let ((_finish, finished), runs) = (mpsc::channel::<()>(), Record::new());
    let (mut finished, record) = (Some(finished), runs.clone());
    tokio::spawn(cluster.first_view().try_each_boxed(move |term| {
        record.add(0, term.token());
        let finished = finished.take();
        drop(term.spawn_blocking(move |_term| finished.map(|it| it.recv())));
        fail(term)
    }));
    // The thread's `Term` holds up both the new token and the handover. The thread also keeps a
    // paused clock from advancing by itself.
    let end = Instant::now() + 2 * setup.drain_timeout + 10 * SECOND;
    while Instant::now() < end {
        advance(SECOND / 100).await;
    }
    assert_eq!(cluster.has_moved(), setup.moves_jobs);
    assert_eq!(runs.runs().len(), 1);
    assert!(cluster.log.count("blocking work from its previous run") > 0);
}
