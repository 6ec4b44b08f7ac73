//! A database file whose writes wait when the disk is full, instead of failing.
//!
//! After a failed write, the database must be closed and repaired, which needs room too. So the writing thread reports
//! the full disk and waits until the store asks it to try again. The database never notices.

use std::fs::File;
use std::io;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};
use tokio::sync::{mpsc, oneshot};

use super::error::DiskLogError;
use super::folder::LogFolder;
use super::reserve::Reserve;
use crate::store::files::is_full;

/// A write that waits because the disk is full, or because a file is lost.
#[derive(Debug)]
pub(super) struct BlockedWrite {
    pub(super) error: DiskLogError,
    /// Send to try again. Drop to give up.
    pub(super) retry: oneshot::Sender<()>,
}

/// Reports writes to a full disk, and waits for the answer.
#[derive(Clone, Debug)]
pub(super) struct FullDiskWaiter {
    reports: mpsc::Sender<BlockedWrite>,
    directory: PathBuf,
    /// A write waits only during a flush, because only then does the store poll for reports. The thread for reads can write too: to make
    /// room in its cache, the database writes out pages that the last commit left there. During a flush, such a write waits like any other.
    /// At other times it fails, and the database ignores the error and keeps the page in memory.
    is_flushing: Arc<AtomicBool>,
    /// The file of an incomplete snapshot, and whether it was given up during this flush.
    part: PathBuf,
    is_part_discarded: Arc<AtomicBool>,
    reserve: Reserve,
}

impl FullDiskWaiter {
    /// A waiter, and the receiver of its reports.
    pub(super) fn new(folder: &LogFolder) -> (Self, mpsc::Receiver<BlockedWrite>) {
        let (reports, blocked) = mpsc::channel(1);
        let waiter = Self {
            reports,
            directory: folder.path.clone(),
            is_flushing: Arc::default(),
            part: folder.part.clone(),
            is_part_discarded: Arc::default(),
            reserve: folder.reserve.clone(),
        };
        (waiter, blocked)
    }

    /// Sets whether writes wait when the disk is full. Otherwise they fail.
    pub(super) fn set_flushing(&self, is_flushing: bool) {
        self.is_flushing.store(is_flushing, Ordering::Relaxed);
        self.is_part_discarded.store(false, Ordering::Relaxed);
    }

    /// Gives the room of the incomplete snapshot to the flush that waits.
    pub(super) fn discard_part(&self) {
        self.is_part_discarded.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_part_discarded(&self) -> bool {
        self.is_part_discarded.load(Ordering::Relaxed)
    }

    /// Reports the error, and returns `true` when the store wants to try again.
    pub(super) fn wait(&self, error: DiskLogError) -> bool {
        let (retry, answer) = oneshot::channel();
        let blocked = BlockedWrite { error, retry };
        // A report that is sent while the store is being dropped can stay in the queue, where nobody would answer or drop it.
        let is_delivered = self.reports.blocking_send(blocked).is_ok() && !self.reports.is_closed();
        is_delivered && answer.blocking_recv().is_ok()
    }

    /// Repeats a write while the disk is full and the store wants to try again.
    #[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
    pub(super) fn write<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let mut is_reported = false;
        loop {
            let error = match write() {
                Err(error) if is_full(&error) && self.is_flushing.load(Ordering::Relaxed) => error,
                done => return done,
            };
            if is_reported && self.reserve.give_half() {
                continue;
            }
            let (kind, path) = (error.kind(), self.directory.clone());
            if !self.wait(DiskLogError::Full {
                path,
                source: error,
            }) {
                return Err(kind.into());
            }
            is_reported = true;
            if self.is_part_discarded() {
                // Without a file, there is nothing to free.
                let _ = File::options().write(true).truncate(true).open(&self.part);
            }
        }
    }
}

/// The file of the database.
#[derive(Debug)]
pub(super) struct DatabaseFile<B = FileBackend> {
    file: B,
    waiter: FullDiskWaiter,
}

impl DatabaseFile {
    pub(super) fn new(file: File, waiter: FullDiskWaiter) -> Self {
        let file = FileBackend::new(file);
        Self { file, waiter }
    }
}

#[cfg(test)]
impl<B> DatabaseFile<B> {
    pub(super) fn over(file: B, waiter: FullDiskWaiter) -> Self {
        Self { file, waiter }
    }
}

/// Adds the position in the file to an error.
fn at(offset: u64, action: &str, error: &io::Error) -> BackendError {
    io::Error::new(error.kind(), format!("{action} byte {offset}: {error}")).into()
}

impl<B: StorageBackend> StorageBackend for DatabaseFile<B> {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let read = self.file.read(offset, out);
        read.map_err(|error| at(offset, "reading at", &error.into()))
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let set = self.waiter.write(|| Ok(self.file.set_len(len)?));
        set.map_err(|error| at(len, "growing the file to", &error))
    }

    /// Never tries again: a failed sync can lose data, and the next sync would report success.
    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let written = self.waiter.write(|| Ok(self.file.write(offset, data)?));
        written.map_err(|error| at(offset, "writing at", &error))
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}
