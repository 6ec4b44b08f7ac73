//! The errors of [`FileStore`](super::FileStore). Each one names the file and says what to do.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::{error, fmt};

use crate::error::debug_as_display;

/// A vote file could not be opened or written. After a failed write, the file holds the old state or the new one, never a
/// mixture.
///
/// The text of an error names the file and says what to do. Take special care with a [torn](Self::Torn) or
/// [corrupt](Self::Corrupt) file, because its vote may still count. If you restore an older copy, the node can vote twice in one
/// term. Delete the file instead. The other nodes notice that this node starts with an empty disk, and give it its vote back.
#[non_exhaustive]
pub enum FileStoreError {
    /// The operating system reported an error: the disk is full or broken, or the folder is missing or not writable.
    Io {
        /// The vote file.
        path: PathBuf,
        /// What the store tried to do.
        doing: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Another `FileStore` has the file open, in this process or in another one. A store that was dropped keeps the file open
    /// until its last write has finished.
    Locked {
        /// The vote file.
        path: PathBuf,
    },
    /// The file was not written by a `FileStore`. The path is wrong, or another program uses it.
    NotARecord {
        /// The vote file.
        path: PathBuf,
    },
    /// The file is too short. A crash cannot cause this. The disk is damaged, or a copy was interrupted.
    Torn {
        /// The vote file.
        path: PathBuf,
        /// The length of the file, in bytes.
        have: usize,
        /// The minimum length of a complete file, in bytes.
        need: usize,
    },
    /// The content has changed since it was written, or it was written by a node with another type of id.
    Corrupt {
        /// The vote file.
        path: PathBuf,
        /// What is wrong with the content.
        reason: &'static str,
    },
    /// A newer release of this crate wrote the file, in a format that this release does not know.
    Version {
        /// The vote file.
        path: PathBuf,
        /// The version of the format.
        found: u8,
    },
    /// The file belongs to a node of another cluster.
    ForeignCluster {
        /// The vote file.
        path: PathBuf,
        /// The cluster in the file.
        found: String,
        /// The cluster of this node.
        expected: String,
    },
    /// The file belongs to another node.
    ForeignNode {
        /// The vote file.
        path: PathBuf,
        /// The id of the node in the file.
        found: String,
        /// The id of this node.
        expected: String,
    },
    /// The node was not restored from this file. The state to save has an older term, another vote in the same term, or the id of
    /// another disk. Nothing was written.
    NotRestored {
        /// The vote file.
        path: PathBuf,
        /// The term in the file.
        held: u64,
        /// The term to save.
        given: u64,
    },
    /// The id type cannot be serialized. Nothing was written.
    NotWritable {
        /// The vote file.
        path: PathBuf,
    },
    /// The store was polled outside a tokio runtime. Nothing was written.
    NoRuntime {
        /// The vote file.
        path: PathBuf,
    },
}

impl FileStoreError {
    /// The vote file.
    #[must_use]
    pub fn path(&self) -> &Path {
        match self {
            Self::Io { path, .. }
            | Self::Locked { path }
            | Self::NotARecord { path }
            | Self::Torn { path, .. }
            | Self::Corrupt { path, .. }
            | Self::Version { path, .. }
            | Self::ForeignCluster { path, .. }
            | Self::ForeignNode { path, .. }
            | Self::NotRestored { path, .. }
            | Self::NotWritable { path }
            | Self::NoRuntime { path } => path,
        }
    }
}

/// The operator's cure for an error of the operating system.
fn remedy(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            "free up disk space, then restart the node"
        }
        ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied => {
            "give this process write access to the directory and read access to the file, then restart the node"
        }
        ErrorKind::NotFound | ErrorKind::NotADirectory => {
            "create the directory or mount its volume (the store never creates directories, because a node whose volume is not \
             mounted would appear never to have voted)"
        }
        ErrorKind::IsADirectory => "specify the path of a file, not of a directory",
        _ => "check the disk, then restart the node",
    }
}

/// The cure if the vote in a file is lost.
const REJOIN: &str = "delete the file, and the other nodes will restore this node's right to vote (do not restore an older copy, because the node \
    could then vote twice)";

/// The cure if a file belongs to another node or program.
const OWN_PATH: &str = "give this node its own path, or correct its settings";

impl fmt::Display for FileStoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "vote file {}: ", self.path().display())?;
        match self {
            Self::Io { doing, source, .. } => {
                write!(f, "{doing}: {source}: {}", remedy(source.kind()))
            }
            Self::Locked { .. } => f.write_str(
                "the file is locked by another process or another FileStore: stop the other instance, or give this node its own \
                 path",
            ),
            Self::NotARecord { .. } => write!(f, "the file is not a streamraft vote file: {OWN_PATH}"),
            Self::Torn { have, need, .. } => {
                write!(f, "the file is truncated ({have} bytes, expected at least {need}): {REJOIN}")
            }
            Self::Corrupt { reason, .. } => write!(f, "the file is corrupt ({reason}): {REJOIN}"),
            Self::Version { found, .. } => write!(
                f,
                "a newer release wrote the file in format version {found}: run that release or a later one"
            ),
            Self::ForeignCluster {
                found, expected, ..
            } => write!(
                f,
                "the file belongs to cluster {found:?}, but this node belongs to cluster {expected:?}: {OWN_PATH}"
            ),
            Self::ForeignNode {
                found, expected, ..
            } => write!(
                f,
                "the file belongs to node {found}, but this is node {expected}: {OWN_PATH}"
            ),
            Self::NotRestored { held, given, .. } => write!(
                f,
                "the node was not restored from this file (the file is at term {held}, the node at term {given}): pass the \
                 state returned by FileStore::open to Config::restore"
            ),
            Self::NotWritable { .. } => f.write_str(
                "the node's id cannot be serialized: use an id type that postcard can serialize",
            ),
            Self::NoRuntime { .. } => {
                f.write_str("the node was polled outside a tokio runtime: poll it from within a runtime")
            }
        }
    }
}

impl error::Error for FileStoreError {}

debug_as_display!(FileStoreError);
