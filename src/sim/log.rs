//! A node with a replicated log in the simulator.
//!
//! Its disk completes writes late and tears batches apart. For the invariants, the node records everything that its log ever held.

mod clients;
mod cluster;
mod protocol;
mod state_machine;
mod storage;

use std::hash::{Hash, Hasher};
use std::time::Instant;

use bytes::Bytes;

use super::protocol::{Boot, BoxError, Protocol};
use super::rng::{Digest, Purpose, Rng};
use crate::raft::{Entry, LogLimits, LogStore, MemoryLog, ReadIndex, Replication, Snapshot, Write};
use crate::types::id::Id;
use crate::types::message::LogPosition;

pub use clients::LogInput;
pub use state_machine::StateMachine;

/// An entry that a node has or had: its position, and a digest of it and all entries before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Held {
    pub(super) position: LogPosition,
    pub(super) digest: u64,
}

impl Held {
    /// The next entry after this one.
    fn followed_by(self, entry: &Entry) -> Self {
        let mut digest = Digest::default();
        (self.digest, entry).hash(&mut digest);
        Self {
            position: LogPosition::new(entry.term, entry.index),
            digest: digest.finish(),
        }
    }
}

/// A node with a replicated log, for tests of a state machine.
///
/// Use [`Cluster::logs`](super::Cluster::logs) to test the log itself with random proposals and reads. See
/// [`with_state`](Self::with_state) for how to test your own state machine.
#[derive(Debug)]
pub struct LogNode<I: Id> {
    raft: Replication<I>,
    /// All writes so far, on the disk or not.
    store: MemoryLog<I>,
    /// The rest of a torn batch.
    torn: Option<Write<I>>,
    /// The number of writes that are not on the disk yet.
    writing: usize,
    /// The number of writes that the current flush waits for.
    flushing: usize,
    /// The size of the disk in bytes.
    disk_size: u64,
    /// When to flush again after the disk was full.
    retry_at: Option<Instant>,
    rng: Rng,
    /// Whether the simulator holds back output until a hard state is saved. If not, the node does so itself.
    saves_ahead: bool,
    clients: clients::Clients,
    /// The last entry before `held`.
    base: Held,
    /// The entries in the log.
    held: Vec<Held>,
    /// All entries that the log has held since the node started.
    history: Vec<Held>,
    /// All entries applied since the node started. A snapshot counts as one, with the position of its last entry.
    applied: Vec<Held>,
    /// The reads that wait for an answer, each with its number.
    reads: Vec<(u64, ReadIndex)>,
    reads_asked: u64,
    reads_answered: Vec<(u64, u64)>,
    state: Option<Box<dyn StateMachine>>,
    /// A snapshot that the node hands to the log in parts, and how many bytes it has handed over.
    snapshot: Option<(Snapshot, Bytes, usize)>,
    /// Why the node's storage failed.
    broken: Option<String>,
}

impl<I: Id> LogNode<I> {
    /// Creates a node that starts from its disk.
    ///
    /// # Errors
    /// Returns an error if the settings are invalid or the disk is damaged.
    pub fn new(
        boot: &Boot<'_, Self>,
        limits: LogLimits,
    ) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        Self::inside(boot, limits)
    }

    /// Like [`new`](Self::new), for a protocol that wraps this node.
    #[doc(hidden)]
    pub fn inside<P: Protocol<Id = I, Saved = MemoryLog<I>>>(
        boot: &Boot<'_, P>,
        limits: LogLimits,
    ) -> Result<Self, BoxError> {
        let mut store = boot.saved.clone();
        let raft = Replication::new(boot.config(), limits, store.recovered(), boot.now)?;
        let mut node = Self {
            raft,
            store,
            torn: None,
            writing: 0,
            flushing: 0,
            disk_size: u64::MAX,
            retry_at: None,
            rng: Rng::of(boot.seed, Purpose::Log, [0, 0]),
            saves_ahead: boot.seed.is_multiple_of(2),
            clients: clients::Clients::default(),
            base: Held::default(),
            held: Vec::new(),
            history: Vec::new(),
            applied: Vec::new(),
            reads: Vec::new(),
            reads_asked: 0,
            reads_answered: Vec::new(),
            state: None,
            snapshot: None,
            broken: None,
        };
        node.load()?;
        Ok(node)
    }

    /// Makes founding depend on a permission, as in a `Replicated`.
    #[doc(hidden)]
    pub fn permit_founding(&mut self, is_permitted: bool) {
        self.raft.permit_founding(is_permitted);
    }

    /// Returns the replicated log and its election.
    #[must_use]
    pub fn raft(&self) -> &Replication<I> {
        &self.raft
    }

    #[doc(hidden)]
    pub fn raft_mut(&mut self) -> &mut Replication<I> {
        &mut self.raft
    }

    /// Returns the position of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> LogPosition {
        self.last_applied().position
    }

    /// Returns the number of reads since the node started. Reads are numbered from 1, so this is also the number of the
    /// latest read.
    #[must_use]
    pub fn reads_asked(&self) -> u64 {
        self.reads_asked
    }

    /// Returns the reads that were answered since the node started. Each pair holds the number of a read and the index
    /// that the state had to reach for it.
    #[must_use]
    pub fn reads_answered(&self) -> &[(u64, u64)] {
        &self.reads_answered
    }

    /// All writes so far, on the disk or not.
    pub(super) fn store(&self) -> &MemoryLog<I> {
        &self.store
    }

    pub(super) fn history(&self) -> &[Held] {
        &self.history
    }

    pub(super) fn applied_history(&self) -> &[Held] {
        &self.applied
    }

    /// The entry at an index, if it is in the log or is the last entry before the log.
    pub(super) fn held(&self, index: u64) -> Option<Held> {
        let Some(after) = index.checked_sub(self.base() + 1) else {
            return (index == self.base()).then_some(self.base);
        };
        self.held.get(usize::try_from(after).ok()?).copied()
    }

    pub(super) fn last_held(&self) -> Held {
        self.held.last().copied().unwrap_or(self.base)
    }

    /// The index of the last entry before the log.
    pub(super) fn base(&self) -> u64 {
        self.base.position.index
    }

    pub(super) fn broken(&self) -> Option<&str> {
        self.broken.as_deref()
    }

    fn last_applied(&self) -> Held {
        self.applied.last().copied().unwrap_or_default()
    }
}
