//! Notices if the files of an open log are deleted, moved or replaced.
//!
//! On Unix, writes to a deleted file still succeed, so the node would acknowledge entries that its next start does not find. Each flush
//! therefore waits while a file is lost. A lost snapshot is written again instead, because the store still has it open.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::error::DiskLogError;
use super::folder::LogFolder;
use super::snapshots::InstalledSnapshot;
use crate::diagnostics::notices::Notices;
use crate::runtime::clock::now;

/// The time between two checks of an idle log.
pub(super) const PERIOD: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct FileWatch {
    /// The files that stay open, each with its inode.
    files: Vec<(PathBuf, u64)>,
    /// The installed snapshot and its path. The channel only serves as a cell.
    snapshot: watch::Sender<Option<(PathBuf, Arc<InstalledSnapshot>)>>,
}

impl FileWatch {
    pub(super) fn new(folder: &LogFolder, snapshot: Option<&Arc<InstalledSnapshot>>) -> Arc<Self> {
        let paths = [&folder.log, &folder.journal, &folder.flushed].into_iter();
        let files = paths.filter_map(|path| Some((path.clone(), inode_at(path).ok()?)));
        let this = Self {
            files: files.collect(),
            snapshot: watch::Sender::default(),
        };
        this.watch_snapshot(folder, snapshot);
        Arc::new(this)
    }

    pub(super) fn watch_snapshot(
        &self,
        folder: &LogFolder,
        snapshot: Option<&Arc<InstalledSnapshot>>,
    ) {
        let watched = snapshot.map(|it| (folder.snapshot(&it.snapshot), Arc::clone(it)));
        self.snapshot.send_replace(watched);
    }

    /// Fails if a file is lost. It blocks.
    pub(super) fn check(&self) -> Result<(), DiskLogError> {
        let deleted = |path: &PathBuf| DiskLogError::Deleted { path: path.clone() };
        let mut files = self.files.iter();
        if let Some((path, _)) = files.find(|(path, inode)| is_lost(path, Some(*inode))) {
            return Err(deleted(path));
        }
        if let Some((path, snapshot)) = &*self.snapshot.borrow()
            && is_lost(path, None)
        {
            snapshot.write_again(path).map_err(|_| deleted(path))?;
            tracing::warn!(
                ?path,
                "the snapshot of the running log was deleted, so this node has written it again"
            );
        }
        Ok(())
    }

    /// Returns a check for the time between flushes, which warns of a lost file.
    pub(super) fn idle_check(self: &Arc<Self>) -> impl FnMut() + use<> {
        let (this, mut notices) = (Arc::downgrade(self), <Notices>::default());
        move || {
            notices.expire(now());
            if let Some(Err(error)) = this.upgrade().map(|it| it.check()) {
                notices.warn_of("the files of the running log were deleted", &error, now());
            }
        }
    }
}

/// Other errors, such as too many open files, say nothing about the file.
fn is_lost(path: &Path, inode: Option<u64>) -> bool {
    match inode_at(path) {
        Ok(found) => inode.is_some_and(|it| it != found),
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

#[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
fn inode_at(path: &Path) -> io::Result<u64> {
    // A query that includes the timestamps makes Linux update them at the next write, which slows each sync by about a quarter.
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
        if let Ok(found) = statx(CWD, path, AtFlags::empty(), StatxFlags::INO) {
            return Ok(found.stx_ino);
        }
    }
    fs::metadata(path).map(|it| inode(&it))
}

#[cfg(unix)]
fn inode(metadata: &Metadata) -> u64 {
    std::os::unix::fs::MetadataExt::ino(metadata)
}

/// Stable Rust has no file ids on other platforms, so only a missing file is noticed there.
#[cfg(not(unix))]
fn inode(_: &Metadata) -> u64 {
    0
}
