//! The work of a leader: it finishes before a handover, keeps its rounds, may block a thread, and is tried again when it fails.

use std::cell::{Cell, RefCell};
use std::future::ready;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use futures::future::{Either, select};
use futures::{FutureExt, StreamExt};
use streamraft::{Config, Term, TinyRaft};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tracing::Level;

use crate::cluster::ms;
use crate::leadership::view::{alone, cluster, drain, drive, drive_all};
use support::traces;

/// A cluster of three whose first node leads, and lets its work finish for up to this long.
pub(crate) async fn draining(time: Duration) -> Vec<TinyRaft<u64>> {
    let node = |id| {
        let config = Config::with_id(id, 1..=3).expect("good settings");
        let config = config.election_timeout(ms(100)).heartbeat_interval(ms(10));
        let config = config.drain_timeout(time).leader_priority(9 - id);
        TinyRaft::new(config.bootstrap()).expect("good settings")
    };
    let mut nodes = vec![node(1), node(2), node(3)];
    drive_all(&mut nodes, ms(500)).await;
    assert!(nodes[0].is_leader());
    nodes
}

#[tokio::test(start_paused = true)]
async fn work_finishes_before_leadership_is_handed_over() {
    let mut nodes = draining(ms(10_000)).await;
    let begun = Cell::new(0);
    let finished = Cell::new(false);
    let first = nodes[0].leadership();
    let second = nodes[1].leadership();
    let mut job = pin!(first.each(async |mut term| {
        begun.set(begun.get() + 1);
        term.ending().await;
        tokio::time::sleep(ms(300)).await; // the last round
        assert!(first.is_leader(), "it goes on leading meanwhile");
        finished.set(true);
    }));
    assert!((&mut job).now_or_never().is_none());
    drive_all(&mut nodes, ms(50)).await;
    for stop in [TinyRaft::resign, TinyRaft::stop] {
        // The stop comes during the resignation, and does not cut the work off.
        stop(&mut nodes[0]);
        assert!(nodes[0].is_leader());
        tokio::select! {
            () = drive_all(&mut nodes, ms(100)) => {}
            () = &mut job => unreachable!("the node exists"),
        }
        assert!(!finished.get() && !second.is_leader());
    }
    tokio::select! {
        () = drive_all(&mut nodes, ms(130)) => {}
        () = &mut job => unreachable!("the node exists"),
    }
    assert!(finished.get() && second.is_leader());
    drop(nodes.remove(0));
    assert!(!first.is_alive() && second.is_alive());
    assert_eq!(job.now_or_never(), Some(()), "no leadership will ever come");
    assert_eq!(begun.get(), 1);
}

/// A busy machine may not poll the node for longer than a lease. Nobody else can lead meanwhile.
#[tokio::test(start_paused = true)]
async fn a_sole_voter_that_paused_still_lets_its_work_finish() {
    let config = Config::with_id(1_u64, [1]).expect("good settings");
    let mut node = TinyRaft::new(config.drain_timeout(ms(10_000))).expect("good settings");
    drive(&mut node, ms(10)).await;
    let is_finished = Cell::new(false);
    let job = node.leadership();
    let mut job = pin!(job.each(async |mut term| {
        term.ending().await;
        tokio::time::sleep(ms(50)).await;
        is_finished.set(true);
    }));
    assert!((&mut job).now_or_never().is_none());
    tokio::time::advance(ms(5_000)).await;
    node.stop();
    tokio::join!(job, async { node.for_each(|_| ready(())).await });
    assert!(is_finished.get());
}

#[tokio::test(start_paused = true)]
async fn work_restarts_after_a_failed_transfer() {
    let mut nodes = draining(ms(400)).await;
    let first = nodes[0].leadership();
    let begun = Cell::new(0);
    let mut job = pin!(first.each(async |mut term| {
        begun.set(begun.get() + 1);
        term.ending().await;
    }));
    assert!((&mut job).now_or_never().is_none());
    nodes[0].transfer(2).expect("it leads");
    // Node 2 receives nothing.
    for _ in 0..400 {
        drive(&mut nodes[0], ms(1)).await;
        assert!((&mut job).now_or_never().is_none());
    }
    drive_all(&mut nodes, ms(500)).await;
    assert!((&mut job).now_or_never().is_none());
    let leads = nodes
        .iter()
        .position(TinyRaft::is_leader)
        .expect("somebody leads");
    assert_eq!(begun.get(), if leads == 0 { 2 } else { 1 });
}

#[tokio::test(start_paused = true)]
async fn work_restarts_if_the_successor_dies_during_the_last_round() {
    let mut nodes = draining(ms(400)).await;
    let first = nodes[0].leadership();
    let begun = Cell::new(0);
    let mut job = pin!(first.each(async |mut term| {
        begun.set(begun.get() + 1);
        term.ending().await;
        tokio::time::sleep(ms(500)).await; // longer than the leader waits
    }));
    assert!((&mut job).now_or_never().is_none());
    nodes[0].transfer(2).expect("it leads");
    drop(nodes.remove(1));
    for _ in 0..20 {
        drive_all(&mut nodes, ms(50)).await;
        assert!((&mut job).now_or_never().is_none());
    }
    assert!(first.is_leader());
    assert_eq!(begun.get(), 2);
}

/// Work that was moved to its own task is not dropped.
#[tokio::test(start_paused = true)]
async fn ticks_end_with_the_lease_wherever_the_term_is() {
    for is_polled in [true, false] {
        let mut nodes = cluster(1..=2).await;
        let moved = Cell::new(None);
        let leadership = nodes[0].leadership();
        let mut job = pin!(leadership.each(async |term| moved.set(Some(term))));
        assert!((&mut job).now_or_never().is_none());
        let mut term = moved.take().expect("it leads");
        assert!(term.tick(ms(10)).await);
        if is_polled {
            let ending = tokio::time::timeout(ms(900), term.ending());
            let (ending, ()) = futures::join!(ending, drive(&mut nodes[0], ms(1_000)));
            assert!(ending.is_ok(), "the loss wakes its task");
        } else {
            tokio::time::sleep(ms(1_000)).await;
        }
        assert!(!term.tick(ms(10)).await);
    }
}

#[tokio::test(start_paused = true)]
async fn ticks_come_at_once_then_regularly_and_never_in_bursts() {
    let mut node = alone();
    drain(&mut node);
    let leadership = node.leadership();
    let mut at = Vec::new();
    let start = tokio::time::Instant::now();
    let ticks = leadership.each(async |mut term| {
        for work in [0, 30, 250, 0, 0] {
            assert!(term.tick(ms(100)).await);
            at.push(start.elapsed().as_millis());
            tokio::time::sleep(ms(work)).await;
        }
        assert!(term.tick(ms(0)).await);
        assert!(term.tick(Duration::MAX).await);
        assert!(
            tokio::time::timeout(ms(9_999), term.tick(ms(1)))
                .await
                .is_err()
        );
    });
    let _ = tokio::time::timeout(ms(20_000), async {
        tokio::join!(ticks, drive(&mut node, ms(30_000)))
    })
    .await;
    assert_eq!(at, [0, 100, 200, 450, 550]);
}

/// Found by following the quick start with a job that blocked its thread: two replicas went on with it. Needs real time, since only
/// another thread's timers make a late round due at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_round_begins_after_the_lease_even_if_the_work_blocks_its_thread() {
    let nodes = cluster(1..=2).await;
    let leadership = nodes[0].leadership();
    let rounds = Cell::new(0);
    let mut job = pin!(leadership.each(async |mut term| {
        while term.tick(ms(1)).await {
            rounds.set(rounds.get() + 1);
            // Nobody extends the lease meanwhile. It is shorter than 100 ms, unless stalls of the host have lengthened it.
            thread::sleep(ms(300));
            support::until(|| !leadership.is_leader());
            assert!(rounds.get() < 2, "the work goes on after its leadership");
        }
    }));
    let _ = tokio::time::timeout(ms(1_000), &mut job).await;
    // There is no round if the machine was so busy that the lease had already ended.
    assert!(rounds.get() <= 1, "{} rounds", rounds.get());
}

// --- blocking work ---

/// Limit for every wait. Nothing takes that long, however busy the machine is.
const PATIENCE: Duration = Duration::from_secs(120);

/// A single voter whose lease outlasts any stall of the host.
fn patient(drain_timeout: Duration) -> TinyRaft<u64> {
    let config = Config::with_id(1, [1]).expect("good settings");
    let config = config.election_timeout(PATIENCE).lease_duration(PATIENCE);
    TinyRaft::new(config.bootstrap().drain_timeout(drain_timeout)).expect("good settings")
}

/// Blocks its thread until the work should finish.
fn block(term: &Term<u64>) {
    while !term.is_ending() {
        thread::sleep(ms(1));
    }
}

/// A thread cannot be stopped. Two runs at once could write side by side.
#[tokio::test]
async fn the_next_run_waits_for_the_blocking_work_of_the_last_one() {
    let mut node = alone();
    let leadership = node.leadership();
    let running = Arc::new(AtomicUsize::new(0));
    let runs = Cell::new(0);
    let job = leadership.each(async |term| {
        runs.set(runs.get() + 1);
        let running = Arc::clone(&running);
        let work = term.spawn_blocking(move |term| {
            assert_eq!(running.fetch_add(1, Ordering::Relaxed), 0, "two at once");
            block(&term);
            thread::sleep(ms(300)); // the last step, while the node is elected again
            running.fetch_sub(1, Ordering::Relaxed);
        });
        work.await;
    });
    let lose_it_again_and_again = async {
        while runs.get() < 4 {
            drive(&mut node, ms(10)).await;
            if running.load(Ordering::Relaxed) > 0 {
                node.resign();
            }
        }
    };
    tokio::select! {
        () = job => unreachable!("the node exists"),
        all = tokio::time::timeout(PATIENCE, lose_it_again_and_again) => all.expect("in time"),
    }
}

#[tokio::test]
async fn a_planned_handover_waits_for_blocking_work() {
    let mut node = patient(PATIENCE);
    let leadership = node.leadership();
    let (has_begun, has_finished) = (AtomicBool::new(false), Arc::new(AtomicBool::new(false)));
    let job = leadership.each(async |term| {
        has_begun.store(true, Ordering::Relaxed);
        let (view, has_finished) = (leadership.clone(), Arc::clone(&has_finished));
        let work = term.spawn_blocking(move |term| {
            block(&term);
            thread::sleep(ms(100)); // the last step
            assert!(view.is_leader(), "it leads until the work is done");
            has_finished.store(true, Ordering::Relaxed);
        });
        work.await;
    });
    let replica = async {
        while !has_begun.load(Ordering::Relaxed) {
            drive(&mut node, ms(10)).await;
        }
        node.stop();
        node.for_each(|_| ready(())).await;
        assert!(has_finished.load(Ordering::Relaxed));
    };
    let all = async { tokio::join!(job, replica) };
    tokio::time::timeout(PATIENCE, all).await.expect("in time");
}

/// Runs this work while a node leads, and returns when it has returned.
async fn once(work: impl AsyncFn(Term<u64>)) {
    let mut node = patient(Duration::ZERO);
    let is_done = Cell::new(false);
    let job = node.leadership();
    let job = job.each(async |term| {
        work(term).await;
        is_done.set(true);
    });
    let replica = async {
        while !is_done.get() {
            drive(&mut node, ms(10)).await;
        }
    };
    tokio::select! {
        () = job => unreachable!("the node exists"),
        done = tokio::time::timeout(PATIENCE, replica) => done.expect("in time"),
    }
}

#[tokio::test]
async fn blocking_work_is_told_to_finish_when_its_caller_gives_up() {
    once(async |term| {
        let (told, mut was_told) = mpsc::channel(1);
        let work = term.spawn_blocking(move |term| {
            block(&term);
            told.blocking_send(()).expect("it is awaited");
        });
        assert!(tokio::time::timeout(ms(5), work).await.is_err());
        assert_eq!(was_told.recv().await, Some(()));
        assert!(!term.is_ending(), "the leadership goes on");
    })
    .await;
}

#[tokio::test]
async fn blocking_work_can_use_the_runtime_and_passes_its_panic_on() {
    once(async |term| {
        let work = term.spawn_blocking(|_| Handle::current().block_on(async { 7 }));
        assert_eq!(work.await, 7);
        let panics = term.spawn_blocking(|_| panic!("on purpose"));
        let ended: Result<(), _> = AssertUnwindSafe(panics).catch_unwind().await;
        assert!(ended.is_err());
    })
    .await;
}

// --- jobs that end or fail ---

/// All jobs of a node share its token.
#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn other_jobs_finish_before_failed_work_is_tried_again() {
    let mut nodes = draining(ms(400)).await;
    let leadership = nodes[0].leadership();
    // The third failure comes a minute after the second, so it does not move the work.
    let mut times = [0, 0, 60_000].map(ms).into_iter();
    let fails = leadership.try_each(async |mut term| {
        assert!(term.tick(ms(0)).await && term.tick(ms(0)).await, "a round");
        tokio::time::sleep(times.next().expect("three runs")).await;
        Err("no connection".into())
    });
    let finished = RefCell::new(Vec::new());
    let works = leadership.each(async |mut term| {
        term.ending().await;
        tokio::time::sleep(ms(100)).await; // the last round
        finished.borrow_mut().push(term.token());
    });
    let mut jobs = pin!(futures::future::join(fails, works));
    let mut run = async |nodes: &mut [_], time| {
        let nodes = pin!(drive_all(nodes, time));
        assert!(matches!(select(&mut jobs, nodes).await, Either::Right(_)));
    };
    run(&mut nodes, ms(5_000)).await;
    assert!(nodes[0].is_leader());
    {
        let finished = finished.borrow();
        assert_eq!(finished.len(), 2, "after 1 s and 3 s");
        assert!(finished.is_sorted_by(|a, b| a < b), "{finished:?}");
    }
    // An operator's command counts even now.
    while !nodes[0].state().is_draining() {
        run(&mut nodes, ms(10)).await;
    }
    nodes[0].transfer(2).expect("it leads");
    run(&mut nodes, ms(200)).await;
    assert!(nodes[1].is_leader());
    assert_eq!(finished.borrow().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_ends_early_is_reported_once() {
    let (log, _guard) = traces::listen(Level::WARN);
    let mut node = alone();
    let kept = Cell::new(None);
    let leadership = node.leadership();
    let ends = leadership.each(async |_| {});
    let moves_its_term = leadership.each(async |term| kept.set(Some(term)));
    let run = async { tokio::join!(ends, moves_its_term, drive(&mut node, ms(20_000))) };
    let _ = tokio::time::timeout(ms(10_000), run).await;
    assert_eq!(log.count("the job has returned"), 1);
}
