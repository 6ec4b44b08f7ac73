//! The errors of [`FileStore`](super::FileStore). Each one names the file and says what to do.

use std::path::{Path, PathBuf};
use std::{error, fmt, io};

use super::files::remedy;
use crate::types::error::debug_as_display;

/// An error opening or writing a vote file.
///
/// After a failed write, the file holds either the old state or the new one, never a mixture.
///
/// The error message names the file and the fix. Take special care with a [torn](Self::Torn) or
/// [corrupt](Self::Corrupt) file, because the vote in it may still count. Do not restore an older copy, which would let
/// the node vote twice in one term. Delete the file instead: the other nodes detect that this node has started with an
/// empty disk, and restore its right to vote.
#[non_exhaustive]
pub enum FileStoreError {
    /// The operating system reported an error: the disk is full or broken, or the directory is missing or not writable.
    Io {
        /// The vote file.
        path: PathBuf,
        /// The operation that failed.
        doing: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Another `FileStore` holds the lock on the file, in this process or another. A store that this process has dropped
    /// causes this error only if its last write takes more than 10 s.
    Locked {
        /// The vote file.
        path: PathBuf,
    },
    /// The file was not written by a `FileStore`. The path is wrong, or another program uses it.
    NotARecord {
        /// The vote file.
        path: PathBuf,
    },
    /// The file is truncated. A crash cannot cause this, so either the disk is damaged or a copy was interrupted.
    Torn {
        /// The vote file.
        path: PathBuf,
        /// The length of the file, in bytes.
        have: usize,
        /// The minimum length of a complete file, in bytes.
        need: usize,
    },
    /// The content has changed since it was written, or it was written by a node with a different id type.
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
    /// The node was not restored from this file: the state to save has an older term, a different vote in the same
    /// term, or a different disk id. Nothing was written.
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
    /// The id of this node or of another one does not [read back equal](crate::Id#stored-and-sent-ids). Nothing was written.
    UnusableId {
        /// The vote file.
        path: PathBuf,
        /// The id, its type and the fix.
        reason: String,
    },
    /// The store was polled outside a tokio runtime. Nothing was written.
    NoRuntime {
        /// The vote file.
        path: PathBuf,
    },
}

impl FileStoreError {
    /// Returns the path of the vote file.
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
            | Self::UnusableId { path, .. }
            | Self::NoRuntime { path } => path,
        }
    }
}

/// The fix if the vote in a file is lost.
const REJOIN: &str = "delete the file, and the other nodes will restore this node's right to vote (do not restore an older copy, because the node \
    could then vote twice)";

/// The fix if a file belongs to another node or program.
const OWN_PATH: &str = "give this node its own path, or correct its settings";

impl fmt::Display for FileStoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "vote file {}: ", self.path().display())?;
        match self {
            Self::Io { doing, source, .. } => {
                write!(f, "{doing}: {source}: {}", remedy(source))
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
            Self::UnusableId { reason, .. } => f.write_str(reason),
            Self::NoRuntime { .. } => {
                f.write_str("the node was polled outside a tokio runtime: poll it from within a runtime")
            }
        }
    }
}

impl error::Error for FileStoreError {}

debug_as_display!(FileStoreError);
