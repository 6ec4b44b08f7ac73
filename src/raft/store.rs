//! The [`LogStore`] to which [`Raft`](super::Raft) writes its log.

#[cfg(feature = "raft-redb")]
mod disk;
mod memory;

use std::error::Error;
use std::fmt;
use std::task::{Context, Poll};

use bytes::Bytes;

use super::entry::Batch;
use super::sizes::StoredSizes;
use crate::agreement::History;
use crate::types::error::debug_as_display;
use crate::types::id::NodeId;
use crate::types::message::LogPosition;
use crate::types::state::HardState;

#[cfg(feature = "raft-redb")]
pub use disk::{DiskLog, DiskLogError};
pub use memory::MemoryLog;

/// Storage for a node's log, its latest snapshot and its [`HardState`].
///
/// [`MemoryLog`] stores them in memory, and `DiskLog` (feature `raft-redb`) in a directory. Implement this trait to use
/// another database.
///
/// # The contract
/// - **Writes** ([`save`](Self::save), [`append`](Self::append), [`truncate`](Self::truncate), [`purge`](Self::purge),
///   [`write_snapshot`](Self::write_snapshot), [`install_snapshot`](Self::install_snapshot), [`reset`](Self::reset))
///   return immediately and cannot fail. The next flush reports any error. The caller limits the amount of unflushed
///   data.
/// - **Ordering.** After a crash or a power loss, the store holds a prefix of the writes: all of them up to some point,
///   and none after it. Flushed writes are never lost. The last surviving batch may be cut short.
/// - **Flushes.** The first call to [`poll_flush`](Self::poll_flush) starts a flush of all earlier writes, and the call
///   that returns `Ready` completes it. The flush may also include later writes.
/// - **Reads** return flushed data, one read at a time. A call with different arguments cancels the previous read.
///   Missing data is an error, never an empty result.
/// - **Cancelled reads.** [`truncate`](Self::truncate), [`reset`](Self::reset) and
///   [`install_snapshot`](Self::install_snapshot) cancel a read, because its data may be stale. The next call with the
///   same arguments starts a new read.
/// - **Opening** must fail if the stored data is damaged or belongs to another node. A damaged store must never appear
///   empty, because the node could then vote twice in one term or lose committed entries.
pub trait LogStore<I = NodeId> {
    /// Returns the content of the store. This is called once, before any other method.
    fn recovered(&mut self) -> Recovered<I>;

    /// Replaces the hard state.
    fn save(&mut self, hard_state: &HardState<I>);

    /// Appends entries. The first one follows the last stored entry.
    fn append(&mut self, batch: &Batch);

    /// Removes all entries after the index `last`.
    fn truncate(&mut self, last: u64);

    /// Allows the store to remove the entries up to and including `position`, at any later time. The installed snapshot
    /// replaces them.
    fn purge(&mut self, position: LogPosition);

    /// Appends a part to the snapshot that is being written. A part at offset 0 starts a new snapshot and discards an
    /// incomplete one.
    fn write_snapshot(&mut self, part: &SnapshotPart);

    /// Replaces the installed snapshot with this one, all of whose parts have already been written.
    fn install_snapshot(&mut self, snapshot: &Snapshot);

    /// Removes all entries. The next entry follows `position`, the end of the installed snapshot.
    fn reset(&mut self, position: LogPosition);

    /// Makes all earlier writes durable.
    ///
    /// If it returns `Pending`, the task of `cx` is woken when another call can make progress. Sync on another thread, because a
    /// call that blocks stops the heartbeats, and is logged as a stall of the node instead of a slow store.
    ///
    /// # Errors
    /// After an error, it is unknown which of the new writes are durable. After [`LogStoreError::Full`], the next call
    /// retries the flush. Any other error stops the node.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), LogStoreError>>;

    /// Reads the entry at `first` and the entries of the same term after it, as many as fit into `max_bytes`. Always
    /// returns at least one entry, and may return fewer than fit.
    ///
    /// The caller asks only for an entry that was flushed and is not purged. If the method returns `Pending`, the task of `cx`
    /// is woken when another call can make progress.
    ///
    /// # Errors
    /// Returns an error if the entry cannot be read, which stops the node.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        first: u64,
        max_bytes: usize,
    ) -> Poll<Result<Batch, LogStoreError>>;

    /// Reads up to `max_bytes` of the installed snapshot, beginning at `offset`. Returns at least one byte unless the
    /// snapshot ends there.
    ///
    /// If it returns `Pending`, the task of `cx` is woken when another call can make progress.
    ///
    /// # Errors
    /// Returns an error if the snapshot cannot be read, which stops the node.
    fn poll_read_snapshot(
        &mut self,
        cx: &mut Context<'_>,
        offset: u64,
        max_bytes: usize,
    ) -> Poll<Result<Bytes, LogStoreError>>;

    /// Returns the number of free bytes after the last flush if the disk is nearly full, or `None` if there is enough
    /// space. The default implementation returns `None`.
    ///
    /// While this returns `Some`, the node [requests snapshots](super::Client::wants_snapshot), rejects snapshots that
    /// do not fit, and keeps no [trailing](super::LogLimits::trailing) entries.
    fn room_left(&self) -> Option<u64> {
        None
    }

    /// Replaces the stored commit index, which [`Recovered::commit`] returns after a restart. The default implementation does nothing.
    ///
    /// Only a node with a typed state calls this, a few times per second and when it stops. The call must not block, and no flush
    /// follows it. The store may lose the value or return an earlier one, which makes stale reads older, and leaves more of a replay unchecked.
    #[doc(hidden)]
    fn save_commit(&mut self, commit: SavedCommit) {
        let _ = commit;
    }
}

/// A committed entry, with the identity of the log that holds it. A node ignores a value that does not match its log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[doc(hidden)]
#[non_exhaustive]
pub struct SavedCommit {
    /// The last entry that was both committed and durable on this node.
    pub position: LogPosition,
    /// The [id of the cluster](crate::Membership::cluster_id).
    pub cluster_id: u32,
    /// The [id of this node's disk](HardState::disk).
    pub disk: u32,
    #[cfg_attr(feature = "serde", serde(skip))]
    pub(super) history: History,
}

/// An error from a [`LogStore`]. The cause names the file and the problem.
#[non_exhaustive]
pub enum LogStoreError {
    /// The disk is currently full. The writes are kept, and the next flush retries them.
    Full(Box<dyn Error + Send + Sync>),
    /// A file of the running store was deleted, moved or replaced. The writes are kept, and the next flush retries them. Keep the node
    /// running, because its memory may hold the last copy of the state.
    Deleted(Box<dyn Error + Send + Sync>),
    /// Stored data is missing or corrupt. The node stops.
    Damaged(Box<dyn Error + Send + Sync>),
    /// The store has failed, although the stored data may be intact. The node stops.
    Broken(Box<dyn Error + Send + Sync>),
    /// The store is healthy, but the future of [`Raft::state_machine`](super::Raft::state_machine) has ended. The node
    /// stops.
    NotApplied(Box<dyn Error + Send + Sync>),
}

impl LogStoreError {
    /// Returns `true` if the node continues after this error.
    #[must_use]
    pub fn is_recoverable(&self) -> bool {
        matches!(self, Self::Full(_) | Self::Deleted(_))
    }
}

impl fmt::Display for LogStoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full(cause) => write!(f, "the log store is full: {cause}"),
            Self::Deleted(cause) => write!(f, "the files of the running log were deleted: {cause}"),
            Self::Damaged(cause) => write!(f, "the log store is damaged: {cause}"),
            Self::Broken(cause) => write!(f, "the log store failed: {cause}"),
            Self::NotApplied(cause) => write!(f, "the state machine has stopped: {cause}"),
        }
    }
}

impl Error for LogStoreError {}

debug_as_display!(LogStoreError);

/// The content of a [`LogStore`] when it is opened.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Recovered<I = NodeId> {
    /// The last [saved](LogStore::save) hard state, or `None` if the store is new.
    pub hard_state: Option<HardState<I>>,
    /// The installed snapshot.
    pub snapshot: Option<Snapshot>,
    /// The position before the first stored entry: the last purged entry, or the position of the last reset. Zero in a
    /// store that was never purged or reset.
    pub purged: LogPosition,
    /// The position of the first entry of each term, in order. The first position follows `purged`.
    pub terms: Vec<LogPosition>,
    /// The index of the last entry, or `purged.index` if there are no entries.
    pub last: u64,
    /// The last [saved commit index](LogStore::save_commit), if the store keeps it.
    #[doc(hidden)]
    pub commit: Option<SavedCommit>,
    pub(super) sizes: StoredSizes,
}

impl<I> Default for Recovered<I> {
    /// Returns the content of a new, empty store.
    fn default() -> Self {
        Self {
            hard_state: None,
            snapshot: None,
            purged: LogPosition::default(),
            terms: Vec::new(),
            last: 0,
            commit: None,
            sizes: StoredSizes::default(),
        }
    }
}

/// The metadata of a snapshot, without its data.
///
/// A snapshot holds the state of the state machine after the entry at `position`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Snapshot {
    /// The last entry in the snapshot.
    pub position: LogPosition,
    /// The size in bytes.
    pub len: u64,
    /// The CRC-32 (IEEE) of all bytes.
    pub checksum: u32,
}

impl Snapshot {
    /// Creates the metadata of a snapshot from its fields.
    #[must_use]
    pub const fn new(position: LogPosition, len: u64, checksum: u32) -> Self {
        Self {
            position,
            len,
            checksum,
        }
    }
}

/// A part of a snapshot.
#[derive(Clone, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct SnapshotPart {
    /// The snapshot to which the part belongs.
    pub snapshot: Snapshot,
    /// The offset of the part in the snapshot, in bytes.
    pub offset: u64,
    /// The bytes of the part.
    pub data: Bytes,
}

impl SnapshotPart {
    /// Creates a part from its fields.
    #[must_use]
    pub const fn new(snapshot: Snapshot, offset: u64, data: Bytes) -> Self {
        Self {
            snapshot,
            offset,
            data,
        }
    }

    /// Returns the offset of the next part in the snapshot, in bytes. The last part ends at [`Snapshot::len`].
    #[must_use]
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.data.len() as u64)
    }
}

impl fmt::Debug for SnapshotPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = (self.offset, self.end());
        write!(f, "bytes {from} to {to} of {:?}", self.snapshot)
    }
}

/// One write to a [`LogStore`] as a value. Public for this crate's tests and simulator only.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_enums, reason = "hidden")]
pub enum Write<I = NodeId> {
    Save(HardState<I>),
    Append(Batch),
    Truncate(u64),
    Purge(LogPosition),
    WriteSnapshot(SnapshotPart),
    InstallSnapshot(Snapshot),
    Reset(LogPosition),
}

impl<I> Write<I> {
    /// Calls the method of the store that the variant is named after.
    pub fn apply_to(&self, store: &mut (impl LogStore<I> + ?Sized)) {
        match self {
            Self::Save(hard_state) => store.save(hard_state),
            Self::Append(batch) => store.append(batch),
            Self::Truncate(last) => store.truncate(*last),
            Self::Purge(position) => store.purge(*position),
            Self::WriteSnapshot(part) => store.write_snapshot(part),
            Self::InstallSnapshot(snapshot) => store.install_snapshot(snapshot),
            Self::Reset(position) => store.reset(*position),
        }
    }
}

/// Checks data that the store has read at `offset`, and returns it as a part of `snapshot`.
pub(super) fn checked_part(
    snapshot: &Snapshot,
    offset: u64,
    data: Bytes,
) -> Result<SnapshotPart, LogStoreError> {
    let len = data.len();
    let part = SnapshotPart::new(*snapshot, offset, data);
    if part.end() <= snapshot.len && (len > 0 || offset >= snapshot.len) {
        Ok(part)
    } else {
        let cause = format!("the store returned {len} bytes at offset {offset} of {snapshot:?}");
        Err(LogStoreError::Damaged(cause.into()))
    }
}
