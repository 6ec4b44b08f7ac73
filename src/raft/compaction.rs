//! Writes a snapshot of [`Client::compact`](super::Client::compact) part by part, so that entries need not wait for it.

use std::time::Instant;

use bytes::Bytes;

use super::error::CompactError;
use super::replication::{PER_NEW_BYTE, Replication};
use super::store::{Snapshot, SnapshotPart};
use crate::runtime::blocking;
use crate::types::id::Id;

/// How many bytes of a snapshot one flush makes durable, if the log does not grow faster and the disk is fast enough.
const PART: u64 = 1 << 20;

/// The maximum size of the last part. That part installs the snapshot, so a node whose disk is full can no longer
/// abandon it.
const LAST_PART: usize = 64 << 10;

/// The pause after each part, as a multiple of the time that the part took. Entries have the disk meanwhile.
const PAUSES: u32 = 2;

/// How many parts of its last snapshot a stopped node writes with one flush.
const PARTS_AT_STOP: u64 = 8;

/// Another thread frees a snapshot from this size on. Freeing 1 GB takes a tenth of a second.
const LARGE: usize = 16 << 20;

#[derive(Debug)]
pub(super) struct Compaction {
    snapshot: Snapshot,
    data: Bytes,
    written: usize,
    /// When the last part was written, and how many bytes of entries had been written by then.
    began: Instant,
    log_bytes: u64,
    /// When the next part may be written. `None`: the last one is not durable yet.
    pub(super) resume: Option<Instant>,
}

impl Compaction {
    pub(super) fn new(snapshot: Snapshot, data: Bytes, log_bytes: u64, now: Instant) -> Self {
        Self {
            snapshot,
            data,
            written: 0,
            began: now,
            log_bytes,
            resume: Some(now),
        }
    }

    /// Writes the next part: some time after the previous one has become durable, or as soon as the log has grown. Returns the result
    /// at the end. `is_last`: the node's exit waits for this snapshot, and no entry needs the disk.
    pub(super) fn advance<I: Id>(
        &mut self,
        core: &mut Replication<I>,
        now: Instant,
        is_last: bool,
    ) -> Option<Result<(), CompactError>> {
        let (pauses, parts) = match is_last {
            true => (0, PARTS_AT_STOP),
            false => (PAUSES, 1),
        };
        if self.resume.is_none() && core.can_compact() {
            let took = now.saturating_duration_since(self.began);
            self.resume = now.checked_add(took * pauses);
        }
        let log_bytes = core.written_bytes();
        let share = (log_bytes - self.log_bytes).saturating_mul(PER_NEW_BYTE);
        let least = (core.max_flush() / 2).clamp(LAST_PART as u64, PART) * parts;
        if self.resume? > now && share < least {
            return None;
        }
        let (start, rest) = (self.written, self.data.len() - self.written);
        let len = match usize::try_from(share.max(least)) {
            _ if rest <= LAST_PART => rest,
            len => len.unwrap_or(usize::MAX).min(rest - 1),
        };
        let mut data = self.data.slice(start..start + len);
        if len == rest {
            // A copy, so that the last flush does not have to free the memory of the whole snapshot.
            data = Bytes::copy_from_slice(&data);
        }
        match core.compact(&SnapshotPart::new(self.snapshot, start as u64, data)) {
            Ok(()) if len < rest => {
                self.written += len;
                (self.began, self.resume, self.log_bytes) = (now, None, log_bytes);
                None
            }
            Ok(()) => Some(Ok(())),
            Err(error) => {
                core.discard_unfinished_snapshot();
                Some(Err(error))
            }
        }
    }
}

impl Drop for Compaction {
    fn drop(&mut self) {
        if self.data.len() >= LARGE {
            let data = std::mem::take(&mut self.data);
            // If no thread can be started, this call frees it.
            let _ = blocking::run("log-free", move || drop(data));
        }
    }
}
