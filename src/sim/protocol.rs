//! The protocol that the simulator runs: an [`Election`], or a layer above one.

use std::error::Error;
use std::fmt::Debug;
use std::hash::Hash;
use std::time::{Duration, Instant};

use super::invariant::Invariant;
use crate::config::Config;
use crate::election::Election;
use crate::types::id::Id;
use crate::types::message::{Message, MessageKind};
use crate::types::state::{HardState, NodeState};

/// Why a node could not start, or failed.
pub(super) type BoxError = Box<dyn Error + Send + Sync>;

/// A node's protocol, as a state machine without its own clock, I/O or randomness.
///
/// [`Election`] implements this trait. Implement it for a custom protocol that is built on an `Election` and has its
/// own messages, inputs and disk content. The simulator then also checks the invariants of the inner `Election`.
///
/// After every call that takes `now`, the simulator calls [`poll_output`](Self::poll_output) until it returns `None`. While a
/// [`Save`](Output::Save) is in progress, the simulator takes no output and does not call
/// [`handle_timeout`](Self::handle_timeout). Messages and inputs still arrive. A [`Durable`](crate::store::Durable) node works in
/// the same way.
///
/// The `own_log` example implements this trait for a small replicated log.
pub trait Protocol: Sized + 'static {
    /// The id of a node.
    type Id: Id;
    /// A message between two nodes. Its hash is part of a run's digest.
    type Message: Clone + Debug + Hash;
    /// A request from the application, such as a command or a proposal.
    type Input: Clone + Debug;
    /// A write to the disk. Its hash is part of a run's digest.
    type Write: Clone + Debug + Hash;
    /// The content of a disk. The default value is an empty disk.
    type Saved: Clone + Default + Debug;

    /// Whether a node with several elections keeps publishing the other elections while it saves one of them.
    ///
    /// If so, [`elections`](Self::elections) returns each election as it was last saved.
    const SHOWS_WHILE_IT_SAVES: bool = false;

    /// Handles a message from another node.
    fn receive(&mut self, now: Instant, from: &Self::Id, message: Self::Message);

    /// Handles a request from the application. Returns `false` if the node rejects it.
    fn ask(&mut self, now: Instant, input: Self::Input) -> bool;

    /// Handles the timeouts that are due.
    fn handle_timeout(&mut self, now: Instant);

    /// Returns the time of the next timeout.
    fn poll_timeout(&self) -> Option<Instant>;

    /// Returns the next output of the node, or `None` if there is no more.
    fn poll_output(&mut self, now: Instant)
    -> Option<Output<Self::Id, Self::Message, Self::Write>>;

    /// Tells the node that its oldest unfinished [`Append`](Output::Append) is on the disk.
    fn appended(&mut self, now: Instant) {
        let _ = now;
    }

    /// Returns `true` if the node holds back its output until an [`Append`](Output::Append) is on the disk.
    fn waits_for_disk(&self) -> bool {
        false
    }

    /// Applies a write to a disk.
    fn write(saved: &mut Self::Saved, write: Self::Write);

    /// Returns `true` if the disk already holds the content of the write. Such a write takes no time.
    fn is_saved(saved: &Self::Saved, write: &Self::Write) -> bool {
        let _ = (saved, write);
        false
    }

    /// Returns the elections inside the node, each with the number of its group. A single election is group 0.
    fn elections(&self) -> impl Iterator<Item = (u64, &Election<Self::Id>)>;

    /// Returns the states that the node's application sees, each with the number of its group.
    ///
    /// The default is the states of the [`elections`](Self::elections). Override it only if the node elects leaders in
    /// another way.
    fn states(&self) -> impl Iterator<Item = (u64, &NodeState<Self::Id>)> {
        self.elections()
            .map(|(group, election)| (group, election.state()))
    }

    /// Returns the hard states on a disk, each with the number of its group.
    fn hard_states(saved: &Self::Saved) -> impl Iterator<Item = (u64, &HardState<Self::Id>)>;

    /// Returns the election messages inside a message, each with the number of its group.
    fn messages(message: &Self::Message) -> impl Iterator<Item = (u64, &Message<Self::Id>)>;

    /// Returns the message with which the transport reports that the connection to a peer has closed; see
    /// [`Message::disconnected`].
    ///
    /// The default is `None`, in which case the transport reports nothing.
    fn disconnected() -> Option<Self::Message> {
        None
    }

    /// Returns the message with which the transport reports that this node's process has exited, if there are [no
    /// proxies](super::Conditions::no_proxies).
    ///
    /// The default is `None`, in which case the transport only reports the closed connection.
    fn exited(&self) -> Option<Self::Message> {
        None
    }

    /// Returns the elections in which a received message proves that the leader is alive, each as a group and a term.
    ///
    /// The node must then withhold its vote from other candidates. By default, only heartbeats count.
    fn heard(&self, from: &Self::Id, message: &Self::Message) -> Vec<(u64, u64)> {
        let _ = from;
        heartbeats::<Self>(message).collect()
    }

    /// Returns the elections in which a received message might prove that the leader is alive, each as a group and a
    /// term.
    ///
    /// By default, these are the elections in [`heard`](Self::heard). A message without an election message counts for all
    /// elections in which the node follows the sender, because a layer above may treat it as a heartbeat.
    fn may_have_heard(&self, from: &Self::Id, message: &Self::Message) -> Vec<(u64, u64)> {
        if Self::messages(message).next().is_some() {
            return self.heard(from, message);
        }
        self.elections()
            .map(|(group, election)| (group, election.state()))
            .filter(|(_, state)| state.leader() == Some(from))
            .map(|(group, state)| (group, state.term()))
            .collect()
    }

    /// Returns `true` if this disk belongs to a voter without its own election, such as the register of a witness. The
    /// default is `false`.
    fn is_passive(saved: &Self::Saved) -> bool {
        let _ = saved;
        false
    }

    /// Returns `true` if terms are allowed to decrease, because this disk has lost the latest term through no fault of
    /// the nodes. The default is `false`.
    fn has_forgotten(saved: &Self::Saved) -> bool {
        let _ = saved;
        false
    }

    /// Returns the term and the leader in the record that a register sends to a reader, if this message is such an answer.
    #[doc(hidden)]
    fn registered_leader(message: &Self::Message) -> Option<(u64, Self::Id)> {
        let _ = message;
        None
    }

    /// Returns the size of a message in bytes, for links with limited [bandwidth](super::Conditions::bandwidth).
    ///
    /// A message with a nonzero size queues behind earlier ones, and is lost if more than 4,000 bytes are already
    /// queued. The default is 0, which means that the message never queues, because this crate's transports send
    /// election messages first.
    fn size(message: &Self::Message) -> usize {
        let _ = message;
        0
    }

    /// Returns a short description of a message for a chart. The default is the first word of its `Debug` output.
    fn label(message: &Self::Message) -> String {
        first_word(message)
    }

    /// Returns the invariants of this protocol, which every cluster checks in addition to the election invariants.
    fn invariants() -> Vec<Box<dyn Invariant<Self>>> {
        Vec::new()
    }
}

/// The heartbeats in a message, each as a group and a term.
pub(super) fn heartbeats<P: Protocol>(message: &P::Message) -> impl Iterator<Item = (u64, u64)> {
    P::messages(message)
        .filter(|(_, message)| matches!(message.kind, MessageKind::Heartbeat { .. }))
        .map(|(group, message)| (group, message.term))
}

/// The first word of a value's `Debug` form: the name of a struct or of an enum's variant.
pub(super) fn first_word(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
    text.chars().take(end.unwrap_or(text.len())).collect()
}

/// An output of a [`Protocol`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Output<I, M, W> {
    /// A write that blocks all later outputs. If the node crashes before the write completes, it may or may not be on
    /// the disk.
    Save(W),
    /// A write that does not block later outputs. [`Protocol::appended`] notifies the node once it is on the disk.
    ///
    /// If the node crashes before such writes complete, its disk keeps a prefix of them, which may be all or none.
    Append(W),
    /// A message to another node.
    Send(I, M),
}

/// The parameters for starting a node.
#[derive(Debug)]
#[non_exhaustive]
pub struct Boot<'a, P: Protocol> {
    /// The node's id.
    pub id: &'a P::Id,
    /// The time on the node's own clock.
    pub now: Instant,
    /// A seed for the node's randomness. It differs at every start.
    pub seed: u64,
    /// The content of the node's disk.
    pub saved: &'a P::Saved,
    /// The initial voters of the cluster.
    pub voters: &'a [P::Id],
    /// Whether the node's disk was [wiped](super::Cluster::wipe) and is still empty. The node may have voted before, without
    /// remembering it.
    pub has_lost_disk: bool,
    pub(super) settings: &'a Config<P::Id>,
    pub(super) has_store: bool,
    /// The true time since the run began.
    pub(super) time: Duration,
}

impl<P: Protocol> Clone for Boot<'_, P> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<P: Protocol> Copy for Boot<'_, P> {}

impl<P: Protocol> Boot<'_, P> {
    /// Returns the settings for the node's election, with this start's seed and the hard state from the disk.
    ///
    /// A node that is not among the first voters, or has lost its disk, starts with [`Config::join`]. The durations are short
    /// (`election_timeout` 150 ms, `heartbeat_interval` 40 ms) unless [`Builder::config`](super::Builder::config) changes them.
    pub fn config(&self) -> Config<P::Id> {
        self.config_of(0)
    }

    /// Returns the settings for the election of one group, in a protocol with several elections per node.
    ///
    /// [`config`](Self::config) describes them.
    pub fn config_of(&self, group: u64) -> Config<P::Id> {
        let mut saved = P::hard_states(self.saved);
        let saved = saved.find(|(of, _)| *of == group);
        let config = self.settings.clone().seed(self.seed);
        match self.has_store {
            true => config.restore(saved.map(|(_, hard_state)| hard_state.clone())),
            false => config,
        }
    }
}
