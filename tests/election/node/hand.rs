//! One node driven by hand. The test plays its peers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::{Stream, StreamExt};
use streamraft::{Config, Message, MessageKind, MsgRouter, NodeState, NodeType, TinyRaft};
use tokio::time::advance;

use crate::one::{heartbeat_response, pre_vote, vote};

pub(crate) type Node = TinyRaft<u64>;
pub(crate) type Output = MsgRouter<u64>;
pub(crate) type Kind = MessageKind<u64>;

/// A named action on a node.
pub(crate) type Act = (&'static str, fn(&mut Node));

pub(crate) const ELECTION: Duration = Duration::from_secs(1);
pub(crate) const SPREAD: Duration = Duration::from_millis(300);
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);

/// Settings of node `id` among the nodes 1 to `count`.
pub(crate) fn config(id: u64, count: u64) -> Config<u64> {
    Config::with_id(id, 1..=count)
        .expect("distinct ids, its own among them")
        .election_timeout(ELECTION)
        .random_timeout(SPREAD)
        .heartbeat_interval(HEARTBEAT)
        .seed(id)
}

pub(crate) fn node(id: u64, count: u64) -> Node {
    start(config(id, count))
}

pub(crate) fn start(config: Config<u64>) -> Node {
    TinyRaft::new(config).expect("good settings")
}

/// Polls once, with a waker that does nothing.
pub(crate) fn poll(node: &mut Node) -> Poll<Option<Output>> {
    node.poll_next_unpin(&mut Context::from_waker(Waker::noop()))
}

/// Takes all items that are ready.
pub(crate) fn drain<S: Stream + Unpin>(stream: &mut S) -> Vec<S::Item> {
    let mut cx = Context::from_waker(Waker::noop());
    let mut items = Vec::new();
    while let Poll::Ready(Some(item)) = stream.poll_next_unpin(&mut cx) {
        items.push(item);
    }
    items
}

/// A message under the node's current membership.
pub(crate) fn message(node: &Node, term: u64, kind: Kind) -> Message<u64> {
    Message::new(term, node.state().hard_state().membership().version, kind)
}

/// Delivers a message, which must not cause an error.
pub(crate) fn hear(node: &mut Node, from: u64, term: u64, kind: Kind) {
    let message = message(node, term, kind);
    node.on_receive(from, message);
}

/// The response of a willing peer.
pub(crate) fn willing(message: &Message<u64>) -> Option<Message<u64>> {
    let answer = match &message.kind {
        Kind::PreVoteRequest { round, .. } => pre_vote(*round, true),
        Kind::VoteRequest { .. } => vote(true),
        Kind::Heartbeat { round, .. } => heartbeat_response(*round),
        _ => return None,
    };
    Some(Message::new(
        message.term,
        message.membership_version,
        answer,
    ))
}

/// Takes items and delivers the peers' responses from `answer`, until nothing more comes out. Returns all items.
pub(crate) fn serve(
    node: &mut Node,
    answer: impl Fn(u64, &Message<u64>) -> Option<Message<u64>>,
) -> Vec<Output> {
    let mut items = Vec::new();
    while let Poll::Ready(Some(item)) = poll(node) {
        if let MsgRouter::ToNode(to, message) = &item
            && let Some(answer) = answer(*to, message)
        {
            node.on_receive(*to, answer);
        }
        items.push(item);
    }
    items
}

/// Plays willing peers until the node leads.
pub(crate) async fn crown(node: &mut Node) {
    crown_by(node, |_, message| willing(message)).await;
}

pub(crate) async fn crown_by(
    node: &mut Node,
    answer: impl Fn(u64, &Message<u64>) -> Option<Message<u64>>,
) {
    for _ in 0..300 {
        serve(node, &answer);
        if node.is_leader() {
            return;
        }
        advance(Duration::from_millis(10)).await;
    }
    panic!("nobody objects, yet it does not lead: {node:?}");
}

/// Node 1 of three, which leads with a lease and has no pending output.
pub(crate) async fn leader() -> Node {
    let mut node = start(config(1, 3).bootstrap());
    crown(&mut node).await;
    node
}

/// Node 1 of three, which follows node 2 in term 5 and has no pending output.
pub(crate) fn follower() -> Node {
    let mut node = node(1, 3);
    hear(&mut node, 2, 5, heartbeat(0));
    drain(&mut node);
    node
}

/// Node 1 of three, which asks for pre-votes and has no pending output.
pub(crate) async fn asking() -> Node {
    let mut node = start(config(1, 3).bootstrap());
    while node.state().node_type() != NodeType::Candidate {
        advance(Duration::from_millis(10)).await;
        drain(&mut node);
    }
    assert_eq!(node.state().term(), 0);
    node
}

/// Node 1 of three, which asks for votes and has no pending output.
pub(crate) async fn candidate() -> Node {
    let mut node = start(config(1, 3).bootstrap());
    let pre_votes = |_, message: &Message<u64>| {
        willing(message).filter(|answer| matches!(answer.kind, Kind::PreVoteResponse { .. }))
    };
    while node.state().term() == 0 {
        advance(Duration::from_millis(10)).await;
        serve(&mut node, pre_votes);
    }
    assert_eq!(node.state().node_type(), NodeType::Candidate);
    node
}

pub(crate) fn heartbeat(round: u64) -> Kind {
    Kind::Heartbeat {
        round,
        succession: Some(0),
        lease_ms: 0,
    }
}

/// The state, if the item is a state.
pub(crate) fn shown(item: &Output) -> Option<&NodeState<u64>> {
    match item {
        MsgRouter::ToSelf(state) => Some(state),
        _ => None,
    }
}

/// The receiver and the message, if the item is a message.
pub(crate) fn sent(item: &Output) -> Option<(u64, &Message<u64>)> {
    match item {
        MsgRouter::ToNode(to, message) => Some((*to, message)),
        _ => None,
    }
}

/// The nodes to which these items send `TimeoutNow`.
pub(crate) fn orders(items: &[Output]) -> Vec<u64> {
    let messages = items.iter().filter_map(sent);
    messages
        .filter(|(_, message)| message.kind == Kind::TimeoutNow)
        .map(|(to, _)| to)
        .collect()
}

/// A task that counts how often it is woken. Its reference count shows how many of its wakers are kept.
#[derive(Debug, Default)]
pub(crate) struct Task(AtomicUsize);

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }
    fn wake_by_ref(self: &Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl Task {
    pub(crate) fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Polls until the node has no output, so that its wakers are in place.
    pub(crate) fn wait_for(self: &Arc<Self>, node: &mut (impl Stream + Unpin)) {
        let waker = Waker::from(Arc::clone(self));
        let cx = &mut Context::from_waker(&waker);
        while let Poll::Ready(Some(_)) = node.poll_next_unpin(cx) {}
    }

    /// How often the task was woken since the last call.
    pub(crate) fn wakes(&self) -> usize {
        self.0.swap(0, Ordering::Relaxed)
    }

    pub(crate) fn kept(self: &Arc<Self>) -> usize {
        Arc::strong_count(self) - 1
    }
}
