//! Linearizable reads without a log entry (thesis 6.4, etcd's `ReadIndex`).

use std::time::Instant;

use super::{LogRole, Replication};
use crate::raft::error::ClientError;
use crate::types::id::Id;
use crate::types::message::LogPosition;

/// The leader asks a quorum whether it still leads, in numbered rounds. All reads that arrive before a round is sent
/// share it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReadRounds {
    /// The newest round.
    round: u64,
    /// The newest round was not sent yet.
    is_open: bool,
    /// The newest round that a quorum has confirmed.
    confirmed: u64,
}

impl ReadRounds {
    pub(super) fn round(&self) -> u64 {
        self.round
    }

    /// The round that a new read needs. A round that was sent already proves nothing about what was committed since
    /// (etcd-io/etcd#7331).
    fn join(&mut self) -> u64 {
        if !std::mem::replace(&mut self.is_open, true) {
            self.round += 1;
        }
        self.round
    }

    /// The newest round is being sent.
    pub(super) fn close(&mut self) {
        self.is_open = false;
    }
}

/// A read that [`Replication::read`] has accepted.
///
/// Once [`Replication::confirm_read`] returns `true`, serve the read from a state machine that has applied
/// [`index`](Self::index).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct ReadIndex {
    /// The term of the leader.
    pub term: u64,
    /// The round that a quorum must confirm, or 0 if the leader had a lease.
    round: u64,
    /// The index that the state machine must have applied.
    pub index: u64,
}

impl<I: Id> Replication<I> {
    /// Starts a linearizable read.
    ///
    /// A leader with a valid lease does not contact other nodes. Otherwise it asks a quorum to confirm that it is still
    /// the leader.
    ///
    /// # Errors
    /// Returns [`ClientError::NotLeader`] or [`ClientError::Stopped`].
    pub fn read(&mut self, now: Instant) -> Result<ReadIndex, ClientError<I>> {
        let has_lease = self.election.state().is_leader_at(now);
        if self.election.is_stopped() {
            return Err(ClientError::Stopped);
        }
        let (LogRole::Leader(leader), false) = (&mut self.role, self.election.stands_in()) else {
            return Err(self.not_leader());
        };
        let round = if has_lease { 0 } else { leader.reads.join() };
        if round > 0 {
            for follower in &mut leader.followers {
                follower.is_due = true;
            }
        }
        Ok(ReadIndex {
            term: leader.term,
            round,
            // A new leader knows the commit index only after its first entry is committed (etcd-io/etcd#7331).
            index: self.commit.max(leader.first),
        })
    }

    /// Returns `true` if the read is confirmed, so that a state machine that has applied the read's index may serve it.
    ///
    /// # Errors
    /// Returns [`ClientError::NotLeader`] if this node is no longer the leader of the term in which the read started.
    pub fn confirm_read(&mut self, read: &ReadIndex) -> Result<bool, ClientError<I>> {
        let me = self.election.node_id();
        let leader = match &mut self.role {
            LogRole::Leader(leader) if leader.term == read.term => leader,
            _ => return Err(self.not_leader()),
        };
        if read.round > leader.reads.confirmed {
            // This node counts as confirming the newest round. No quorum can confirm a round that was not sent, unless
            // this node is alone.
            let round = leader.reads.round;
            leader.reads.confirmed = leader.by_quorum(me, round, |follower| follower.round);
        }
        Ok(read.round <= leader.reads.confirmed && self.commit >= leader.first)
    }

    /// The first entry of this leader's term. Everything that earlier leaders have committed comes before it.
    pub(in crate::raft) fn term_start(&self) -> Option<LogPosition> {
        let LogRole::Leader(leader) = &self.role else {
            return None;
        };
        Some(LogPosition::new(leader.term, leader.first))
    }

    /// A leader that has just been elected refuses requests for a moment. It does not send clients to itself meanwhile.
    pub(in crate::raft) fn not_leader(&self) -> ClientError<I> {
        let leader = self.election.state().leader();
        let leader = leader.filter(|leader| *leader != self.election.node_id());
        ClientError::NotLeader {
            leader: leader.cloned(),
        }
    }
}
