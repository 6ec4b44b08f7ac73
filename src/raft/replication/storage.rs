//! How the log uses its [`LogStore`]: writes, flushes, and reads for followers.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::progress::Read;
use super::{LogRole, Replication};
use crate::raft::entry::Batch;
use crate::raft::pace::Pace;
use crate::raft::store::{LogStore, LogStoreError, Write, checked_part};
use crate::types::id::Id;

/// Writing the bytes of one flush should take `leadership_timeout / SHARE`. A flush cannot be interrupted, so votes and
/// small commands wait for it. Without a limit, 300 busy clients make a flush take seconds, and the leader mistakes its
/// healthy disk for a stalled one. With a twelfth, an import took three times as long on a disk with 100 operations per
/// second.
const SHARE: u32 = 8;

/// The most bytes of a flush before the speed of the disk is known.
const FIRST_FLUSH: usize = 256 << 10;

/// How many bytes of a snapshot are written for each byte by which the log grows meanwhile. So a snapshot is complete before the log has
/// grown by half its size, and clients pay for it at most twice what their own writes cost.
pub(in crate::raft) const PER_NEW_BYTE: u64 = 2;

impl<I: Id> Replication<I> {
    /// Passes pending writes to the store, up to [the size limit of one flush](Self::flushed_at). The writes become
    /// durable with the next flush.
    pub fn write_to(&mut self, store: &mut impl LogStore<I>) {
        while let Some(write) = self.write_before_entries() {
            write.apply_to(store);
        }
        while let Some(batch) = self.next_entries() {
            store.append(batch);
        }
        if let Some(write) = self.store.next_purge() {
            write.apply_to(store);
        }
    }

    /// Returns the next write as a value. [`write_to`](Self::write_to) does the same without copies.
    #[doc(hidden)]
    pub fn poll_write(&mut self) -> Option<Write<I>> {
        if let Some(write) = self.write_before_entries() {
            return Some(write);
        }
        if let Some(batch) = self.next_entries() {
            return Some(Write::Append(batch.clone()));
        }
        self.store.next_purge()
    }

    fn write_before_entries(&mut self) -> Option<Write<I>> {
        let hard_state = self.election.state().hard_state();
        self.store.next_write(hard_state)
    }

    /// The next batch to write. It counts as written.
    fn next_entries(&mut self) -> Option<&Batch> {
        self.close_batch();
        let first = self.store.written() + 1;
        if first > self.terms.last().index || self.is_flush_full() {
            return None;
        }
        let batch = self.tail.batch_starting_at(first)?;
        self.store.append(batch);
        Some(batch)
    }

    /// Whether more entries must wait in memory for a later flush. One batch always fits.
    fn is_flush_full(&self) -> bool {
        let entries = self.store.waiting_bytes();
        let parts = || u64::from(self.own_snapshot.is_some()) * PER_NEW_BYTE * entries;
        entries > 0 && entries + parts() >= self.max_flush()
    }

    /// How many bytes one flush should hold.
    pub(in crate::raft) fn max_flush(&self) -> u64 {
        self.store.max_flush()
    }

    pub(in crate::raft) fn first_flush(&self) -> u64 {
        self.limits.message.min(FIRST_FLUSH) as u64
    }

    /// How many bytes of entries the store has taken so far.
    pub(in crate::raft) fn written_bytes(&self) -> u64 {
        self.store.written_bytes()
    }

    /// The last entry that is committed and durable here, and the bytes after it. `None` if this node does not lead.
    pub(in crate::raft) fn backlog(&self) -> Option<(u64, u64)> {
        let done = self.store.durable().min(self.commit);
        let bytes = self.tail.bytes_after(done) + self.open_batch.size() as u64;
        matches!(self.role, LogRole::Leader(_)).then_some((done, bytes))
    }

    /// Returns `true` if there are writes to flush, and no flush is running.
    #[must_use]
    pub fn wants_flush(&self) -> bool {
        self.store.wants_flush()
    }

    /// Reports that the store is starting to flush everything written so far.
    pub fn begin_flush(&mut self, now: Instant) {
        self.store.begin_flush(now);
    }

    /// Reports that the flush succeeded at `now`. Does nothing if no flush is in progress.
    ///
    /// The node uses the timing to estimate the speed of the disk, and keeps later flushes small enough that a loaded
    /// disk is not mistaken for a stalled one.
    pub fn flushed_at(&mut self, now: Instant) {
        let initial = Pace::new(self.leadership_timeout / SHARE, self.first_flush());
        self.store.measure_flush(now, initial);
        self.flushed();
    }

    /// Reports that the flush succeeded. Prefer [`flushed_at`](Self::flushed_at), because the node cannot limit the
    /// size of flushes without their timing.
    pub fn flushed(&mut self) {
        if self.store.end_flush() {
            let durable = self.store.durable();
            self.tail.join(durable);
            self.tail.shrink(durable, self.limits.cache);
            self.commit_by_quorum();
        }
    }

    /// Reports that the flush failed.
    ///
    /// A leader steps down, and an unfinished snapshot is abandoned. The node then [wants another
    /// flush](Self::wants_flush) of the same writes.
    pub fn flush_failed(&mut self, now: Instant) {
        self.store.fail_flush();
        if let Some(own) = &self.own_snapshot {
            self.store.mark_too_large(own.snapshot);
        }
        self.discard_unfinished_snapshot();
        self.step_down(now);
        self.follow_election();
    }

    /// See [`Election::note_store_wait`](crate::election::Election::note_store_wait).
    pub(in crate::raft) fn note_store_wait(&mut self, now: Instant, waited: Duration) {
        self.election.note_store_wait(now, waited);
    }

    /// When a leader must step down because its flush takes too long. Its heartbeats do not need the disk, so no other
    /// node would notice (hashicorp/raft#503).
    pub(super) fn flush_deadline(&self) -> Option<Instant> {
        let leads = matches!(self.role, LogRole::Leader(_));
        let began = self.store.flush_awaited_since().filter(|_| leads)?;
        // A single entry can be many times as large as a flush should be.
        let excess = (self.store.flushing_bytes() / self.max_flush()).saturating_sub(1);
        let more = match excess {
            0 => Duration::ZERO,
            _ => (self.leadership_timeout / 3).saturating_mul(u32::try_from(excess).ok()?),
        };
        began.checked_add(self.leadership_timeout.saturating_add(more))
    }

    /// Whether [`read_from`](Self::read_from) has left a read pending.
    pub(in crate::raft) fn is_reading(&self) -> bool {
        matches!(&self.role, LogRole::Leader(leader) if leader.reading_for.is_some())
    }

    /// Reads the entries and snapshot parts that followers need and that are no longer in memory. If a read is pending,
    /// the store wakes the task of `cx` when it can make progress.
    ///
    /// # Errors
    /// Returns an error if the store failed, or returned data that was never written. The node cannot continue after
    /// that.
    pub fn read_from(
        &mut self,
        store: &mut impl LogStore<I>,
        cx: &mut Context<'_>,
    ) -> Result<(), LogStoreError> {
        while let Some(read) = self.poll_read() {
            match read {
                Read::Entries { first, max_bytes } => {
                    let Poll::Ready(batch) = store.poll_read(cx, first, max_bytes) else {
                        break;
                    };
                    let batch = self.checked_entries(first, &batch?, u64::MAX)?;
                    self.entries_read(batch);
                }
                Read::Snapshot { offset, max_bytes } => {
                    let Poll::Ready(data) = store.poll_read_snapshot(cx, offset, max_bytes) else {
                        break;
                    };
                    let data = match &self.snapshot {
                        Some(snapshot) => checked_part(snapshot, offset, data?)?.data,
                        None => data?,
                    };
                    self.snapshot_read(offset, data);
                }
            }
        }
        Ok(())
    }

    /// Returns the next read for a follower. It stays the same until it is done or no longer needed.
    #[doc(hidden)]
    pub fn poll_read(&mut self) -> Option<Read> {
        let (leader, log) = self.leader_and_log()?;
        let previous = leader.reading_for.take();
        let followers = || leader.followers.iter();
        let same = followers().find(|follower| previous.as_ref() == Some(&follower.id));
        let mut reads = same
            .into_iter()
            .chain(followers())
            .filter_map(|follower| Some((follower.next_read(&log)?, &follower.id)));
        let (read, id) = reads.next()?;
        leader.reading_for = Some(id.clone());
        Some(read)
    }

    /// Takes the entries that the last [`poll_read`](Self::poll_read) asked for.
    #[doc(hidden)]
    pub fn entries_read(&mut self, batch: Batch) {
        if let LogRole::Leader(leader) = &mut self.role
            && let Some(id) = leader.reading_for.take()
            && self.terms.term_at(batch.last()) == Some(batch.term())
            && let Some(follower) = leader.follower(&id)
        {
            follower.entries_read(batch);
        }
    }

    /// Takes the part of the snapshot that the last [`poll_read`](Self::poll_read) asked for.
    #[doc(hidden)]
    pub fn snapshot_read(&mut self, offset: u64, data: Bytes) {
        let snapshot = self.snapshot;
        if let LogRole::Leader(leader) = &mut self.role
            && let Some(id) = leader.reading_for.take()
            && let Some(follower) = leader.follower(&id)
        {
            follower.snapshot_read(snapshot, offset, data);
        }
    }

    /// Whether the membership is on this node's disk and on another one, so that an operator may act on it.
    pub(crate) fn is_membership_safe(&self) -> bool {
        self.is_saved() && self.election.is_membership_shared()
    }

    /// Purges the first entry, so that a restart and a new member start from the snapshot. A replay of the whole log would let a release
    /// with another `Default` or `apply` change the state that the snapshot protects.
    pub(in crate::raft) fn start_from_snapshot(&mut self) {
        if self.terms.purged().index == 0 && self.snapshot.is_some() && self.store.written() > 0 {
            self.terms.purge(1);
            self.sizes.purge(1);
            self.store.purge(self.terms.purged());
        }
    }

    /// Whether everything is written and durable.
    pub(in crate::raft) fn is_flushed(&self) -> bool {
        self.store.is_idle()
    }

    /// Whether the newest snapshot can be read from the store.
    pub(in crate::raft) fn has_installed_snapshot(&self) -> bool {
        self.store.has_installed_snapshot()
    }
}
