//! The leader's side of forwarded writes: it appends each one, unless an entry of its term already serves the sender.
//!
//! A copy is not always useless. A node learns an answer by applying an entry, so it needs a new entry if it had applied the first one
//! before a remote client asked it, or if a snapshot has replaced that entry. In both cases, it knows that the entry is committed.
//!
//! Absent here: the guarantee that a command runs at most once. The sessions provide it, however many copies the log has.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::entries::{Key, WINDOW};
use crate::raft::replication::Replication;
use crate::raft::session::SessionProposal;
use crate::types::id::Id;

/// How many writes of one node are remembered. A node that lags can abandon any number of them.
const MAX_REMEMBERED: usize = 2 * WINDOW as usize;

#[derive(Debug)]
pub(super) struct Forwarded<I> {
    /// A leader loses no entry of its own term, but may have lost those of an earlier one.
    term: u64,
    by_sender: BTreeMap<I, Appended>,
}

/// The entries that were appended for one node, and that this node does not know to be committed.
#[derive(Debug, Default)]
struct Appended {
    indices: BTreeMap<Key, u64>,
    in_order: VecDeque<(u64, Key)>,
    /// The node's own session, if it has written concurrently. The requests of its remote clients displace its commands from `indices`.
    session: Option<u64>,
    /// The id of the node's latest read.
    read: Option<u64>,
}

impl Appended {
    /// Only a node sends a command before the previous one of the same session is settled.
    fn note_session(&mut self, proposal: &Bytes) {
        if let Ok(SessionProposal::Command {
            session,
            serial,
            settled,
            ..
        }) = SessionProposal::parse(proposal)
            && serial.saturating_sub(settled) > 1
        {
            self.session = Some(session);
        }
    }

    fn forget_up_to(&mut self, commit: u64) {
        while let Some(&(index, key)) = self.in_order.front()
            && (index <= commit || self.in_order.len() > MAX_REMEMBERED)
        {
            self.in_order.pop_front();
            self.indices.remove(&key);
        }
    }
}

impl<I: Id> Forwarded<I> {
    pub(super) fn new() -> Self {
        Self {
            term: 0,
            by_sender: BTreeMap::new(),
        }
    }

    /// Forgets the writes of earlier terms, and those of nodes that this node no longer leads.
    pub(super) fn prune(&mut self, log: &mut Replication<I>) {
        if std::mem::replace(&mut self.term, log.state().term()) != self.term {
            self.by_sender.clear();
        }
        self.by_sender.retain(|id, _| log.commit_of(id).is_some());
    }

    /// Whether the latest writes of some member, or its latest concurrent ones, belong to this session.
    pub(super) fn has_commands_of(&self, session: u64) -> bool {
        let key = |serial| Key::Command { session, serial };
        let mut senders = self.by_sender.values();
        senders.any(|it| {
            it.session == Some(session) || it.indices.range(key(0)..=key(u64::MAX)).next().is_some()
        })
    }

    /// Stops protecting the session of a member that has restarted. Every node reads about once a second, and counts its reads from a
    /// random number, so a jump in their ids reveals a new process.
    pub(super) fn note_read(&mut self, from: &I, id: u64) {
        let Some(sender) = self.by_sender.get_mut(from) else {
            self.by_sender.entry(from.clone()).or_default().read = Some(id);
            return;
        };
        let previous = sender.read.replace(id);
        if previous.is_some_and(|it| it.abs_diff(id) > u64::from(u32::MAX)) {
            sender.session = None;
        }
    }

    pub(super) fn append(&mut self, log: &mut Replication<I>, from: &I, proposals: &[Bytes]) {
        self.prune(log);
        // If this node does not lead, the sender tries again.
        let Some(known_commit) = log.commit_of(from).filter(|_| !proposals.is_empty()) else {
            return;
        };
        let (from, mut own) = (self.by_sender.remove_entry(from))
            .unwrap_or_else(|| (from.clone(), Appended::default()));
        own.forget_up_to(known_commit);
        for proposal in proposals {
            let key = Key::of(proposal);
            if matches!(key, Some(Key::Command { session, .. }) if own.session != Some(session)) {
                own.note_session(proposal);
            }
            // A remote client that gets no response in time sends its request through the next node.
            let is_uncommitted = |key| {
                let mut indices = self.by_sender.values().filter_map(|it| it.indices.get(key));
                indices.any(|index| *index > log.commit())
            };
            if (key.as_ref()).is_some_and(|it| own.indices.contains_key(it) || is_uncommitted(it)) {
                continue;
            }
            // If the log has no room, the sender tries again.
            if let (Ok(index), Some(key)) = (log.propose(proposal), key) {
                own.indices.insert(key, index);
                own.in_order.push_back((index, key));
            }
        }
        self.by_sender.insert(from, own);
    }
}
