//! A simulated node's log and snapshot on disk.

use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;

use super::{Held, LogNode};
use crate::raft::{Batch, Entry, LogStore, MemoryLog, Snapshot, Write};
use crate::sim::protocol::BoxError;
use crate::types::id::Id;

impl<I: Id> LogNode<I> {
    /// Loads what is on the disk at the start.
    pub(super) fn load(&mut self) -> Result<(), BoxError> {
        if let Some((snapshot, data)) = self.store.snapshot() {
            self.base = last_entry_of(snapshot, data)?;
            self.applied.push(self.base);
        }
        let base = self.base();
        let batches = self.store.batches().to_vec();
        let entries = batches.iter().flat_map(Batch::entries);
        for entry in entries.filter(|entry| entry.index > base) {
            self.hold(&entry);
        }
        Ok(())
    }

    fn hold(&mut self, entry: &Entry) {
        let held = self.last_held().followed_by(entry);
        self.held.push(held);
        self.history.push(held);
    }

    /// Takes the next write and applies it to `store`. Some batches come in several parts.
    pub(super) fn next_write(&mut self) -> Result<Option<Write<I>>, BoxError> {
        let Some(write) = self.torn.take().or_else(|| self.raft.poll_write()) else {
            return Ok(None);
        };
        let write = self.tear(write);
        write.apply_to(&mut self.store);
        match &write {
            Write::Append(batch) => batch.entries().for_each(|entry| self.hold(&entry)),
            Write::Truncate(last) => {
                let kept = last.saturating_sub(self.base());
                self.held.truncate(usize::try_from(kept)?);
            }
            Write::Reset(_) => {
                if let Some((snapshot, data)) = self.store.snapshot() {
                    self.base = last_entry_of(snapshot, data)?;
                }
                self.held.clear();
            }
            Write::Save(_)
            | Write::Purge(_)
            | Write::WriteSnapshot(_)
            | Write::InstallSnapshot(_) => {}
        }
        Ok(Some(write))
    }

    /// Splits some batches, so that a crash can leave only the first part on the disk.
    fn tear(&mut self, write: Write<I>) -> Write<I> {
        if let Write::Append(batch) = &write
            && batch.len() > 1
            && self.rng.chance(300)
        {
            let middle = batch.first() + self.rng.below(batch.len() - 1) as u64;
            if let (Some(one), Some(other)) = (batch.up_to(middle), batch.from(middle + 1)) {
                self.torn = Some(Write::Append(other));
                return Write::Append(one);
            }
        }
        write
    }

    /// Ends a flush. On a full disk it fails, as with [`LogStoreError::Full`](crate::raft::LogStoreError::Full).
    pub(super) fn end_flush(&mut self, now: Instant) {
        if stored_bytes(&self.store) <= self.disk_size {
            return self.raft.flushed_at(now);
        }
        self.raft.flush_failed(now);
        self.retry_at = now.checked_add(self.raft.leadership_timeout());
        self.take_snapshot();
    }

    /// Reads what the log wants from its store. Returns whether there was anything.
    pub(super) fn read_store(&mut self) -> Result<bool, BoxError> {
        let mut cx = Context::from_waker(Waker::noop());
        // A store cannot be read while it writes.
        let has_read = self.writing == 0 && self.raft.poll_read().is_some();
        if has_read {
            self.raft.read_from(&mut self.store, &mut cx)?;
        }
        Ok(has_read)
    }

    /// Reads committed entries that the log no longer has in memory.
    pub(super) fn read_committed(&mut self, first: u64) -> Result<Batch, BoxError> {
        let mut cx = Context::from_waker(Waker::noop());
        let Poll::Ready(batch) = self.store.poll_read(&mut cx, first, usize::MAX) else {
            return Err("the in-memory store is not ready".into());
        };
        let committed = batch?.up_to(self.raft.commit());
        committed.ok_or_else(|| "the store returned the wrong entries".into())
    }
}

/// The size of the entries and the snapshot in a store.
pub(in crate::sim) fn stored_bytes<I>(store: &MemoryLog<I>) -> u64 {
    let entries: usize = store.batches().iter().map(Batch::size).sum();
    let snapshot = store.snapshot().map_or(0, |(snapshot, _)| snapshot.len);
    entries as u64 + snapshot
}

/// The last entry in a snapshot. The snapshot's data begins with the digest of that entry.
pub(super) fn last_entry_of(snapshot: &Snapshot, data: &Bytes) -> Result<Held, BoxError> {
    if crc32fast::hash(data) != snapshot.checksum || data.len() as u64 != snapshot.len {
        return Err("the snapshot does not match its checksum".into());
    }
    let digest = data.first_chunk().ok_or("the snapshot is too short")?;
    Ok(Held {
        position: snapshot.position,
        digest: u64::from_be_bytes(*digest),
    })
}
