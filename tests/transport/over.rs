//! A node over a transport under failure: transports that are full, broken, endless or closed, and nodes that never
//! stop sending. Also a cluster in memory whose nodes crash, restart and wait for their disks.

mod cluster;
mod failures;
mod late_errors;
mod mesh;

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures::channel::mpsc::{self, UnboundedReceiver, UnboundedSender};
use futures::stream::FusedStream;
use futures::{FutureExt, Sink, SinkExt, Stream, StreamExt};
use futures_test::task::{new_count_waker, noop_context};
use streamraft::store::{Durable, MemoryStore};
use streamraft::{
    Command, Config, Election, Error, HardState, Inbound, LogPosition, Membership,
    MembershipVersion, Message, MessageKind, MsgRouter, Node, NodeState, NodeType, Over, OverError,
    TinyRaft,
};

// --- the tools ---

type Item = MsgRouter<u64>;

fn state_of(term: u64) -> NodeState<u64> {
    let vote = HardState::new(term, None, Membership::initial([1, 2, 3]));
    let config = Config::with_id(1_u64, [1, 2, 3]).unwrap().restore(vote);
    let election = Election::new(config, Instant::now()).unwrap();
    election.state().clone()
}

fn state(term: u64) -> Item {
    MsgRouter::ToSelf(state_of(term))
}

fn heartbeat(round: u64) -> Message<u64> {
    let succession = None;
    Message::new(
        1,
        MembershipVersion::new(0, 1),
        MessageKind::Heartbeat {
            round,
            succession,
            lease_ms: 0,
        },
    )
}

fn heartbeat_response(round: u64) -> Message<u64> {
    let kind = MessageKind::HeartbeatResponse {
        round,
        position: LogPosition::default(),
        priority: Some(0),
    };
    Message::new(1, MembershipVersion::new(0, 1), kind)
}

/// The message that transfers leadership.
fn timeout_now() -> Message<u64> {
    Message::new(1, MembershipVersion::default(), MessageKind::TimeoutNow)
}

fn to(id: u64, message: Message<u64>) -> Item {
    MsgRouter::ToNode(id, message)
}

/// The state of a scripted node, for the test to read and set.
#[derive(Default)]
struct Script {
    items: VecDeque<Item>,
    /// Whether the node returns a new state at every poll.
    restless: bool,
    term: u64,
    closed: bool,
    ended: bool,
    heard: Vec<Inbound<u64>>,
    waker: Option<Waker>,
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
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Item, Infallible>>> {
        let mut script = self.script.lock().unwrap();
        assert!(!script.ended, "polled after the end");
        if let Some(item) = script.items.pop_front() {
            return Poll::Ready(Some(Ok(item)));
        }
        if script.closed {
            script.ended = true;
            return Poll::Ready(None);
        }
        if script.restless {
            script.term += 1;
            return Poll::Ready(Some(Ok(state(script.term))));
        }
        script.waker = Some(cx.waker().clone());
        Poll::Pending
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
        let closed = self.script.lock().unwrap().closed;
        Poll::Ready(if closed { Err(Error::Stopped) } else { Ok(()) })
    }

    fn start_send(self: Pin<&mut Self>, input: Inbound<u64>) -> Result<(), Error> {
        let mut script = self.script.lock().unwrap();
        assert!(!script.closed, "start_send without poll_ready");
        script.heard.push(input);
        let waker = script.waker.take();
        waker.into_iter().for_each(Waker::wake);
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Ready,
    Send,
    Flush,
    Receive,
    /// Panics on every use.
    Panic,
}

/// The error of a transport that fails at this step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Broken(Step);

impl std::fmt::Display for Broken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self:?}")
    }
}

/// The state of a transport, for the test to read and set.
#[derive(Default)]
struct Line {
    /// How many messages fit before the transport is full.
    room: usize,
    flush_stuck: bool,
    broken: Option<Step>,
    /// How many more times `poll_ready` fails.
    late_errors: usize,
    taken: Vec<(u64, Message<u64>)>,
    flushed: usize,
    flushes: usize,
    promised: bool,
    incoming: VecDeque<Message<u64>>,
    /// Whether the transport always has another message.
    endless: bool,
    received: usize,
    over: bool,
    told: bool,
    waker: Option<Waker>,
}

/// The test's handle to a transport.
#[derive(Clone)]
struct Wire(Arc<Mutex<Line>>);

impl Wire {
    fn line(&self) -> MutexGuard<'_, Line> {
        self.0.lock().unwrap()
    }

    /// Changes the transport and wakes the waiting task, as a real transport does.
    fn set(&self, change: impl FnOnce(&mut Line)) {
        change(&mut self.line());
        let waker = self.line().waker.take();
        waker.into_iter().for_each(Waker::wake);
    }

    fn taken(&self) -> Vec<(u64, Message<u64>)> {
        self.line().taken.clone()
    }

    /// The number of flushed messages, and the number of flushes.
    fn flushed(&self) -> (usize, usize) {
        let line = self.line();
        (line.flushed, line.flushes)
    }
}

/// A transport that panics if a caller breaks the contract of `Stream` or `Sink`.
struct Socket(Wire);

impl Stream for Socket {
    type Item = Result<(u64, Message<u64>), Broken>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut line = self.0.line();
        assert!(!line.told, "polled after its end");
        assert_ne!(line.broken, Some(Step::Panic));
        if line.broken == Some(Step::Receive) {
            return Poll::Ready(Some(Err(Broken(Step::Receive))));
        }
        if line.endless {
            line.incoming.push_back(heartbeat(0));
        }
        if let Some(message) = line.incoming.pop_front() {
            line.received += 1;
            return Poll::Ready(Some(Ok((2, message))));
        }
        if line.over {
            line.told = true;
            return Poll::Ready(None);
        }
        line.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Sink<(u64, Message<u64>)> for Socket {
    type Error = Broken;

    fn poll_ready(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Broken>> {
        let mut line = self.0.line();
        assert_ne!(line.broken, Some(Step::Panic));
        if line.broken == Some(Step::Ready) || line.late_errors > 0 {
            line.late_errors = line.late_errors.saturating_sub(1);
            return Poll::Ready(Err(Broken(Step::Ready)));
        }
        line.promised = line.room > 0;
        if line.promised {
            return Poll::Ready(Ok(()));
        }
        line.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    fn start_send(self: Pin<&mut Self>, item: (u64, Message<u64>)) -> Result<(), Broken> {
        let mut line = self.0.line();
        assert!(line.promised, "start_send without poll_ready");
        line.promised = false;
        if line.broken == Some(Step::Send) {
            return Err(Broken(Step::Send));
        }
        line.room -= 1;
        line.taken.push(item);
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Broken>> {
        let mut line = self.0.line();
        if line.broken == Some(Step::Flush) {
            return Poll::Ready(Err(Broken(Step::Flush)));
        }
        if line.flush_stuck {
            line.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        line.flushes += 1;
        line.flushed = line.taken.len();
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Broken>> {
        unreachable!("it is not the node's to close");
    }
}

const ENDLESS: usize = usize::MAX;

type Handle = Arc<Mutex<Script>>;

fn over(items: impl IntoIterator<Item = Item>, room: usize) -> (Over<Actor, Socket>, Handle, Wire) {
    let (actor, script, wire) = parts(items, room);
    (Over::new(actor, Socket(wire.clone())), script, wire)
}

fn parts(items: impl IntoIterator<Item = Item>, room: usize) -> (Actor, Handle, Wire) {
    let script = Arc::new(Mutex::new(Script {
        items: items.into_iter().collect(),
        ..Script::default()
    }));
    let line = Line {
        room,
        ..Line::default()
    };
    let wire = Wire(Arc::new(Mutex::new(line)));
    let actor = Actor {
        script: Arc::clone(&script),
        state: state_of(0),
    };
    (actor, script, wire)
}

fn say(script: &Handle, items: impl IntoIterator<Item = Item>) {
    let mut script = script.lock().unwrap();
    script.items.extend(items);
    let waker = script.waker.take();
    waker.into_iter().for_each(Waker::wake);
}

type Fault<F = Infallible> = OverError<F, Broken>;
type Polled<F = Infallible> = Poll<Option<Result<NodeState<u64>, Fault<F>>>>;

fn poll<N>(over: &mut Over<N, Socket>) -> Polled<N::Failure>
where
    N: Node<Id = u64, Message = Message<u64>, State = NodeState<u64>> + Unpin,
{
    over.poll_next_unpin(&mut noop_context())
}

fn shows(term: u64) -> Polled {
    Poll::Ready(Some(Ok(state_of(term))))
}

fn fails(error: Fault) -> Polled {
    Poll::Ready(Some(Err(error)))
}

fn assert_auto_traits<T: Send + Sync + Unpin>() {}

#[test]
fn over_is_send_sync_and_unpin() {
    assert_auto_traits::<Over<TinyRaft<u64>, Socket>>();
    assert_auto_traits::<Over<Durable<TinyRaft<u64>, MemoryStore<u64>>, Socket>>();
    assert_auto_traits::<OverError<std::io::Error, std::io::Error>>();
}

// --- states ---

#[test]
fn the_stream_yields_the_current_state_and_then_changes() {
    let (mut over, script, _) = over([], 0);
    assert_eq!(poll(&mut over), shows(0));
    assert_eq!(poll(&mut over), Poll::Pending);
    say(&script, [state(0), state(1), state(1), state(2)]);
    assert_eq!(poll(&mut over), shows(1));
    assert_eq!(poll(&mut over), shows(2));
    assert_eq!(poll(&mut over), Poll::Pending);
}

#[test]
fn a_node_stopped_before_its_first_poll_still_outputs_its_state() {
    let (mut over, script, _) = over([], 0);
    script.lock().unwrap().closed = true;
    assert_eq!(poll(&mut over), shows(0));
    assert_eq!(poll(&mut over), Poll::Ready(None));
}

#[test]
fn a_message_is_sent_only_after_the_state_before_it_is_taken() {
    let items = [to(2, heartbeat(0)), state(1), to(2, heartbeat(1))];
    let (mut over, _, wire) = over(items, ENDLESS);
    assert_eq!(poll(&mut over), shows(1));
    assert_eq!(wire.taken(), [(2, heartbeat(0))]);
    assert_eq!(poll(&mut over), Poll::Pending);
    assert_eq!(wire.taken(), [(2, heartbeat(0)), (2, heartbeat(1))]);
    assert_eq!(wire.line().flushed, 2);
}

// --- sending ---

#[test]
fn a_burst_is_flushed_once() {
    let items = (1..=20).map(|id| to(id, heartbeat(0)));
    let (mut over, _, wire) = over(items, ENDLESS);
    assert_eq!(poll(&mut over), shows(0));
    assert_eq!(poll(&mut over), Poll::Pending);
    assert_eq!(wire.flushed(), (20, 1));
    assert_eq!(poll(&mut over), Poll::Pending);
    assert_eq!(wire.line().flushes, 1, "nothing was to be flushed");
}

#[test]
fn a_full_transport_does_not_block_states_or_get_stale_messages() {
    let (mut over, script, wire) = over([], 0);
    assert_eq!(poll(&mut over), shows(0));
    for round in 1..=1_000 {
        let peers = [2, 3, 4].into_iter();
        say(
            &script,
            peers.flat_map(|id| [to(id, heartbeat(round)), to(id, heartbeat_response(round))]),
        );
        say(&script, [state(round)]);
        assert_eq!(poll(&mut over), shows(round));
    }
    assert_eq!(poll(&mut over), Poll::Pending);
    assert!(script.lock().unwrap().items.is_empty());
    wire.set(|line| line.room = 4);
    assert_eq!(poll(&mut over), Poll::Pending);
    let heartbeats = [2, 3, 4].map(|id| (id, heartbeat(1_000)));
    let heartbeat_responses = [2, 3, 4].map(|id| (id, heartbeat_response(1_000)));
    assert_eq!(
        wire.taken(),
        [&heartbeats[..], &heartbeat_responses[..1]].concat(),
        "in turn"
    );
    wire.set(|line| line.room = ENDLESS);
    assert_eq!(poll(&mut over), Poll::Pending);
    assert_eq!(wire.taken(), [heartbeats, heartbeat_responses].concat());
    assert_eq!(wire.line().flushed, 6);
}

#[test]
fn a_stuck_flush_does_not_hold_the_node_up() {
    let (mut over, script, wire) = over([], ENDLESS);
    assert_eq!(poll(&mut over), shows(0));
    wire.set(|line| line.flush_stuck = true);
    for round in 1..=10 {
        say(&script, [to(2, heartbeat(round)), state(round)]);
        assert_eq!(poll(&mut over), shows(round));
        wire.line().incoming.push_back(heartbeat(round));
        assert_eq!(poll(&mut over), Poll::Pending);
    }
    assert_eq!(script.lock().unwrap().heard.len(), 10);
    wire.set(|line| line.flush_stuck = false);
    assert_eq!(poll(&mut over), Poll::Pending);
    assert_eq!(wire.line().flushed, 10);
}

// --- fairness ---

#[test]
fn incoming_messages_cannot_starve_states_or_other_tasks() {
    let (mut over, script, wire) = over([], ENDLESS);
    wire.set(|line| line.endless = true);
    assert_eq!(poll(&mut over), shows(0));
    for term in 1..=100 {
        say(&script, [to(2, heartbeat(term)), state(term)]);
        assert_eq!(poll(&mut over), shows(term));
    }
    let (waker, wakes) = new_count_waker();
    let before = wire.line().received;
    let polled = over.poll_next_unpin(&mut Context::from_waker(&waker));
    assert_eq!(polled, Poll::Pending);
    assert!(wakes.get() > 0, "it goes on");
    assert!(wire.line().received < before + 1_000);
    assert_eq!(wire.line().flushed, 100);
    assert!(script.lock().unwrap().heard.len() >= before);
}

#[test]
fn a_busy_node_does_not_starve_the_transport() {
    let (mut over, script, wire) = over([], 0);
    wire.set(|line| line.endless = true);
    script.lock().unwrap().restless = true;
    for round in 1..=100 {
        assert!(matches!(poll(&mut over), Poll::Ready(Some(Ok(_)))));
        assert!(wire.line().received >= round);
    }
    say(&script, [to(2, heartbeat(0))]);
    wire.set(|line| line.room = ENDLESS);
    for _ in 0..3 {
        assert!(matches!(poll(&mut over), Poll::Ready(Some(Ok(_)))));
    }
    assert_eq!(wire.line().flushed, 1);
}

#[test]
fn a_node_with_many_messages_lets_other_tasks_run() {
    let items = (0..10_000).map(|round| to(2, heartbeat(round)));
    let (mut over, _, _) = over(items, ENDLESS);
    let (waker, wakes) = new_count_waker();
    let polled = over.poll_next_unpin(&mut Context::from_waker(&waker));
    assert_eq!((polled, wakes.get()), (Poll::Pending, 1));
}
