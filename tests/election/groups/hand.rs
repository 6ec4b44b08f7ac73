//! Helpers that drive one machine by hand.

use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::StreamExt;
use streamraft::groups::{Elections, Groups, LinkMessage};
use streamraft::{Config, Message, MessageKind, MsgRouter, NodeState};

use crate::node::hand::{drain, heartbeat};

pub(crate) type Machine = Groups<u64, u64>;
pub(crate) type Core = Elections<u64, u64>;
pub(crate) type Output = MsgRouter<u64, (u64, Message<u64>), (u64, NodeState<u64>)>;
pub(crate) type Kind = MessageKind<u64>;

/// A named action on a machine.
pub(crate) type Act = (&'static str, fn(&mut Machine));

pub(crate) const ELECTION: Duration = Duration::from_secs(1);
pub(crate) const SPREAD: Duration = Duration::from_millis(300);
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);
/// Length of a lease, from the sending of the heartbeat that a quorum answered.
pub(crate) const LEASE: Duration = Duration::from_millis(450);

/// Settings of machine `id` among the machines 1 to `count`.
pub(crate) fn config(id: u64, count: u64) -> Config<u64> {
    config_of(id, 1..=count)
}

pub(crate) fn config_of(id: u64, nodes: impl IntoIterator<Item = u64>) -> Config<u64> {
    Config::with_id(id, nodes)
        .expect("distinct ids, its own among them")
        .election_timeout(ELECTION)
        .random_timeout(SPREAD)
        .heartbeat_interval(HEARTBEAT)
}

/// Machine 1 without any group.
pub(crate) fn empty() -> Machine {
    Groups::new(&config(1, 3)).expect("good settings")
}

/// Machine 1 with these groups. It is the only member of each, and leads at once.
pub(crate) fn alone(keys: impl IntoIterator<Item = u64>) -> Machine {
    let mut machine = empty();
    for key in keys {
        machine.insert(key, config(1, 1)).expect("a new key");
    }
    machine
}

/// Machine 1 with two groups and no pending output. In group 7 of three members, it follows machine 2 in term 5. It leads group
/// 8, of which it is the only member.
pub(crate) fn busy() -> Machine {
    let mut machine = alone([8]);
    machine.insert(7, config(1, 3)).expect("a new key");
    hear(&mut machine, 7, 2, 5, heartbeat(0));
    drain(&mut machine);
    assert!(machine.is_leader(&8));
    assert_eq!(
        machine.state(&7).and_then(|state| state.leader().copied()),
        Some(2)
    );
    machine
}

/// Polls once, with a waker that does nothing.
pub(crate) fn poll(machine: &mut Machine) -> Poll<Option<Output>> {
    machine.poll_next_unpin(&mut Context::from_waker(Waker::noop()))
}

/// A message under the machine's current membership of this group, or under the first one if it has none.
pub(crate) fn message(machine: &Machine, key: u64, term: u64, kind: Kind) -> Message<u64> {
    let state = machine.state(&key);
    let membership_version = state.map_or(streamraft::MembershipVersion::new(0, 1), |state| {
        state.hard_state().membership().version
    });
    Message::new(term, membership_version, kind)
}

pub(crate) fn hear(machine: &mut Machine, key: u64, from: u64, term: u64, kind: Kind) {
    let message = message(machine, key, term, kind);
    machine.on_receive(from, (key, message));
}

/// The group and its state, if the output is a state.
pub(crate) fn shown(output: &Output) -> Option<(u64, &NodeState<u64>)> {
    match output {
        MsgRouter::ToSelf((key, state)) => Some((*key, state)),
        _ => None,
    }
}

/// The group, the receiver and the message, if the output is a message.
pub(crate) fn sent(output: &Output) -> Option<(u64, u64, &Message<u64>)> {
    match output {
        MsgRouter::ToNode(to, (key, message)) => Some((*key, *to, message)),
        _ => None,
    }
}

/// The kind of a message without its fields.
pub(crate) fn name(kind: &Kind) -> &'static str {
    match kind {
        Kind::PreVoteRequest { .. } => "PreVoteRequest",
        Kind::PreVoteResponse { .. } => "PreVote",
        Kind::VoteRequest { .. } => "VoteRequest",
        Kind::VoteResponse { .. } => "Vote",
        Kind::Heartbeat { .. } => "Heartbeat",
        Kind::HeartbeatResponse { .. } => "HeartbeatResponse",
        Kind::TimeoutNow => "TimeoutNow",
        Kind::Link(LinkMessage::Heartbeat(_)) => "Beat",
        Kind::Link(LinkMessage::HeartbeatResponse(_)) => "BeatAck",
        Kind::Link(LinkMessage::Attach(_)) => "Attach",
        Kind::Link(LinkMessage::Attached(_)) => "Attached",
        _ => "another",
    }
}
