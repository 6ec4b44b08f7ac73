//! The durable node and its stores under failure: disks that stall, fail, fill up, lose data or are shared.

mod file;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::stream::FusedStream;
use futures::{FutureExt, Sink, SinkExt, StreamExt};
use futures_test::task::{new_count_waker, noop_context};
use streamraft::store::{Durable, MemoryStore, VoteStore};
use streamraft::{
    Command, Config, Election, Error, HardState, Inbound, Membership, MembershipVersion, Message,
    MessageKind, MsgRouter, Node, NodeState, TinyRaft,
};

// --- the tools ---

type Item = MsgRouter<u64>;

fn vote(term: u64, voted_for: Option<u64>) -> HardState<u64> {
    HardState::new(term, voted_for, Membership::initial([1, 2, 3]))
}

fn state_of(hard_state: HardState<u64>) -> NodeState<u64> {
    let config = Config::with_id(1_u64, [1, 2, 3])
        .unwrap()
        .restore(hard_state);
    let election = Election::new(config, Instant::now()).unwrap();
    election.state().clone()
}

fn state(term: u64) -> Item {
    MsgRouter::ToSelf(state_of(vote(term, Some(1))))
}

fn message(term: u64) -> Item {
    let message = Message::new(term, MembershipVersion::new(0, 1), MessageKind::TimeoutNow);
    MsgRouter::ToNode(2, message)
}

/// The state of a scripted node, for the test to read and set.
#[derive(Default)]
struct Script {
    items: VecDeque<Item>,
    closed: bool,
    ended: bool,
    taken: usize,
    polls: usize,
    inputs: usize,
}

/// A scripted node. Panics if it is polled after its end.
struct Actor {
    script: Arc<Mutex<Script>>,
    state: NodeState<u64>,
}

impl Node for Actor {
    type Id = u64;
    type Message = Message<u64>;
    type State = NodeState<u64>;
    type Command = Command<u64>;
    type Failure = Infallible;

    fn poll_output(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Item, Infallible>>> {
        let mut script = self.script.lock().unwrap();
        assert!(!script.ended, "polled after the end");
        script.polls += 1;
        match script.items.pop_front() {
            Some(item) => {
                script.taken += 1;
                Poll::Ready(Some(Ok(item)))
            }
            None if script.closed => {
                script.ended = true;
                Poll::Ready(None)
            }
            None => Poll::Pending,
        }
    }

    fn state(&self) -> Option<&NodeState<u64>> {
        Some(&self.state)
    }

    fn begin_stop(self: Pin<&mut Self>, cx: &mut Context<'_>) {
        let _ = self.poll_close(cx);
    }

    fn is_recoverable(&self, never: &Infallible) -> bool {
        match *never {}
    }
}

impl AsRef<NodeState<u64>> for Actor {
    fn as_ref(&self) -> &NodeState<u64> {
        &self.state
    }
}

impl Sink<Inbound<u64>> for Actor {
    type Error = Error;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, _: Inbound<u64>) -> Result<(), Error> {
        self.script.lock().unwrap().inputs += 1;
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.script.lock().unwrap().closed = true;
        Poll::Ready(Ok(()))
    }
}

type Handle = Arc<Mutex<Script>>;
type OnDisk = Durable<Actor, MemoryStore<u64>>;

/// A node with this initial term that returns these items, on a disk in memory.
fn durable(term: u64, items: impl IntoIterator<Item = Item>) -> (OnDisk, Handle, MemoryStore<u64>) {
    let script = Arc::new(Mutex::new(Script {
        items: items.into_iter().collect(),
        ..Script::default()
    }));
    let disk = MemoryStore::new();
    let actor = Actor {
        script: Arc::clone(&script),
        state: state_of(vote(term, None)),
    };
    (Durable::new(actor, disk.clone()), script, disk)
}

/// The result of a poll, with errors as text.
type Polled = Poll<Option<Result<Item, String>>>;

fn poll<S>(node: &mut Durable<Actor, S>) -> Polled
where
    S: VoteStore<u64, Error: ToString> + Unpin,
{
    let item = node.poll_next_unpin(&mut noop_context());
    item.map(|item| item.map(|item| item.map_err(|error| error.to_string())))
}

fn some(item: Item) -> Polled {
    Poll::Ready(Some(Ok(item)))
}

fn assert_auto_traits<T: Send + Sync + Unpin>() {}

#[test]
fn a_durable_node_is_send_sync_and_unpin() {
    assert_auto_traits::<Durable<TinyRaft, MemoryStore>>();
}

// --- the write-ahead rule ---

#[test]
fn a_changed_vote_is_saved_before_any_further_output() {
    let items = [message(0), state(1), message(1), state(2), message(2)];
    let (mut node, _, disk) = durable(0, items);
    assert_eq!(poll(&mut node), some(message(0)));
    for term in 1..=2 {
        disk.stall();
        for _ in 0..3 {
            assert_eq!(poll(&mut node), Poll::Pending);
        }
        assert_eq!(disk.saves(), term - 1, "it is stalled");
        disk.recover();
        assert_eq!(poll(&mut node), some(state(term)));
        assert_eq!(disk.saved(), Some(vote(term, Some(1))));
        assert_eq!(poll(&mut node), some(message(term)));
    }
    assert_eq!(poll(&mut node), Poll::Pending);
    assert_eq!(disk.saves(), 2);
}

#[test]
fn unchanged_state_and_messages_do_not_wait_for_the_disk() {
    let (mut node, _, disk) = durable(0, [state(1), state(1), message(1), state(1)]);
    assert_eq!(poll(&mut node), some(state(1)));
    disk.stall();
    assert_eq!(poll(&mut node), some(state(1)));
    assert_eq!(poll(&mut node), some(message(1)));
    assert_eq!(poll(&mut node), some(state(1)));
    assert_eq!(disk.saves(), 1);
}

#[test]
fn a_change_to_any_part_of_the_hard_state_is_saved() {
    let mut other = Membership::initial([1, 2, 3]);
    other.version.number = 2;
    let votes = [
        vote(1, None),
        vote(1, Some(2)),
        HardState::new(1, Some(2), other),
        vote(2, None),
    ];
    let states = votes.clone().map(|vote| MsgRouter::ToSelf(state_of(vote)));
    let (mut node, _, disk) = durable(0, states);
    for (saves, vote) in (1..).zip(votes) {
        assert!(poll(&mut node).is_ready());
        assert_eq!((disk.saves(), disk.saved()), (saves, Some(vote)));
    }
}

#[test]
fn a_restored_node_saves_its_first_state_but_a_fresh_one_does_not() {
    for (term, saves) in [(0, 0), (4, 1)] {
        let first = MsgRouter::ToSelf(state_of(vote(term, None)));
        let (mut node, _, disk) = durable(term, [first.clone(), first]);
        assert!(poll(&mut node).is_ready());
        assert!(poll(&mut node).is_ready());
        assert_eq!(disk.saves(), saves, "term {term}");
    }
}

#[test]
fn no_unsaved_state_leaves_the_node_under_random_disk_faults() {
    for seed in support::seeds::seeds(500) {
        let mut random = seed;
        let mut draw = |below: u64| {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (random >> 33) % below
        };
        let mut term = 0;
        let items: Vec<Item> = (0..40)
            .map(|_| match draw(3) {
                0 => {
                    term += draw(2);
                    state(term.max(1))
                }
                _ => message(term),
            })
            .collect();
        let (mut node, script, disk) = durable(0, items.clone());
        let (mut out, mut newest) = (Vec::new(), 0);
        for _ in 0..400 {
            match draw(8) {
                0 | 1 => disk.stall(),
                2 if draw(10) == 0 => disk.fail(),
                2..5 => disk.recover(),
                _ => {}
            }
            match poll(&mut node) {
                Poll::Ready(Some(Ok(item))) => {
                    if let MsgRouter::ToSelf(state) = &item {
                        newest = state.term();
                    }
                    let saved = disk.saved().map_or(0, |saved| saved.term());
                    assert_eq!(saved, newest, "seed {seed}: {item:?} left too early");
                    out.push(item);
                }
                Poll::Ready(Some(Err(_))) => {
                    let polls = script.lock().unwrap().polls;
                    disk.recover();
                    assert_eq!(poll(&mut node), Poll::Ready(None));
                    assert_eq!(poll(&mut node), Poll::Ready(None));
                    assert_eq!(script.lock().unwrap().polls, polls);
                    assert!(out.len() < items.len());
                    break;
                }
                Poll::Ready(None) => unreachable!("nobody closed it"),
                Poll::Pending => {}
            }
        }
        assert_eq!(out, items[..out.len()], "seed {seed}: order");
    }
}

// --- a disk that stalls ---

#[test]
fn a_node_that_waits_for_its_disk_still_accepts_input() {
    let (mut node, script, disk) = durable(0, [state(1), message(1)]);
    disk.stall();
    assert_eq!(poll(&mut node), Poll::Pending);
    let polls = script.lock().unwrap().polls;
    for inputs in 1..=10 {
        let input = Inbound::FromSelf(Command::MarkAlive);
        assert_eq!(node.send(input).now_or_never(), Some(Ok(())));
        assert_eq!(poll(&mut node), Poll::Pending);
        assert_eq!(script.lock().unwrap().inputs, inputs);
    }
    assert_eq!(script.lock().unwrap().polls, polls);
    assert_eq!(node.state().term(), 0, "what is unsaved is not shown");
    disk.recover();
    assert_eq!(poll(&mut node), some(state(1)));
    assert_eq!(node.state().term(), 1);
}

#[test]
fn the_disk_wakes_the_task_that_polled_last() {
    type Change = fn(&MemoryStore<u64>);
    for change in [MemoryStore::recover as Change, MemoryStore::fail] {
        let (mut node, _, disk) = durable(0, [state(1)]);
        disk.stall();
        let (first, second) = (new_count_waker(), new_count_waker());
        for (waker, _) in [&first, &second] {
            let mut cx = Context::from_waker(waker);
            assert!(node.poll_next_unpin(&mut cx).is_pending());
        }
        change(&disk);
        assert_eq!((first.1.get(), second.1.get()), (0, 1));
        assert!(poll(&mut node).is_ready());
    }
}

#[test]
fn an_input_wakes_the_task_even_while_the_disk_is_stalled() {
    let config = Config::with_id(1_u64, [1]).unwrap();
    let disk = MemoryStore::new();
    disk.stall();
    tokio_test::block_on(async {
        let mut node = TinyRaft::new(config).unwrap().durable(disk);
        let (waker, wakes) = new_count_waker();
        let polled = node.poll_next_unpin(&mut Context::from_waker(&waker));
        assert!(polled.is_pending(), "a cluster of one votes at once");
        node.feed(Command::MarkAlive.into()).await.unwrap();
        assert_eq!(wakes.get(), 1);
    });
}

#[test]
fn a_durable_node_can_be_taken_apart_during_a_save() {
    let (mut node, _, disk) = durable(0, [state(1), state(2)]);
    assert!(poll(&mut node).is_ready());
    disk.stall();
    assert_eq!(poll(&mut node), Poll::Pending);
    let (actor, store) = node.into_inner();
    disk.recover();
    assert_eq!(disk.saved(), Some(vote(1, Some(1))));
    assert_eq!(store.saved(), disk.saved());
    assert!(actor.script.lock().unwrap().items.is_empty());
}

#[test]
fn a_durable_node_loses_nothing_if_next_is_cancelled() {
    let (mut node, _, disk) = durable(0, [state(1), message(1)]);
    disk.stall();
    for _ in 0..3 {
        assert!(node.next().now_or_never().is_none());
    }
    disk.recover();
    for expected in [state(1), message(1)] {
        let item = node.next().now_or_never();
        assert!(matches!(item, Some(Some(Ok(item))) if item == expected));
    }
}

// --- a disk that fails ---

#[test]
fn a_disk_failure_stops_output_forever() {
    let (mut node, script, disk) = durable(0, [message(0), state(1), message(1)]);
    assert_eq!(poll(&mut node), some(message(0)));
    disk.fail();
    assert!(matches!(poll(&mut node), Poll::Ready(Some(Err(_)))));
    assert!(!node.is_terminated(), "its None is still to come");
    disk.recover();
    for _ in 0..3 {
        assert_eq!(poll(&mut node), Poll::Ready(None));
    }
    assert!(node.is_terminated());
    let input = || Inbound::FromSelf(Command::MarkAlive);
    assert_eq!(node.send(input()).now_or_never(), Some(Err(Error::Stopped)));
    assert_eq!(Pin::new(&mut node).start_send(input()), Err(Error::Stopped));
    assert_eq!(
        SinkExt::<Inbound<u64>>::close(&mut node).now_or_never(),
        Some(Ok(()))
    );
    assert_eq!(script.lock().unwrap().inputs, 0);
    assert_eq!((disk.saves(), node.state().term()), (0, 0));
}

// --- the end ---

#[test]
fn a_closed_node_returns_its_remaining_items_and_then_ends() {
    let (mut node, _, disk) = durable(0, [state(1), message(1)]);
    disk.stall();
    assert_eq!(poll(&mut node), Poll::Pending);
    for _ in 0..2 {
        let closed = SinkExt::<Inbound<u64>>::close(&mut node).now_or_never();
        assert_eq!(closed, Some(Ok(())), "closing does not wait for the disk");
    }
    assert_eq!(poll(&mut node), Poll::Pending);
    disk.recover();
    assert_eq!(poll(&mut node), some(state(1)));
    assert_eq!(poll(&mut node), some(message(1)));
    assert!(!node.is_terminated());
    for _ in 0..3 {
        assert_eq!(poll(&mut node), Poll::Ready(None));
        assert!(node.is_terminated());
    }
}

#[test]
fn a_store_can_be_borrowed_or_boxed() {
    let disk = MemoryStore::new();
    let mut lent = disk.clone();
    let script = || Arc::new(Mutex::new(Script::default()));
    let actor = || Actor {
        script: script(),
        state: state_of(vote(0, None)),
    };
    let boxed: Box<dyn VoteStore<u64, Error = std::io::Error> + Unpin> = Box::new(disk);
    assert!(poll(&mut Durable::new(actor(), &mut lent)).is_pending());
    assert!(poll(&mut Durable::new(actor(), boxed)).is_pending());
}

#[test]
fn a_durable_node_can_be_forwarded_into_a_sink() {
    let (node, script, _) = durable(0, [state(1), message(1)]);
    script.lock().unwrap().closed = true;
    let mut out = Vec::new();
    let sink = futures::sink::unfold(&mut out, |out: &mut Vec<Item>, item| async move {
        out.push(item);
        Ok::<_, std::io::Error>(out)
    });
    assert!(matches!(node.forward(sink).now_or_never(), Some(Ok(()))));
    assert_eq!(out, [state(1), message(1)]);
}

#[tokio::test(start_paused = true)]
async fn a_durable_node_shows_the_newest_lease_but_no_unsaved_state() {
    let config = Config::with_id(1_u64, [1]).unwrap();
    let disk = MemoryStore::new();
    let mut node = TinyRaft::new(config.first_term(1))
        .unwrap()
        .durable(disk.clone());
    tokio::time::advance(Duration::from_secs(1)).await;
    disk.stall();
    assert!(
        node.next().now_or_never().is_none(),
        "it waits for the disk"
    );
    assert_eq!((node.get_ref().state().term(), node.state().term()), (1, 0));
    disk.recover();
    let mut drive = async |time| {
        let _ = tokio::time::timeout(time, node.by_ref().for_each(|_| async {})).await;
        (node.state().term(), node.state().lease())
    };
    let (term, first) = drive(Duration::from_millis(10)).await;
    let (_, later) = drive(Duration::from_secs(5)).await;
    assert_eq!(term, 1);
    assert!(
        later.unwrap() > first.unwrap() + Duration::from_secs(4),
        "prolonged without an item"
    );
}

#[tokio::test(start_paused = true)]
async fn a_stopped_node_ends_although_its_save_hangs() {
    let disk = MemoryStore::new();
    disk.stall();
    let node = TinyRaft::new(Config::with_id(1_u64, [1]).unwrap());
    let mut node = node.unwrap().durable(disk);
    let minute = Duration::from_secs(60);
    tokio::time::timeout(minute, node.next()).await.unwrap_err();
    node.get_mut().stop();
    let last = tokio::time::timeout(minute, node.next()).await;
    assert!(last.unwrap().is_none(), "the unsaved state stays inside");
}
