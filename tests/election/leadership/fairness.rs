//! A gate leaves turns to a node, behind any combinator and wherever it is polled.
//!
//! The runtime with several threads has no paused clock. So these tests count items instead of
//! measuring time, and a slow machine only makes the bursts shorter.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::Poll;
use std::thread;

use futures::executor;
use futures::future::BoxFuture;
use futures::prelude::*;
use futures::stream::BoxStream;
use streamraft::Term;
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;
use tokio::task::coop::{consume_budget, has_budget_remaining, unconstrained};

use crate::cluster::ms;
use crate::leadership::gate::granted;

const WIDTH: usize = 8;
const ITEMS: usize = 10 * WIDTH;

/// The most items that may pass between two turns of the node.
const LIMIT: usize = 2 * WIDTH;

fn backlog(term: &Term, items: usize) -> BoxStream<'static, ()> {
    term.gate(stream::repeat(()).take(items)).map(drop).boxed()
}

/// Counts the items since the node's last turn.
#[derive(Default)]
struct Meter {
    total: AtomicUsize,
    since_turn: AtomicUsize,
    longest: AtomicUsize,
    turns: AtomicUsize,
}

impl Meter {
    fn work(&self) {
        thread::sleep(ms(1));
        self.total.fetch_add(1, Relaxed);
        let items = self.since_turn.fetch_add(1, Relaxed) + 1;
        self.longest.fetch_max(items, Relaxed);
    }

    /// Stands for a node, whose sockets are blocked in a turn without budget.
    async fn node(&self) {
        future::poll_fn::<(), _>(|_| {
            self.turns.fetch_add(1, Relaxed);
            if has_budget_remaining() {
                self.since_turn.store(0, Relaxed);
            }
            Poll::Pending
        })
        .await;
    }

    #[track_caller]
    fn check(&self, case: Combinator, limit: usize) {
        assert_eq!(self.total.load(Relaxed), ITEMS, "{case:?}");
        let longest = self.longest.load(Relaxed);
        assert!(longest <= limit, "{case:?}: {longest} items in a row");
    }
}

#[derive(Clone, Copy, Debug)]
enum Combinator {
    ForEach,
    ForEachConcurrent,
    TryForEachConcurrent,
    Buffered,
    BufferUnordered,
    ReadyChunks,
    Forward,
    SelectLoop,
}

impl Combinator {
    const ALL: [Self; 8] = [
        Self::ForEach,
        Self::ForEachConcurrent,
        Self::TryForEachConcurrent,
        Self::Buffered,
        Self::BufferUnordered,
        Self::ReadyChunks,
        Self::Forward,
        Self::SelectLoop,
    ];

    async fn consume(self, mut items: BoxStream<'static, ()>, meter: Arc<Meter>) {
        let work = |()| async { meter.work() };
        let try_work = |()| work(()).map(Ok::<_, ()>);
        match self {
            Self::ForEach => items.for_each(work).await,
            Self::ForEachConcurrent => items.for_each_concurrent(WIDTH, work).await,
            Self::TryForEachConcurrent => {
                let done = items.map(Ok).try_for_each_concurrent(WIDTH, try_work);
                done.await.unwrap();
            }
            Self::Buffered => items.map(work).buffered(WIDTH).collect().await,
            Self::BufferUnordered => items.map(work).buffer_unordered(WIDTH).collect().await,
            Self::ReadyChunks => {
                let chunks = items.ready_chunks(WIDTH);
                chunks.flat_map(stream::iter).for_each(work).await;
            }
            Self::Forward => {
                let sink = sink::unfold((), |(), ()| try_work(())).buffer(WIDTH);
                items.map(Ok).forward(sink).await.unwrap();
            }
            Self::SelectLoop => {
                let mut running = stream::FuturesUnordered::new();
                loop {
                    tokio::select! {
                        biased;
                        item = items.next(), if running.len() < WIDTH => match item {
                            Some(()) => running.push(work(())),
                            None => return running.collect().await,
                        },
                        Some(()) = running.next() => {}
                    }
                }
            }
        }
    }
}

fn multi_thread() -> Runtime {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1).enable_time().build().unwrap()
}

/// Runs each combinator, and a node that is polled after it in the same task.
fn check_all(run: impl Fn(BoxFuture<'static, ()>)) {
    for combinator in Combinator::ALL {
        let (meter, (_manual, term)) = (Arc::<Meter>::default(), granted());
        let (items, shared) = (backlog(&term, ITEMS), Arc::clone(&meter));
        run(Box::pin(async move {
            let consumer = combinator.consume(items, Arc::clone(&shared));
            future::select(consumer.boxed(), pin!(shared.node())).await;
        }));
        meter.check(combinator, LIMIT);
    }
}

#[test]
fn a_node_gets_its_turns_in_main() {
    let runtime = multi_thread();
    check_all(|program| runtime.block_on(program));
}

#[test]
fn a_node_gets_its_turns_in_a_task() {
    let runtime = multi_thread();
    check_all(|program| runtime.block_on(runtime.spawn(program)).unwrap());
}

#[test]
fn a_node_gets_its_turns_on_current_thread() {
    let runtime = Builder::new_current_thread().enable_time().build().unwrap();
    check_all(|program| runtime.block_on(program));
}

#[test]
fn a_node_gets_its_turns_in_a_local_set() {
    let (runtime, local) = (multi_thread(), LocalSet::new());
    check_all(|program| {
        local
            .block_on(&runtime, local.spawn_local(program))
            .unwrap();
    });
}

/// A job that is not `Send` is spawned locally, while `main` drives the node.
#[test]
fn a_node_gets_its_turns_as_the_main_future_of_a_local_set() {
    for combinator in Combinator::ALL {
        let (meter, (_manual, term)) = (Arc::<Meter>::default(), granted());
        let (items, local) = (backlog(&term, ITEMS), LocalSet::new());
        let consumer = local.spawn_local(combinator.consume(items, Arc::clone(&meter)));
        local.block_on(
            &multi_thread(),
            future::select(consumer, pin!(meter.node())),
        );
        meter.check(combinator, 6 * WIDTH);
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn items_keep_coming_where_no_turn_can_be_seen() {
    const MANY: usize = 20_000;
    let (runtime, (_manual, term)) = (multi_thread(), granted());
    let count = || {
        backlog(&term, MANY)
            .map(future::ready)
            .buffered(WIDTH)
            .count()
    };
    assert_eq!(runtime.block_on(unconstrained(count())), MANY);
    let task = runtime.spawn(unconstrained(count()));
    assert_eq!(runtime.block_on(task).unwrap(), MANY);
    assert_eq!(executor::block_on(count()), MANY, "on its own thread");
    let nested = async { executor::block_on(count()) };
    assert_eq!(runtime.block_on(nested), MANY, "nested in main");
}

/// Each pause delays an item, and polls everything else in the task.
#[test]
fn a_pause_in_main_stays_short_after_an_idle_time_and_behind_a_busy_neighbor() {
    for is_busy in [false, true] {
        let (meter, (_manual, term)) = (Meter::default(), granted());
        let neighbor = future::poll_fn(|_| {
            while is_busy && consume_budget().now_or_never().is_some() {}
            Poll::<()>::Pending
        });
        // The timer must not depend on the budget that the neighbor leaves.
        let rest = |_| unconstrained(tokio::time::sleep(ms(20)));
        let consumer = backlog(&term, 20).chunks(2).for_each(rest);
        let both = future::select(consumer.boxed(), Box::pin(meter.node()));
        multi_thread().block_on(future::select(neighbor, both));
        let turns = meter.turns.load(Relaxed);
        assert!(turns <= 100, "{is_busy}: {turns} turns");
    }
}

/// The batches are slow, but only because they wait, so the other branch is owed no extra turns.
#[test]
fn a_gate_in_main_gets_its_share_beside_a_busy_branch() {
    let (_manual, term) = granted();
    let mut batches = backlog(&term, ITEMS).chunks(WIDTH);
    let mut requests = 0;
    multi_thread().block_on(async {
        loop {
            tokio::select! {
                biased;
                batch = batches.next() => match batch {
                    Some(_) => tokio::time::sleep(ms(10)).await,
                    None => break,
                },
                () = future::ready(()) => {
                    requests += 1;
                    tokio::task::yield_now().await;
                }
            }
        }
    });
    // A pause takes two turns, and a slow machine can add one pause per item.
    assert!(requests <= 2 * ITEMS, "{requests} requests");
}
