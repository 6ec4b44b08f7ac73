//! An input that is always ready passes a gate in batches, and does not cost a node in the same task its lease.

use std::future::ready;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::prelude::*;
use streamraft::transport::{Adapter, MemoryNetwork};
use streamraft::{Config, Term, TinyRaft};
use tokio::task::coop::{consume_budget, has_budget_remaining, poll_proceed};
use tokio::task::{block_in_place, yield_now};
use tokio::time::{Instant, advance, sleep};

use crate::cluster::ms;
use crate::leadership::gate::{granted, term_of};

/// Passes time without yielding, as blocking work does. Timers fire only once the runtime has had its turn.
fn block_for(time: Duration) {
    let _ = advance(time).now_or_never();
}

/// Runs the leader of three nodes and this consumer in one spawned task, with the consumer first. The consumer works until the
/// given time, which is several leases away. Returns whether the leader has kept its token.
async fn keeps_lease(
    consume: impl FnOnce(Term<u64>, Instant) -> BoxFuture<'static, ()> + Send + 'static,
) -> bool {
    let network = MemoryNetwork::new();
    let start = |id| {
        let config = Config::with_id(id, 1..=3).unwrap().leader_priority(9 - id);
        let node = TinyRaft::new(config.seed(id).bootstrap()).unwrap();
        let (view, node) = (node.leadership(), node.stop_on(future::pending::<()>()));
        let (to_peers, from_peers) = Adapter::new(&node, network.connect(id)).split();
        let (to_node, from_node) = node.split();
        let running = future::try_join(from_node.forward(to_peers), from_peers.forward(to_node));
        (view, running)
    };
    let followers = [2, 3].map(|id| tokio::spawn(start(id).1));
    let (view, leader) = start(1);
    let consumer = async move {
        sleep(ms(5_000)).await;
        let term = term_of(&view);
        let token = term.token();
        consume(term, Instant::now() + ms(2_000)).await;
        view.token() == Some(token)
    };
    let task = async {
        match future::select(pin!(consumer), pin!(leader)).await {
            future::Either::Left((has_kept, _)) => has_kept,
            future::Either::Right(_) => unreachable!("nobody stops the node"),
        }
    };
    let has_kept = tokio::spawn(task).await;
    for follower in followers {
        follower.abort();
    }
    has_kept.unwrap()
}

/// Like a channel that runs empty, but that another thread refills while the consumer blocks.
fn refilled() -> impl Stream<Item = ()> {
    let mut polls = 0;
    stream::poll_fn(move |cx| {
        polls += 1;
        if polls % 10 == 0 {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(Some(()))
    })
}

/// Blocks for this long per item, until `end`.
fn work<S>(items: S, time: Duration, end: Instant) -> BoxFuture<'static, ()>
where
    S: Stream<Item: Send> + Send + 'static,
{
    let items = items.take_while(move |_| ready(Instant::now() < end));
    items.map(move |_| block_for(time)).collect().boxed()
}

#[tokio::test(start_paused = true)]
async fn slow_items_do_not_cost_the_lease() {
    for time in [ms(1) / 10, ms(5), ms(40)] {
        let gated = move |term: Term<u64>, end| work(term.gate(stream::repeat(())), time, end);
        assert!(keeps_lease(gated).await, "{time:?}");
    }
    let ungated = |_, end| work(stream::repeat(()), ms(5), end);
    assert!(!keeps_lease(ungated).await, "the control");
}

#[tokio::test(start_paused = true)]
async fn a_combinator_that_polls_again_after_pending_does_not_cost_the_lease() {
    let slow_input = |term: Term<u64>, end| {
        let input = stream::repeat_with(|| block_for(ms(40)));
        work(term.gate(input).ready_chunks(100), ms(0), end)
    };
    assert!(keeps_lease(slow_input).await);

    let refilled_input =
        |term: Term<u64>, end| work(term.gate(refilled()).ready_chunks(100), ms(5), end);
    assert!(keeps_lease(refilled_input).await);
}

#[tokio::test(start_paused = true)]
async fn an_input_that_uses_up_the_budget_of_its_task_does_not_cost_the_lease() {
    // At the first cost, each burst ends just as the budget does. At the second, the budget ends first, and the input returns `Pending`.
    for cost in [16, 32] {
        let consume = move |term: Term<u64>, end| {
            let input = stream::poll_fn(move |cx| {
                for _ in 0..cost {
                    ready!(poll_proceed(cx)).made_progress();
                }
                Poll::Ready(Some(()))
            });
            work(term.gate(input), ms(1) / 8, end)
        };
        assert!(keeps_lease(consume).await, "{cost}");
    }
}

/// A node in memory works without budget, but real sockets then return `Pending`.
#[tokio::test(start_paused = true)]
async fn a_future_that_is_polled_after_the_consumer_gets_turns_with_budget() {
    let (_manual, term) = granted();
    let input = stream::repeat_with(|| {
        while consume_budget().now_or_never().is_some() {}
        block_for(ms(2));
    });
    let mut turns = 0;
    let node = future::poll_fn(|_| {
        turns += u32::from(has_budget_remaining());
        Poll::<()>::Pending
    });
    future::select(term.gate(input).take(20).count(), node).await;
    assert!(turns >= 19, "{turns}");
}

#[tokio::test(start_paused = true)]
async fn cheap_items_pass_in_whole_batches_but_not_forever() {
    let (_manual, term) = granted();
    let batches = term.gate(stream::iter(0..300)).ready_chunks(100);
    let sizes: Vec<_> = batches.map(|it| it.len()).collect().await;
    assert_eq!(sizes, [100; 3]);

    let mut gate = term.gate(stream::repeat(()));
    let at_once = (0..100_000).filter_map(|_| gate.next().now_or_never());
    assert!((100..10_000).contains(&at_once.count()));
    assert!(gate.next().await.is_some());
}

/// In both places, tokio wakes a yielding task before that task has returned `Pending`.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn blocking_batches_leave_turns_in_block_on_and_with_block_in_place() {
    let longest_wait = async || {
        let (_manual, term) = granted();
        let (batches, mut longest) = (AtomicUsize::new(0), 0);
        let gated = term.gate(refilled()).ready_chunks(100).take(20);
        let consumer = gated.for_each(|_| {
            block_in_place(|| std::thread::sleep(ms(2)));
            longest = longest.max(batches.fetch_add(1, Ordering::Relaxed) + 1);
            ready(())
        });
        let node = future::poll_fn(|_| {
            batches.store(0, Ordering::Relaxed);
            Poll::<()>::Pending
        });
        future::select(consumer, node).await;
        longest
    };
    assert!(longest_wait().await <= 2);
    assert!(
        tokio::spawn(async move { longest_wait().await })
            .await
            .unwrap()
            <= 2
    );
}

#[test]
fn a_pause_ends_in_another_call_of_block_on_and_outside_tokio() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    let (_manual, term) = runtime.block_on(async { granted() });
    let mut gate = term.gate(stream::repeat(()));
    runtime.block_on(async { while gate.next().now_or_never().is_some() {} });
    let resumed = runtime.block_on(async {
        yield_now().await;
        tokio::time::timeout(ms(1_000), gate.next()).await
    });
    assert!(resumed.unwrap().is_some());
    assert_eq!(futures::executor::block_on(gate.take(5_000).count()), 5_000);
}
