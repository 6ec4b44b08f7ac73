//! Errors of a log's directory. Each error names the file and what to do.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::{error, fmt};

use crate::raft::LogStoreError;
use crate::store::files::remedy;
use crate::types::error::debug_as_display;

/// An error opening, reading or writing the directory of a [`DiskLog`](super::DiskLog).
///
/// The message names the file and the fix. Flushed data is intact unless the error is [`Damaged`](Self::Damaged).
///
/// A damaged log may have lost committed entries, or a vote that still counts. **Do not restore an older copy**,
/// because acknowledged writes could be lost. Start the node with a new, empty directory instead. The other nodes send
/// it all entries, and then restore its right to vote. Keep the damaged directory, because it may hold the only copy of some writes.
#[non_exhaustive]
pub enum DiskLogError {
    /// The operating system returned an error, for example because of a missing directory, missing permissions, a full
    /// disk or a failed device.
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operation that failed.
        action: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// There is not enough disk space to flush. The writes are kept, and the next flush retries them.
    Full {
        /// The directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A file of the open log was deleted, moved or replaced. The writes are kept, and the next flush retries them.
    Deleted {
        /// The file.
        path: PathBuf,
    },
    /// The directory is in use by another process or another `DiskLog`. A `DiskLog` that this process has dropped causes
    /// this error only if it takes more than 10 s to close.
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// The file was not written by a `DiskLog`. The path is wrong, or another program uses it.
    NotALog {
        /// The file.
        path: PathBuf,
    },
    /// Data is missing, or differs from what was written.
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong, and where, if that is known.
        reason: String,
    },
    /// A newer release of this crate wrote the file, in a format that this release does not know.
    Version {
        /// The file.
        path: PathBuf,
        /// The version of its format.
        found: u8,
    },
    /// The directory belongs to a node of another cluster.
    ForeignCluster {
        /// The file that names the cluster.
        path: PathBuf,
        /// The cluster of the directory.
        found: String,
        /// The cluster of this node.
        expected: String,
    },
    /// The directory belongs to another node.
    ForeignNode {
        /// The file that names the node.
        path: PathBuf,
        /// The id of the node to which the directory belongs.
        found: String,
        /// The id of this node.
        expected: String,
    },
    /// The writes are inconsistent, such as entries after a gap or a snapshot without its parts. This is a bug in the
    /// caller. No part of the flush was written.
    OutOfOrder {
        /// The file.
        path: PathBuf,
        /// What is inconsistent.
        reason: String,
    },
    /// The id type cannot be serialized. This is a bug in the caller. Nothing was written.
    NotWritable {
        /// The file.
        path: PathBuf,
    },
    /// The id of this node or of another one does not [read back equal](crate::Id#stored-and-sent-ids). No part of the flush was written.
    UnusableId {
        /// The directory.
        path: PathBuf,
        /// The id, its type and the fix.
        reason: String,
    },
    /// The store was polled outside a tokio runtime.
    NoRuntime {
        /// The directory.
        path: PathBuf,
    },
    /// An earlier operation failed, so the store can no longer be used.
    Failed {
        /// The file or directory.
        path: PathBuf,
    },
}

impl DiskLogError {
    /// Returns the path of the affected file or directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        match self {
            Self::Io { path, .. }
            | Self::Full { path, .. }
            | Self::Deleted { path }
            | Self::Locked { path }
            | Self::NotALog { path }
            | Self::Damaged { path, .. }
            | Self::Version { path, .. }
            | Self::ForeignCluster { path, .. }
            | Self::ForeignNode { path, .. }
            | Self::OutOfOrder { path, .. }
            | Self::NotWritable { path }
            | Self::UnusableId { path, .. }
            | Self::NoRuntime { path }
            | Self::Failed { path } => path,
        }
    }

    pub(super) fn io(path: &Path, action: &'static str, source: io::Error) -> Self {
        let path = path.to_owned();
        Self::Io {
            path,
            action,
            source,
        }
    }

    pub(super) fn damaged(path: &Path, reason: impl Into<String>) -> Self {
        Self::Damaged {
            path: path.to_owned(),
            reason: reason.into(),
        }
    }

    pub(super) fn unusable_id(path: &Path, reason: String) -> Self {
        let path = path.to_owned();
        Self::UnusableId { path, reason }
    }

    /// An error of the database about its file.
    pub(super) fn of_database(
        path: &Path,
        action: &'static str,
        error: impl Into<redb::Error>,
    ) -> Self {
        let owned = path.to_owned();
        match error.into() {
            // The end of the file is missing.
            redb::Error::Io(source) if source.kind() == ErrorKind::UnexpectedEof => {
                Self::damaged(path, format!("{action}: {source}"))
            }
            redb::Error::Io(source) => Self::io(path, action, source),
            redb::Error::DatabaseAlreadyOpen => Self::Locked { path: owned },
            // After a panic, the database refuses to go on. Its file is intact.
            redb::Error::PreviousIo
            | redb::Error::DatabaseClosed
            | redb::Error::LockPoisoned(_)
            | redb::Error::TransactionPoisoned => Self::Failed { path: owned },
            error @ redb::Error::ValueTooLarge(_) => {
                let source = io::Error::new(ErrorKind::FileTooLarge, error);
                Self::io(path, action, source)
            }
            other => Self::damaged(path, format!("{action}: {other}")),
        }
    }
}

impl From<DiskLogError> for LogStoreError {
    fn from(error: DiskLogError) -> Self {
        match error {
            DiskLogError::Full { .. } => Self::Full(error.into()),
            DiskLogError::Deleted { .. } => Self::Deleted(error.into()),
            DiskLogError::Damaged { .. } | DiskLogError::NotALog { .. } => {
                Self::Damaged(error.into())
            }
            _ => Self::Broken(error.into()),
        }
    }
}

const REJOIN: &str = "start this node with a new, empty directory, and the other nodes will send it all entries (do not restore an older copy, \
    because that can undo committed entries). Keep the damaged directory, because it may hold the only copy of some writes";

const OWN_FOLDER: &str = "give this node its own directory, or correct its settings";

impl fmt::Display for DiskLogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.path().display())?;
        match self {
            Self::Io { action, source, .. } => {
                write!(f, "{action}: {source}: {}", remedy(source))
            }
            Self::Full { source, .. } => {
                write!(f, "{source}: free up disk space, and the node will resume automatically")
            }
            Self::Deleted { .. } => f.write_str(
                "the file is missing or was replaced, so this node stores no more writes, and a restart loses its data: if the file \
                 was moved, move it back. Otherwise save the state with `backup_stale` before you stop any node",
            ),
            Self::Locked { .. } => f.write_str(
                "the directory is locked by another process or another DiskLog: stop the other instance, or give this node its \
                 own directory",
            ),
            Self::NotALog { .. } => write!(f, "the file is not a streamraft log: {OWN_FOLDER}"),
            Self::Damaged { reason, .. } => write!(f, "the log is damaged ({reason}): {REJOIN}"),
            Self::Version { found, .. } => write!(
                f,
                "a newer release wrote the log in format version {found}: run that release or a later one"
            ),
            Self::ForeignCluster {
                found, expected, ..
            } => write!(
                f,
                "the log belongs to cluster {found:?}, but this node belongs to cluster {expected:?}: {OWN_FOLDER}"
            ),
            Self::ForeignNode {
                found, expected, ..
            } => write!(
                f,
                "the log belongs to node {found}, but this is node {expected}: {OWN_FOLDER}"
            ),
            Self::OutOfOrder { reason, .. } => write!(f, "{reason}: write to the store in order"),
            Self::NotWritable { .. } => f.write_str(
                "the node's id cannot be serialized: use an id type that postcard can serialize",
            ),
            Self::UnusableId { reason, .. } => f.write_str(reason),
            Self::NoRuntime { .. } => {
                f.write_str("the store was polled outside a tokio runtime: poll the node from within a runtime")
            }
            Self::Failed { .. } => f.write_str("an earlier operation failed: restart the node"),
        }
    }
}

impl error::Error for DiskLogError {}

debug_as_display!(DiskLogError);
