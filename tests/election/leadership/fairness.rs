//! A gate and `while_leader` leave turns to a node, behind any combinator and wherever they are polled.
//!
//! The runtime with several threads has no paused clock. So these tests count items instead of
//! measuring time, and a slow machine only makes the bursts shorter.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use futures::executor;
use futures::future::BoxFuture;
use futures::prelude::*;
use futures::stream::BoxStream;
use streamraft::ManualLeadership;
use tokio::runtime::{Builder, Runtime};
use tokio::task::coop::{consume_budget, has_budget_remaining, unconstrained};
use tokio::task::{LocalSet, yield_now};

use crate::cluster::ms;
use crate::leadership::gate::{granted, term_of};

const WIDTH: usize = 8;
const ITEMS: usize = 10 * WIDTH;

/// The most items that may pass between two turns of the node.
const LIMIT: usize = 4 * WIDTH;

#[derive(Clone, Copy, Debug)]
enum Source {
    Gate,
    WhileLeader,
}

impl Source {
    const ALL: [Self; 2] = [Self::Gate, Self::WhileLeader];

    fn backlog(self, manual: &ManualLeadership, items: usize) -> BoxStream<'static, ()> {
        let (view, input) = (manual.leadership(), stream::repeat(()).take(items));
        match self {
            Self::Gate => term_of(&view).gate(input).map(drop).boxed(),
            Self::WhileLeader => view.while_leader(input).boxed(),
        }
    }
}

/// Counts the items since the node's last turn.
#[derive(Default)]
struct Meter {
    total: AtomicUsize,
    since_turn: AtomicUsize,
    longest: AtomicUsize,
}

impl Meter {
    fn work(&self, time: Duration) {
        thread::sleep(time);
        self.total.fetch_add(1, Relaxed);
        let items = self.since_turn.fetch_add(1, Relaxed) + 1;
        self.longest.fetch_max(items, Relaxed);
    }

    /// Stands for a node, whose sockets are blocked in a turn without budget.
    async fn node(&self) {
        future::poll_fn::<(), _>(|_| {
            if has_budget_remaining() {
                self.since_turn.store(0, Relaxed);
            }
            Poll::Pending
        })
        .await;
    }

    #[track_caller]
    fn check(&self, case: impl std::fmt::Debug) {
        assert_eq!(self.total.load(Relaxed), ITEMS, "{case:?}");
        let longest = self.longest.load(Relaxed);
        assert!(longest <= LIMIT, "{case:?}: {longest} items in a row");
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

    async fn consume(self, mut items: BoxStream<'static, ()>, time: Duration, meter: Arc<Meter>) {
        let work = |()| async { meter.work(time) };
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

/// Runs each source with each combinator, and a node that is polled after them in the same task.
fn check_all(run: impl Fn(BoxFuture<'static, ()>)) {
    for source in Source::ALL {
        for combinator in Combinator::ALL {
            let (meter, (manual, _term)) = (Arc::<Meter>::default(), granted());
            let (items, shared) = (source.backlog(&manual, ITEMS), Arc::clone(&meter));
            run(Box::pin(async move {
                let consumer = combinator.consume(items, ms(1), Arc::clone(&shared));
                future::select(consumer.boxed(), pin!(shared.node())).await;
            }));
            meter.check((source, combinator));
        }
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
    for source in Source::ALL {
        for combinator in [Combinator::ForEach, Combinator::Buffered] {
            let (meter, (manual, _term)) = (Arc::<Meter>::default(), granted());
            let (items, local) = (source.backlog(&manual, ITEMS), LocalSet::new());
            let consumer = local.spawn_local(combinator.consume(items, ms(5), Arc::clone(&meter)));
            local.block_on(
                &multi_thread(),
                future::select(consumer, pin!(meter.node())),
            );
            meter.check((source, combinator));
        }
    }
}

#[test]
fn items_keep_coming_where_no_turn_can_be_seen() {
    const MANY: usize = 20_000;
    let runtime = multi_thread();
    let _entered = runtime.enter();
    for source in Source::ALL {
        let (manual, _term) = granted();
        let count = || {
            source
                .backlog(&manual, MANY)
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

        let greedy = async {
            loop {
                consume_budget().await;
            }
        };
        let items = source.backlog(&manual, 2_500).count();
        let items = runtime.block_on(async {
            tokio::select! {
                biased;
                () = greedy => 0,
                items = items => items,
            }
        });
        assert_eq!(items, 2_500, "behind a future that leaves no budget");
    }
}

/// Programs that poll `while_leader` by hand rely on this, although a gate does not promise it.
#[tokio::test(start_paused = true)]
async fn while_leader_does_not_pause_in_a_task_that_yields_by_itself() {
    let (manual, _term) = granted();
    let mut items = Source::WhileLeader.backlog(&manual, usize::MAX);
    for round in 0..100 {
        tokio::time::sleep(ms(10)).await;
        for _ in 0..round % 8 {
            consume_budget().await;
        }
        assert_eq!(items.next().now_or_never(), Some(Some(())), "{round}");
    }
    yield_now().await;
    assert_eq!(executor::block_on(items.take(5_000).count()), 5_000);
}
