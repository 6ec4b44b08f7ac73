//! Snapshots: of this node's own state machine, and from its leader.

use super::follow::ReceivedParts;
use super::progress::FollowerProgress;
use super::{Discarded, LogRole, Replication};
use crate::raft::entry::MAX_PROPOSAL_INDEX;
use crate::raft::error::CompactError;
use crate::raft::message::InstallSnapshot;
use crate::raft::sizes::Sizes;
use crate::raft::store::{Snapshot, SnapshotPart};
use crate::types::id::Id;

/// Checks the parts of a snapshot: their order, and the checksum of the whole.
#[derive(Clone, Debug)]
pub(super) struct SnapshotReceiver {
    pub(super) snapshot: Snapshot,
    pub(super) received: u64,
    checksum: crc32fast::Hasher,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartCheck {
    /// The part is not the next one.
    OutOfOrder,
    Next,
    Last,
    /// It is the last part, and the snapshot does not match its checksum.
    Corrupt,
}

impl SnapshotReceiver {
    fn new(snapshot: Snapshot) -> Self {
        Self {
            snapshot,
            received: 0,
            checksum: crc32fast::Hasher::new(),
        }
    }

    fn receive(&mut self, part: &SnapshotPart) -> PartCheck {
        let only_asks = part.data.is_empty() && self.received < self.snapshot.len;
        if part.offset != self.received || only_asks {
            return PartCheck::OutOfOrder;
        }
        self.checksum.update(&part.data);
        self.received = part.end();
        if self.received < self.snapshot.len {
            PartCheck::Next
        } else if self.checksum.clone().finalize() == self.snapshot.checksum {
            PartCheck::Last
        } else {
            PartCheck::Corrupt
        }
    }
}

impl<I: Id> Replication<I> {
    /// Handles a part of a snapshot that ends after the last committed entry.
    pub(super) fn receive_part(&mut self, install: &InstallSnapshot) -> Result<(), Discarded> {
        let part = &install.part;
        let snapshot = part.snapshot;
        let position = snapshot.position;
        // The snapshot contains all committed entries, and terms never decrease.
        let min_term = self.terms.term_at(self.commit).unwrap_or_default().max(1);
        let is_malformed = position.term < min_term
            || position.term > self.election.state().term()
            || position.index >= MAX_PROPOSAL_INDEX
            || part.end() > snapshot.len;
        if is_malformed {
            return Err(Discarded::Malformed);
        }
        if self.store.has_queued_install() {
            return Err(Discarded::Busy);
        }
        if self.store.part_bytes() >= self.limits.uncommitted.max(1) {
            // The disk is slower than the leader, which will send the part again.
            return Err(Discarded::Busy);
        }
        let LogRole::Follower(follower) = &mut self.role else {
            return Err(Discarded::Stale);
        };
        let is_new = |incoming: &SnapshotReceiver| incoming.snapshot != snapshot;
        if follower.incoming.as_ref().is_none_or(is_new) {
            // The store can write only one snapshot at a time, and the node's own one is older.
            self.own_snapshot = None;
            follower.incoming = Some(SnapshotReceiver::new(snapshot));
        }
        let Some(incoming) = &mut follower.incoming else {
            return Ok(());
        };
        let check = incoming.receive(part);
        let is_corrupt = check == PartCheck::Corrupt;
        let bytes = if is_corrupt { 0 } else { incoming.received };
        follower.received = Some(ReceivedParts {
            snapshot,
            bytes,
            attempt: install.attempt,
            is_incomplete: part.offset > bytes,
        });
        match check {
            PartCheck::OutOfOrder => {}
            PartCheck::Corrupt => {
                follower.incoming = None;
                return Err(Discarded::Malformed);
            }
            PartCheck::Next => self.store.write_part(part),
            PartCheck::Last => {
                follower.incoming = None;
                self.store.write_part(part);
                self.install(snapshot);
            }
        }
        Ok(())
    }

    /// Replaces the log with the leader's snapshot.
    fn install(&mut self, snapshot: Snapshot) {
        let position = snapshot.position;
        self.store.install(snapshot);
        self.snapshot = Some(snapshot);
        self.store.reset(position, self.commit);
        self.terms.reset(position);
        self.sizes = Sizes::new(position.index);
        self.tail.clear();
        self.election.set_position(position);
        if let LogRole::Follower(follower) = &mut self.role {
            follower.matched = follower.matched.max(position.index);
            follower.must_respond = true;
        }
        self.commit = position.index;
    }

    /// Stores one part of a snapshot of this node's own state machine.
    ///
    /// Pass the parts in order. The last part purges the entries that the snapshot replaces.
    ///
    /// # Errors
    /// Returns an error if the part was not accepted. After [`CompactError::Busy`], retry the same part later. After
    /// any other error, start over with a newer snapshot.
    pub fn compact(&mut self, part: &SnapshotPart) -> Result<(), CompactError> {
        let position = part.snapshot.position;
        let installed = self.snapshot.map_or(0, |snapshot| snapshot.position.index);
        let is_in_range = position.index > installed && position.index <= self.commit;
        if !is_in_range || !self.terms.has(position) {
            return Err(CompactError::Position {
                index: position.index,
                installed,
                commit: self.commit,
            });
        }
        if self.is_snapshot_in_use() || !self.can_compact() {
            return Err(CompactError::Busy);
        }
        if part.end() > part.snapshot.len {
            return Err(CompactError::Order);
        }
        let is_first = part.offset == 0 && !part.data.is_empty() || part.snapshot.len == 0;
        if is_first {
            self.store.check_room_for(part.snapshot);
        }
        if self.store.is_too_large(part.snapshot) {
            return Err(CompactError::Full);
        }
        if is_first {
            self.own_snapshot = Some(SnapshotReceiver::new(part.snapshot));
        }
        let own = self.own_snapshot.as_mut();
        let own = own.filter(|own| own.snapshot == part.snapshot);
        let check = own.ok_or(CompactError::Order)?.receive(part);
        match check {
            PartCheck::OutOfOrder => return Err(CompactError::Order),
            PartCheck::Corrupt => {
                self.own_snapshot = None;
                return Err(CompactError::Checksum);
            }
            PartCheck::Next => self.store.write_part(part),
            PartCheck::Last => {
                self.own_snapshot = None;
                self.store.write_part(part);
                self.store.install(part.snapshot);
                self.snapshot = Some(part.snapshot);
                self.purge_old_entries();
            }
        }
        Ok(())
    }

    /// Returns `true` if [`compact`](Self::compact) can accept another part.
    ///
    /// It accepts one part per flush, because a flush that synced many parts would delay the entries in that flush.
    #[must_use]
    pub fn can_compact(&self) -> bool {
        self.store.has_durable_parts() && !self.store.has_queued_install()
    }

    /// Gives back the room of a snapshot that is not complete. One that is arriving from the leader stays: the node cannot go on without it.
    pub(in crate::raft) fn discard_unfinished_snapshot(&mut self) {
        if !matches!(&self.role, LogRole::Follower(follower) if follower.incoming.is_some()) {
            self.own_snapshot = None;
            self.store.discard_parts();
        }
    }

    /// Takes the value of [`LogStore::room_left`](crate::raft::LogStore::room_left).
    pub(in crate::raft) fn set_room_left(&mut self, room: Option<u64>) {
        self.store.set_room_left(room);
        if room.is_some() {
            self.purge_old_entries();
        }
    }

    /// Whether the installed snapshot is on its way to a live follower, or one is on its way to this node.
    ///
    /// A follower can take forever, so a leader does not wait for it when the log has grown
    /// [too much](Self::catch_up_bytes). The follower then gets the new snapshot.
    fn is_snapshot_in_use(&self) -> bool {
        match &self.role {
            LogRole::Follower(follower) => follower.incoming.is_some(),
            LogRole::Leader(_) => {
                let start = self.snapshot.map_or(0, |snapshot| snapshot.position.index);
                self.sizes.after(start) < self.catch_up_bytes()
                    && self.live_followers().any(FollowerProgress::needs_snapshot)
            }
        }
    }

    /// How many bytes of entries the log keeps for followers that are behind. Up to the size of the snapshot, sending entries
    /// is faster than sending another snapshot.
    fn catch_up_bytes(&self) -> u64 {
        let snapshot = self.snapshot.map_or(0, |snapshot| snapshot.len);
        snapshot.max(self.limits.trailing)
    }

    /// Whether this node leads a member that is unreachable or needs a snapshot.
    pub(in crate::raft) fn has_absent_follower(&self) -> bool {
        let mut followers = self.follower_progress().iter();
        followers.any(|it| it.needs_snapshot() || !self.is_live(it))
    }

    pub(in crate::raft) fn followers_that_need_a_snapshot(&self) -> impl Iterator<Item = &I> {
        let followers = self.follower_progress().iter();
        followers.filter(|it| it.needs_snapshot()).map(|it| &it.id)
    }

    fn live_followers(&self) -> impl Iterator<Item = &FollowerProgress<I>> {
        self.follower_progress()
            .iter()
            .filter(|it| self.is_live(it))
    }

    fn is_live(&self, follower: &FollowerProgress<I>) -> bool {
        let live = self.election.state().followers();
        live.binary_search(&follower.id).is_ok()
    }

    fn follower_progress(&self) -> &[FollowerProgress<I>] {
        match &self.role {
            LogRole::Leader(leader) => &leader.followers,
            LogRole::Follower(_) => &[],
        }
    }

    /// Purges the entries that are in the snapshot, except for
    /// [`LogLimits::trailing`](crate::raft::LogLimits::trailing) and for those that a live follower is reading. A nearly full disk keeps
    /// neither.
    fn purge_old_entries(&mut self) {
        let Some(snapshot) = self.snapshot else {
            return;
        };
        let end = snapshot.position.index;
        let trailing = self.sizes.start_of(end, self.limits.trailing);
        let keeps_some = self.limits.trailing > 0;
        let is_reading =
            |it: &FollowerProgress<I>| keeps_some && !it.needs_snapshot() && it.matched < trailing;
        let index = if self.store.is_nearly_full() && self.limits.trailing < u64::MAX {
            end
        } else if self.live_followers().any(is_reading) {
            self.sizes.start_of(end, self.catch_up_bytes())
        } else {
            trailing
        };
        // The store cannot purge entries that were never written to it.
        let index = index.min(self.store.written());
        if index > self.terms.purged().index {
            self.terms.purge(index);
            self.sizes.purge(index);
            self.store.purge(self.terms.purged());
        }
    }
}
