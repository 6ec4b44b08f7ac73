//! A gate takes items only during its term, and a planned handover waits for the pipeline behind it.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::channel::mpsc;
use futures::executor;
use futures::prelude::*;
use futures::stream::{FusedStream, LocalBoxStream};
use futures_test::task::new_count_waker;
use streamraft::{Gate, Id, Leadership, ManualLeadership, Term, Terms, Token, TryGate};
use support::traces::listen;
use tokio::time::{Instant, sleep, timeout};
use tracing::Level;

use crate::cluster::ms;
use crate::leadership::view::drive_all;
use crate::leadership::work::draining;

const SECOND: Duration = Duration::from_secs(1);

/// The current term, which only the result holds.
pub(crate) fn term_of<I: Id>(leadership: &Leadership<I>) -> Term<I> {
    let term = leadership.terms().next().now_or_never().flatten();
    term.expect("the node leads")
}

pub(crate) fn granted() -> (ManualLeadership, Term) {
    let manual = ManualLeadership::new();
    manual.grant();
    let term = term_of(&manual.leadership());
    (manual, term)
}

/// Runs the whole script beside work that must outlast it.
pub(crate) async fn during(work: impl Future, script: impl Future) {
    let (work, script) = (pin!(work), pin!(script));
    let has_ended = matches!(future::select(work, script).await, future::Either::Left(_));
    assert!(!has_ended, "the work has ended before the script");
}

/// A remote queue, and the record of its consumers.
#[derive(Default)]
struct Queue {
    /// Each open subscription has a clone.
    subscriptions: Rc<()>,
    delivered: Cell<u32>,
    /// The items that were finished under the lease in which they were requested.
    finished: RefCell<Vec<u32>>,
}

type Delivery = (Option<Token>, u32);

impl Queue {
    fn subscribe<'a>(&'a self, view: &'a Leadership<u64>) -> LocalBoxStream<'a, Delivery> {
        let receive = move |subscription| async move {
            let token = view.token();
            sleep(ms(7)).await;
            let number = self.delivered.replace(self.delivered.get() + 1);
            Some(((token, number), subscription))
        };
        stream::unfold(Rc::clone(&self.subscriptions), receive).boxed_local()
    }

    async fn work(&self, view: &Leadership<u64>, batch: impl IntoIterator<Item = Delivery>) {
        sleep(ms(45)).await;
        for (token, number) in batch {
            assert!(token.is_some() && token == view.token(), "item {number}");
            self.finished.borrow_mut().push(number);
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Pipeline {
    OneByOne,
    Concurrent,
    Batches,
    BufferingSink,
}

impl Pipeline {
    /// Drops every `Term` at once, so only the end of this future lets the handover go ahead.
    async fn run(self, term: Term<u64>, queue: &Queue, view: &Leadership<u64>) {
        let items = term.gate(queue.subscribe(view)).map(|(_, item)| item);
        drop(term);
        let work = |item| queue.work(view, [item]);
        match self {
            Self::OneByOne => items.for_each(work).await,
            Self::Concurrent => items.for_each_concurrent(8, work).await,
            Self::Batches => items.chunks(9).for_each(|it| queue.work(view, it)).await,
            Self::BufferingSink => {
                let sink = sink::unfold((), |(), item| work(item).map(Ok::<_, ()>));
                items.map(Ok).forward(sink.buffer(4)).await.unwrap();
            }
        }
    }
}

/// Moves the leadership around three nodes that all run this consumer, and checks that each item is finished once.
async fn check_handovers(consume: impl AsyncFn(&Queue, Leadership<u64>), name: &str) {
    let mut nodes = draining(20 * SECOND).await;
    let (queue, (log, _listening)) = (Queue::default(), listen(Level::WARN));
    let consumers = future::join_all(nodes.iter().map(|it| consume(&queue, it.leadership())));
    let script = async {
        for _ in 0..4 {
            let before = queue.finished.borrow().len();
            drive_all(&mut nodes, ms(703)).await;
            assert!(queue.finished.borrow().len() > before + 3, "{name}");
            assert_eq!(Rc::strong_count(&queue.subscriptions), 2, "{name}");
            let leader = nodes.iter_mut().find(|it| it.is_leader()).unwrap();
            leader.resign();
        }
        drive_all(&mut nodes, ms(703)).await;
    };
    during(consumers, script).await;
    let mut finished = queue.finished.take();
    finished.sort_unstable();
    let is_complete = finished.iter().copied().eq(0..finished.len() as u32);
    assert!(is_complete, "{name}: {finished:?}");
    assert_eq!(log.lines(), [""; 0], "{name}");
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_handover_waits_for_a_pipeline_inside_the_term() {
    use Pipeline::{Batches, BufferingSink, Concurrent, OneByOne};

    for pipeline in [OneByOne, Concurrent, Batches, BufferingSink] {
        let in_each = async |queue: &Queue, view: Leadership<u64>| {
            let job = view.each(async |term| pipeline.run(term, queue, &view).await);
            job.await;
        };
        check_handovers(in_each, &format!("{pipeline:?} in each")).await;
        let in_terms = async |queue: &Queue, view: Leadership<u64>| {
            let run = |term| pipeline.run(term, queue, &view);
            view.terms().for_each(run).await;
        };
        check_handovers(in_terms, &format!("{pipeline:?} in terms")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_handover_waits_for_work_behind_flat_map() {
    let one_by_one = async |queue: &Queue, view: Leadership<u64>| {
        let items = view.terms().flat_map(|it| it.gate(queue.subscribe(&view)));
        let work = |(_, item)| queue.work(&view, [item]);
        items.for_each(work).await;
    };
    check_handovers(one_by_one, "work that drops its term").await;
    let concurrent = async |queue: &Queue, view: Leadership<u64>| {
        let items = view.terms().flat_map(|it| it.gate(queue.subscribe(&view)));
        let work = async |(_term, item): (Term<u64>, _)| queue.work(&view, [item]).await;
        items.for_each_concurrent(8, work).await;
    };
    check_handovers(concurrent, "concurrent work that keeps its term").await;
}

#[tokio::test(start_paused = true)]
async fn a_gate_never_polls_its_input_after_its_term_and_never_reopens() {
    for is_planned in [false, true] {
        let (manual, term) = granted();
        let mut input = stream::iter(0..);
        let mut gate = term.gate(&mut input);
        let (first, item) = gate.next().await.unwrap();
        assert_eq!((first.token(), item), (term.token(), 0));
        if is_planned {
            assert!(manual.hand_over(SECOND).now_or_never().is_none());
        } else {
            manual.revoke();
        }
        assert!(first.is_ending() && !gate.is_terminated());
        assert!(gate.next().await.is_none() && gate.is_terminated());
        manual.grant();
        assert!(gate.next().await.is_none());
        assert!(term.gate(stream::repeat(0)).next().await.is_none());
        drop(gate);
        assert_eq!(input.next().await, Some(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_gate_that_has_ended_holds_neither_its_input_nor_the_handover() {
    let (manual, term) = granted();
    let (sender, receiver) = mpsc::channel::<()>(1);
    let (mut open, mut exhausted) = (term.gate(receiver), term.gate(stream::iter([1])));
    drop(term);
    assert_eq!(exhausted.size_hint(), (0, Some(1)));
    assert_eq!(exhausted.by_ref().count().await, 1);
    let mut handover = pin!(manual.hand_over(20 * SECOND));
    let unpolled = timeout(5 * SECOND, &mut handover).await;
    assert!(unpolled.is_err(), "an open gate counts as a term");
    assert!(open.next().await.is_none() && sender.is_closed());
    assert_eq!(timeout(SECOND, handover).await, Ok(true));
    assert_eq!(open.size_hint(), (0, Some(0)));
}

#[tokio::test(start_paused = true)]
async fn an_item_a_handover_a_loss_and_a_drop_each_wake_the_task_that_polled_last() {
    for cause in ["item", "handover", "loss", "drop"] {
        let (manual, term) = granted();
        let (mut sender, receiver) = mpsc::channel(1);
        let mut gate = term.gate(receiver);
        let [old, new] = [(); 2].map(|()| {
            let (waker, wakes) = new_count_waker();
            let polled = gate.poll_next_unpin(&mut Context::from_waker(&waker));
            assert!(polled.is_pending());
            wakes
        });
        match cause {
            "item" => sender.try_send(7).unwrap(),
            "handover" => assert!(manual.hand_over(SECOND).now_or_never().is_none()),
            "loss" => manual.revoke(),
            _ => drop(manual),
        }
        assert!(old.get() == 0 && new.get() > 0, "{cause}");
        let item = gate.next().now_or_never().expect(cause);
        assert_eq!(item.map(|it| it.1), (cause == "item").then_some(7));
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_gate_ends_when_the_lease_of_a_stalled_node_expires() {
    let nodes = draining(20 * SECOND).await;
    let view = nodes[0].leadership();
    let end = view.lease().unwrap();
    let gate = term_of(&view).gate(stream::pending::<()>());
    assert_eq!(timeout(SECOND, gate.count()).await, Ok(0));
    assert!(Instant::now().into_std() <= end + ms(1));
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_of_next_lose_no_item() {
    let (_manual, term) = granted();
    let slow = stream::iter(0..20).then(|item| sleep(ms(5)).map(move |()| item));
    let (mut gate, mut items) = (pin!(term.gate(slow)), Vec::new());
    while !gate.is_terminated() {
        let next = timeout(ms(2), gate.next()).await;
        items.extend(next.ok().flatten().map(|(_, item)| item));
    }
    assert_eq!(items, Vec::from_iter(0..20));
}

#[tokio::test(start_paused = true)]
async fn a_gate_allocates_nothing_per_item() {
    let (_manual, term) = granted();
    let mut is_ready = false;
    let mut gate = term.gate(stream::poll_fn(|_| {
        is_ready = !is_ready;
        if is_ready {
            Poll::Ready(Some(()))
        } else {
            Poll::Pending
        }
    }));
    let mut take = |polls| {
        (0..polls)
            .filter_map(|_| gate.next().now_or_never())
            .count()
    };
    // The first wait creates the timer.
    take(2);
    let allocations = allocation_counter::measure(|| assert_eq!(take(200), 100));
    assert_eq!(allocations.count_total, 0);
}

#[tokio::test(start_paused = true)]
async fn a_round_timeout_on_an_item_limits_that_item_and_not_the_wait_for_the_next() {
    let (manual, (log, _listening)) = (ManualLeadership::new(), listen(Level::WARN));
    let (mut sender, mut receiver) = mpsc::channel(1);
    let job = manual.leadership().each(async |term| {
        let work = async |(mut term, time): (Term, Duration)| {
            term.set_round_timeout(5 * SECOND);
            sleep(time).await;
        };
        term.gate(&mut receiver).for_each(work).await;
    });
    let script = async {
        manual.grant();
        for (time, failures) in [(4 * SECOND, 0), (6 * SECOND, 1)] {
            sender.send(time).await.unwrap();
            sleep(60 * SECOND).await;
            assert_eq!(log.count("longer than its timeout"), failures);
        }
    };
    during(job, script).await;
}

#[tokio::test]
async fn a_gate_in_blocking_work_ends_when_its_caller_gives_up() {
    let (_manual, term) = granted();
    let (sender, mut ended) = mpsc::channel(1);
    drop(term.spawn_blocking(move |term| {
        let items = executor::block_on_stream(term.gate(stream::repeat(())));
        sender.clone().try_send(items.count()).unwrap();
    }));
    let ended = timeout(support::PATIENCE, ended.next()).await;
    assert!(ended.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_try_gate_passes_errors_in_order_and_ends_only_with_its_term() {
    let (manual, term) = granted();
    let mut input = stream::iter([Ok(1), Err("reset"), Err("refused"), Ok(2), Err("late")]);
    let (token, mut gate) = (term.token(), term.try_gate(&mut input));
    drop(term);
    assert_eq!(gate.size_hint(), (0, Some(5)));
    let items = gate.by_ref().map_ok(|(term, item)| (term.token(), item));
    let expected = [Ok((token, 1)), Err("reset"), Err("refused"), Ok((token, 2))];
    assert_eq!(items.take(4).collect::<Vec<_>>().await, expected);

    let mut handover = pin!(manual.hand_over(20 * SECOND));
    assert!(timeout(SECOND, &mut handover).await.is_err() && !gate.is_terminated());
    assert!(gate.next().await.is_none() && gate.is_terminated());
    assert_eq!(timeout(SECOND, handover).await, Ok(true));
    drop(gate);
    assert_eq!(input.next().await, Some(Err("late")));
}

#[tokio::test(start_paused = true)]
async fn a_try_gate_is_forwarded_and_flushed_during_a_handover() {
    let (manual, term) = granted();
    let (source, mut shipped) = (stream::iter(0..3).map(Ok::<_, ()>), Vec::new());
    let ship = sink::unfold(
        &mut shipped,
        async |shipped: &mut Vec<_>, (_term, item): (Term, _)| {
            sleep(SECOND).await;
            shipped.push(item);
            Ok(shipped)
        },
    );
    let gate = term.try_gate(source.chain(stream::pending()));
    drop(term);
    let began = Instant::now();
    let handover = (manual.hand_over(20 * SECOND)).map(|ok| (ok, began.elapsed().as_secs()));
    let ended = future::join(gate.forward(ship.buffer(4)), handover);
    assert_eq!(ended.await, (Ok(()), (true, 3)), "it waits for the flush");
    assert_eq!(shipped, [0, 1, 2]);
}

#[test]
fn gates_and_terms_can_be_shared_and_polled_without_a_pin() {
    fn goes_anywhere<T: Send + Sync + Unpin + std::fmt::Debug + 'static>() {}
    goes_anywhere::<Gate<stream::Pending<()>>>();
    goes_anywhere::<TryGate<stream::Pending<Result<(), ()>>>>();
    goes_anywhere::<Terms<u64>>();
}
