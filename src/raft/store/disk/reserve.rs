//! A file that keeps some room for the time when the disk is full.
//!
//! On a volume that holds only the log, nobody can free space. Clients can delete data, but that takes an election,
//! entries and a snapshot, which all need space first. The node releases half of the reserve automatically. Clients
//! that keep writing use that up too, so the other half is only released by a restart.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use fs4::FileExt;
use redb::{CompactionMode, Database};

use crate::store::files::{is_full, private};

/// The reserve takes this share of the volume, and at most [`MAX`] bytes.
const SHARE: u64 = 8;
const MAX: u64 = 64 << 20;

/// A log with a smaller database needs no reserve yet.
const SMALL_LOG: u64 = 2 << 20;

/// A database is mostly empty if its file exceeds this size plus four times its entries. Rounded pages can double the size of the
/// entries, and the file grows by doubling too.
const MAX_SLACK: u64 = 32 << 20;

#[derive(Clone, Debug)]
pub(super) struct Reserve {
    folder: PathBuf,
    path: PathBuf,
    /// The size of the complete file. 0 if the file system does not tell its size.
    size: u64,
}

impl Reserve {
    /// Gives up the whole reserve if the disk is nearly full.
    pub(super) fn open(folder: &Path) -> Self {
        let size = fs4::total_space(folder).map_or(0, |total| MAX.min(total / SHARE));
        let reserve = Self {
            folder: folder.to_owned(),
            path: folder.join("reserve"),
            size,
        };
        if reserve.available() < size / 2 {
            reserve.shrink(0);
        }
        reserve
    }

    fn available(&self) -> u64 {
        fs4::available_space(&self.folder).unwrap_or(u64::MAX)
    }

    #[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
    fn len(&self) -> u64 {
        fs::metadata(&self.path).map_or(0, |file| file.len())
    }

    #[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
    fn log_len(&self) -> u64 {
        fs::metadata(self.folder.join("log")).map_or(0, |file| file.len())
    }

    #[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
    fn file(&self) -> io::Result<File> {
        private().open(&self.path)
    }

    fn shrink(&self, len: u64) -> bool {
        self.len() > len && self.file().and_then(|file| file.set_len(len)).is_ok()
    }

    /// Returns whether there is more room now.
    pub(super) fn give_half(&self) -> bool {
        self.shrink(self.size / 2)
    }

    /// Gives back the unused pages of the database, if they are more than the disk has free, or if it is mostly empty. Snapshots cannot
    /// use them otherwise, and one page near its end keeps a file at its largest size. Only a database without readers can do this, so it
    /// happens at the start.
    pub(super) fn shrink_database(
        &self,
        database: &mut Database,
        entry_bytes: u64,
    ) -> Result<(), redb::Error> {
        let (len, available) = (self.log_len(), self.available());
        let is_mostly_empty = len > MAX_SLACK + 4 * entry_bytes;
        if len < SMALL_LOG.max(available) && !is_mostly_empty {
            return Ok(());
        }
        let stats = database.begin_write()?.stats()?;
        let used = stats.allocated_pages() * stats.page_size() as u64;
        // The file has holes, so a page that moves can take new room.
        if (is_mostly_empty || len.saturating_sub(used) > available) && 2 * used < available {
            database.compact(CompactionMode::Balanced)?;
        }
        Ok(())
    }

    /// Completes the reserve if the disk can spare it. Otherwise returns how many bytes are free.
    pub(super) fn refill(&self) -> Option<u64> {
        let len = self.len();
        let missing = self.size.checked_sub(len).filter(|missing| *missing > 0)?;
        let available = self.available();
        if available < missing + self.size {
            return Some(available);
        }
        if self.log_len() < SMALL_LOG {
            return None;
        }
        let error = self.file().and_then(|it| it.allocate(self.size)).err()?;
        self.shrink(len);
        // A file system that cannot allocate ahead has no reserve.
        is_full(&error).then_some(available)
    }
}
