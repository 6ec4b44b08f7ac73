//! Warns if the files of an open log are deleted, moved or replaced.
//!
//! On Unix, writes to a deleted file still succeed. So the node keeps acknowledging entries that its next start will not find.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::folder::{LogFolder, snapshots_in};
use crate::diagnostics::notices::Notices;

/// The time between two checks.
pub(super) const PERIOD: Duration = Duration::from_secs(3);

pub(super) struct FileWatch {
    directory: PathBuf,
    /// The files that stay open, each with its inode.
    files: Vec<(PathBuf, u64)>,
    /// Once a log has a snapshot, it always has one, because the old file is removed after the new one is installed.
    needs_snapshot: bool,
    notices: Notices,
}

impl FileWatch {
    pub(super) fn new(folder: &LogFolder, has_snapshot: bool) -> Self {
        let paths = [&folder.log, &folder.journal, &folder.flushed].into_iter();
        let files = paths.filter_map(|path| Some((path.clone(), inode_at(path).ok()?)));
        Self {
            directory: folder.path.clone(),
            files: files.collect(),
            needs_snapshot: has_snapshot,
            notices: Notices::default(),
        }
    }

    /// Looks at the directory, which blocks.
    pub(super) fn check(&mut self, now: Instant) {
        self.notices.expire(now);
        if let Some(path) = self.find_lost() {
            let detail = format!(
                "{} is missing or was replaced, so a restart loses this node's data: stop the writes and take a backup now (with \
                 `backup_stale` if there is no leader), before you stop any node",
                path.display()
            );
            let topic = "the files of the running log were deleted";
            self.notices.warn_of(topic, &detail, now);
        }
    }

    /// Other errors, such as too many open files, say nothing about the files.
    fn find_lost(&mut self) -> Option<PathBuf> {
        let is_lost = |(path, inode): &&(PathBuf, u64)| match inode_at(path) {
            Ok(found) => found != *inode,
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        };
        if let Some((path, _)) = self.files.iter().find(is_lost) {
            return Some(path.clone());
        }
        let has_snapshot = !snapshots_in(&self.directory).ok()?.is_empty();
        self.needs_snapshot |= has_snapshot;
        (self.needs_snapshot && !has_snapshot).then(|| self.directory.join("snapshot-*"))
    }
}

#[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
fn inode_at(path: &Path) -> io::Result<u64> {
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
