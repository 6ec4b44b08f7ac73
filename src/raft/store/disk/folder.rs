//! The directory of a log: its lock, and the names of its files.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use super::error::DiskLogError;
use super::flush_count::FlushCount;
use super::reserve::Reserve;
use crate::raft::Snapshot;
use crate::store::file_lock::FileLock;
use crate::store::files::sync_directory;

/// The first bytes of every redb file.
const MAGIC: [u8; 9] = *b"redb\x1a\x0a\xa9\x0d\x0a";

/// Where a redb file holds the version of its own format, twice, and the version of today.
const REDB_VERSION_AT: [usize; 2] = [64, 192];
const REDB_VERSION: u8 = 3;

/// A locked directory.
#[derive(Debug)]
pub(super) struct LogFolder {
    pub(super) path: PathBuf,
    /// The database.
    pub(super) log: PathBuf,
    /// The database while it is created.
    pub(super) new_log: PathBuf,
    /// The [`FlushCount`].
    pub(super) flushed: PathBuf,
    /// The [`Journal`](super::journal::Journal).
    pub(super) journal: PathBuf,
    /// An incomplete snapshot.
    pub(super) part: PathBuf,
    pub(super) reserve: Reserve,
    /// A flush can outlive its store. The lock is held until then, so that no other store can open the directory.
    pub(super) lock: FileLock,
}

impl LogFolder {
    /// Locks the directory.
    #[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
    pub(super) fn open(folder: &Path) -> Result<Self, DiskLogError> {
        let folder = fs::canonicalize(folder)
            .map_err(|error| DiskLogError::io(folder, "resolving the directory", error))?;
        let path = folder.join("lock");
        let lock = FileLock::acquire(&path);
        let lock = lock.map_err(|error| DiskLogError::io(&path, "locking the file", error))?;
        let Some(lock) = lock else {
            return Err(DiskLogError::Locked { path: folder });
        };
        Ok(Self {
            log: folder.join("log"),
            new_log: folder.join("log.new"),
            flushed: folder.join("flushed"),
            journal: folder.join("journal"),
            part: folder.join("snapshot.part"),
            reserve: Reserve::open(&folder),
            path: folder,
            lock,
        })
    }

    /// The file of an installed snapshot.
    pub(super) fn snapshot(&self, snapshot: &Snapshot) -> PathBuf {
        let Snapshot {
            position, checksum, ..
        } = snapshot;
        self.path.join(format!(
            "snapshot-{}-{}-{checksum:08x}",
            position.term, position.index
        ))
    }

    /// Whether there is a database. An error if it is missing although its other files exist, or if it is no database.
    #[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
    pub(super) fn has_log(&self) -> Result<bool, DiskLogError> {
        let damaged = |reason: &str| Err(DiskLogError::damaged(&self.log, reason));
        let mut start = Vec::new();
        match File::open(&self.log).and_then(|log| log.take(193).read_to_end(&mut start)) {
            Ok(_) if start.starts_with(&MAGIC) => match REDB_VERSION_AT.map(|at| start.get(at)) {
                // If only one of them is greater, it is damaged, and redb says so.
                [Some(&found), Some(same)] if found == *same && found > REDB_VERSION => {
                    let path = self.log.clone();
                    Err(DiskLogError::Version { path, found })
                }
                _ => Ok(true),
            },
            Ok(_) if MAGIC.starts_with(&start) => {
                damaged(&format!("the file is truncated at byte {}", start.len()))
            }
            Ok(_) if FlushCount::read(self)?.is_some() => damaged("the file header is invalid"),
            Ok(_) => Err(DiskLogError::NotALog {
                path: self.log.clone(),
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                if self.snapshots()?.is_empty() && FlushCount::read(self)?.unwrap_or(0) == 0 {
                    return Ok(false);
                }
                damaged("the file is missing, although the other files of the log exist")
            }
            Err(error) => Err(DiskLogError::io(&self.log, "reading the file", error)),
        }
    }

    /// The files of all complete snapshots.
    pub(super) fn snapshots(&self) -> Result<Vec<PathBuf>, DiskLogError> {
        snapshots_in(&self.path)
            .map_err(|error| DiskLogError::io(&self.path, "listing the directory", error))
    }

    /// Renames a file that was synced, and makes the new name durable.
    #[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
    pub(super) fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskLogError> {
        fs::rename(from, to)
            .map_err(|error| DiskLogError::io(to, "renaming the new file", error))?;
        self.sync()
    }

    /// Makes the directory itself durable, which may be new.
    pub(super) fn sync_parent(&self) -> Result<(), DiskLogError> {
        let Some(parent) = self.path.parent() else {
            return Ok(());
        };
        match sync_directory(parent) {
            Err(error) if !is_unsyncable(&error) => {
                Err(DiskLogError::io(parent, "syncing the directory", error))
            }
            _ => Ok(()),
        }
    }

    /// Makes created and renamed files durable.
    pub(super) fn sync(&self) -> Result<(), DiskLogError> {
        sync_directory(&self.path)
            .map_err(|error| DiskLogError::io(&self.path, "syncing the directory", error))
    }
}

/// The parent of a mount point or of a prepared directory can be unreadable, read-only, or on a file system that cannot sync.
fn is_unsyncable(error: &io::Error) -> bool {
    use ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};

    matches!(
        error.kind(),
        PermissionDenied | ReadOnlyFilesystem | InvalidInput | Unsupported
    )
}

#[expect(clippy::disallowed_methods, reason = "at startup or on a disk thread")]
fn snapshots_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("snapshot-") {
            found.push(entry.path());
        }
    }
    Ok(found)
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_folder::Folder;

    #[test]
    fn a_parent_that_cannot_sync_is_accepted_and_any_other_failure_is_reported() {
        let root = Folder::new();
        let mut folder = LogFolder::open(&root).unwrap();
        folder.sync_parent().unwrap();
        // Syncing a device gives `EINVAL`, as on a file system that cannot sync directories.
        folder.path = "/dev/null/a.node".into();
        folder.sync_parent().unwrap();
        folder.path = root.join("gone/a.node");
        let error = folder.sync_parent().unwrap_err().to_string();
        assert!(error.contains("syncing the directory"), "{error}");
        let input_output_error = io::Error::from_raw_os_error(5);
        assert!(!is_unsyncable(&input_output_error));
    }
}
