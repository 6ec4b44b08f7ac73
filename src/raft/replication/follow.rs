//! The follower: it takes entries from its leader, and responds when they are durable (paper 5.3).

use std::time::Instant;

use super::snapshot::SnapshotReceiver;
use super::{Discarded, LogRole, Replication};
use crate::election::MessageFault;
use crate::raft::entry::Batch;
use crate::raft::message::{
    AppendEntries, AppendEntriesResponse, Conflict, InstallSnapshot, InstallSnapshotResponse,
    LogHeader, RaftMessage,
};
use crate::raft::store::Snapshot;
use crate::types::id::Id;
use crate::types::message::{LogPosition, MsgRouter};

#[derive(Clone, Debug, Default)]
pub(super) struct FollowerState {
    pub(super) term: u64,
    /// Up to this index, the log matches the log of this term's leader.
    pub(super) matched: u64,
    /// The commit index of this term's leader, as it said itself. This follower's log may end earlier.
    pub(super) leader_commit: u64,
    /// The last index that this follower has acknowledged.
    acknowledged: u64,
    /// The leader waits for a response.
    pub(super) must_respond: bool,
    conflict: Option<Conflict>,
    /// The newest read round that the leader has sent, and the one that was confirmed.
    round: u64,
    confirmed_round: u64,
    /// The response to the newest part of a snapshot, without its header.
    pub(super) received: Option<ReceivedParts>,
    pub(super) incoming: Option<SnapshotReceiver>,
}

/// The follower's response about a snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReceivedParts {
    pub(super) snapshot: Snapshot,
    pub(super) bytes: u64,
    pub(super) attempt: u32,
    pub(super) is_incomplete: bool,
}

impl FollowerState {
    /// After a restart. The node responds to its leader at once. The leader may have announced the commit index before
    /// the restart, and would not repeat it.
    pub(super) fn restarted(term: u64) -> Self {
        Self {
            must_respond: true,
            ..Self::new(term, None)
        }
    }

    /// In a new term. The new leader may have the same snapshot, so the parts that have arrived are kept.
    pub(super) fn new(term: u64, incoming: Option<SnapshotReceiver>) -> Self {
        Self {
            term,
            incoming,
            ..Self::default()
        }
    }

    pub(super) fn round(&self) -> u64 {
        self.round
    }
}

impl<I: Id> Replication<I> {
    /// Appends the leader's entries, or responds with a [`Conflict`].
    // Inlined so that the message is not moved.
    #[inline(always)]
    pub(super) fn on_append_entries(
        &mut self,
        now: Instant,
        from: &I,
        append: AppendEntries,
    ) -> Result<(), Discarded> {
        let AppendEntries {
            header,
            previous,
            commit,
            entries,
        } = append;
        self.check_leader(from, header)?;
        if let LogRole::Follower(follower) = &mut self.role {
            follower.leader_commit = follower.leader_commit.max(commit);
        }
        let has_entries = entries.is_some();
        let last = entries.as_ref().map_or(previous.index, Batch::last);
        if let Some(batch) = &entries {
            self.check(previous, batch)?;
        }
        if previous.index > self.commit && !self.terms.has(previous) {
            self.reject(previous);
            return Ok(());
        }
        let own_term = self.terms.term_at(previous.index);
        if own_term.is_some_and(|term| term != previous.term) {
            // Both entries are committed, and differ. One of the logs is damaged, or belongs to another cluster.
            let fault = MessageFault::ConflictingLog;
            if self.election.count_fault(now, fault).is_some() {
                tracing::error!(
                    node = ?self.election.node_id(), leader = ?from, index = previous.index, ?own_term, leader_term = previous.term,
                    "the leader's log conflicts with a committed entry: ignoring the message"
                );
            }
            return Err(Discarded::Malformed);
        }
        if let Some(uncommitted) = entries.and_then(|batch| batch.into_from(self.commit + 1)) {
            self.accept(uncommitted)?;
        }
        let LogRole::Follower(follower) = &mut self.role else {
            return Err(Discarded::Stale);
        };
        let matched = last.min(self.terms.last().index);
        follower.matched = follower.matched.max(matched);
        // The snapshot that is arriving is not needed if the log now has all its entries. A late message alone does not prove
        // that, so it must not discard the parts.
        let is_needless =
            |incoming: &mut SnapshotReceiver| incoming.snapshot.position.index <= matched;
        follower.incoming.take_if(is_needless);
        // Entries after `matched` may be replaced, whatever the leader has committed (scylladb#10578).
        let commit = commit.min(follower.matched);
        // An announcement of the commit index needs no response. If the leader needs one after all, it asks after its next
        // heartbeat.
        let only_announces =
            !has_entries && previous.index == follower.acknowledged && commit > self.commit;
        follower.must_respond |= !only_announces;
        self.commit = self.commit.max(commit);
        Ok(())
    }

    /// How far this term's leader has brought this follower. A message that brings it further resets the election timer, like a
    /// heartbeat. Any other one may be an old one that was delivered again.
    pub(super) fn heard(&self) -> (u64, u64, u64, u64) {
        let LogRole::Follower(follower) = &self.role else {
            return Default::default();
        };
        let received = follower.incoming.as_ref().map_or(0, |it| it.received);
        (follower.round, follower.matched, self.commit, received)
    }

    /// Accepts messages of this term's leader only.
    fn check_leader(&mut self, from: &I, header: LogHeader) -> Result<(), Discarded> {
        let LogRole::Follower(follower) = &mut self.role else {
            return Err(Discarded::Malformed);
        };
        if self.election.state().leader() != Some(from) {
            return Err(Discarded::Stale);
        }
        follower.round = follower.round.max(header.round);
        Ok(())
    }

    /// Rejects a batch that no correct leader sends.
    fn check(&self, previous: LogPosition, batch: &Batch) -> Result<(), Discarded> {
        let follows =
            batch.first() == previous.index.saturating_add(1) && batch.term() >= previous.term;
        // Terms never decrease, so no entry after the last committed one has an older term.
        let min_term = self.terms.term_at(self.commit).unwrap_or_default().max(1);
        let is_too_old = batch.last() > self.commit && batch.term() < min_term;
        if !follows || is_too_old || batch.term() > self.election.state().term() {
            return Err(Discarded::Malformed);
        }
        Ok(())
    }

    fn reject(&mut self, previous: LogPosition) {
        let hint = self.terms.last_match(previous);
        if let LogRole::Follower(follower) = &mut self.role {
            follower.must_respond = true;
            follower.conflict = Some(Conflict {
                previous: previous.index,
                hint,
            });
        }
    }

    /// Appends the new entries of a batch, and removes entries that conflict with it (paper figure 2, `AppendEntries`
    /// rules 3 and 4).
    fn accept(&mut self, batch: Batch) -> Result<(), Discarded> {
        let known = batch.last().min(self.terms.last().index);
        let mut first = known + 1;
        if batch.first() <= known
            && let Some(other) = self
                .terms
                .first_mismatch(batch.term(), batch.first(), known)
        {
            // The batch has no committed entries, so none are removed.
            self.truncate(other - 1);
            first = other;
        }
        let Some(new) = batch.into_from(first) else {
            return Ok(());
        };
        let max = self.limits.uncommitted.max(1);
        if self.tail.bytes() >= max && self.tail.bytes_after(self.store.durable()) >= max {
            // The disk is slower than the leader, which will send the entries again.
            return Err(Discarded::Busy);
        }
        self.terms.extend(new.term(), new.len() as u64);
        self.sizes.extend(new.last(), new.size() as u64);
        self.tail.push(new);
        self.election.set_position(self.terms.last());
        Ok(())
    }

    fn truncate(&mut self, last: u64) {
        self.terms.truncate(last);
        self.sizes.truncate(last);
        self.tail.truncate(last);
        self.store.truncate(last);
        self.election.set_position(self.terms.last());
    }

    /// The next response to the leader. It only acknowledges durable entries (thesis 10.2.1).
    #[inline(always)]
    pub(super) fn next_to_leader(&mut self) -> Option<MsgRouter<I, RaftMessage<I>>> {
        let header = self.header();
        let LogRole::Follower(follower) = &mut self.role else {
            return None;
        };
        let matched = follower.matched.min(self.store.durable());
        let has_response = follower.must_respond && matched == follower.matched
            || matched > follower.acknowledged
            || follower.round > follower.confirmed_round
            || follower.conflict.is_some();
        let leader = self.election.state().leader()?;
        if has_response {
            follower.must_respond &= matched < follower.matched;
            follower.acknowledged = matched;
            follower.confirmed_round = follower.round;
            let response = AppendEntriesResponse {
                header,
                matched,
                commit: self.commit,
                conflict: follower.conflict.take(),
            };
            return Some(MsgRouter::ToNode(
                leader.clone(),
                RaftMessage::AppendEntriesResponse(response),
            ));
        }
        // The leader sends only a few parts ahead of the responses. So a slow disk slows it down.
        let received = follower
            .received
            .take_if(|_| self.store.has_durable_parts())?;
        let response = InstallSnapshotResponse {
            header,
            snapshot: received.snapshot,
            received: received.bytes,
            attempt: received.attempt,
            is_incomplete: received.is_incomplete,
        };
        Some(MsgRouter::ToNode(
            leader.clone(),
            RaftMessage::InstallSnapshotResponse(response),
        ))
    }

    /// Handles a part of the leader's snapshot.
    pub(super) fn on_install_snapshot(
        &mut self,
        from: &I,
        install: &InstallSnapshot,
    ) -> Result<(), Discarded> {
        self.check_leader(from, install.header)?;
        let position = install.part.snapshot.position;
        let end = position.index;
        // A snapshot has only committed entries. If the log has the last one of them, it has them all.
        if end > self.commit && !self.terms.has(position) {
            return self.receive_part(install);
        }
        self.commit = self.commit.max(end);
        if let LogRole::Follower(follower) = &mut self.role {
            follower.matched = follower.matched.max(end);
            follower.must_respond = true;
        }
        Ok(())
    }
}
