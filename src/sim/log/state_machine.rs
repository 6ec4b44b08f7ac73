//! The state machine on a simulated node with a replicated log.

use std::any::Any;
use std::fmt::Debug;

use bytes::{BufMut, Bytes, BytesMut};

use super::LogNode;
use super::storage::last_entry_of;
use crate::raft::{Entry, EntryKind, Snapshot, SnapshotPart};
use crate::sim::protocol::BoxError;
use crate::types::id::Id;

/// The bytes in a snapshot before the data of the state machine. They repeat a digest, so that every snapshot has several parts.
const DIGESTS: usize = 16 * size_of::<u64>();

/// The bytes in one part of a snapshot.
const PART: usize = 50;

/// A state machine for a [`LogNode`]. [`LogNode::with_state`] has an example.
pub trait StateMachine: Any + Debug {
    /// Applies the next committed proposal.
    fn apply(&mut self, entry: &Entry);

    /// Returns a snapshot of the state.
    fn snapshot(&self) -> Bytes;

    /// Replaces the state with that of a [`snapshot`](Self::snapshot).
    fn restore(&mut self, data: &[u8]);
}

impl<I: Id> LogNode<I> {
    /// Adds a state machine. The node restores it from the snapshot on its disk, and then applies the entries committed after that.
    ///
    /// ```
    /// use std::time::Duration;
    /// use bytes::Bytes;
    /// use streamraft::raft::{Entry, LogLimits};
    /// use streamraft::sim::{Cluster, LogInput, LogNode, StateMachine};
    ///
    /// /// The number of proposed bytes.
    /// #[derive(Debug, Default)]
    /// struct Total(u64);
    ///
    /// impl StateMachine for Total {
    ///     fn apply(&mut self, entry: &Entry) {
    ///         self.0 += entry.data.len() as u64;
    ///     }
    ///     fn snapshot(&self) -> Bytes {
    ///         Bytes::copy_from_slice(&self.0.to_be_bytes())
    ///     }
    ///     fn restore(&mut self, data: &[u8]) {
    ///         self.0 = data.try_into().map_or(0, u64::from_be_bytes);
    ///     }
    /// }
    ///
    /// let cluster = Cluster::of([1, 2, 3], |boot| {
    ///     let node = LogNode::new(boot, LogLimits::default());
    ///     node.map(|node| node.with_state(Total::default()))
    /// });
    /// let mut cluster = cluster.build(7)?;
    /// let leader = cluster.settle(Duration::from_secs(1))?;
    /// cluster.ask(&leader, LogInput::Propose(Bytes::from_static(b"four")))?;
    /// cluster.run(Duration::from_millis(100))?;
    /// for (_, node) in cluster.world().running() {
    ///     assert_eq!(node.state::<Total>().unwrap().0, 4);
    /// }
    /// # Ok::<(), streamraft::sim::Failure>(())
    /// ```
    #[must_use]
    pub fn with_state(mut self, state: impl StateMachine) -> Self {
        self.state = Some(Box::new(state));
        self.restore_state();
        self
    }

    /// Returns the node's state machine, if it has this type.
    #[must_use]
    pub fn state<S: StateMachine>(&self) -> Option<&S> {
        let state: &dyn Any = self.state.as_deref()?;
        state.downcast_ref()
    }

    /// Applies all committed entries.
    pub(super) fn apply(&mut self) -> Result<(), BoxError> {
        while self.applied().index < self.raft.commit() {
            let first = self.applied().index + 1;
            let batch = match self.raft.committed(first, usize::MAX) {
                Some(batch) => batch,
                None if first <= self.raft.purged().index => {
                    // The leader's snapshot replaced these entries. It may not be in the store yet.
                    let snapshot = self.store.snapshot();
                    let newer = snapshot.filter(|(snapshot, _)| snapshot.position.index >= first);
                    let Some((snapshot, data)) = newer else {
                        return Ok(());
                    };
                    self.applied.push(last_entry_of(snapshot, data)?);
                    self.restore_state();
                    continue;
                }
                None => self.read_committed(first)?,
            };
            for entry in batch.entries() {
                self.applied.push(self.last_applied().followed_by(&entry));
                if let Some(state) = &mut self.state
                    && entry.kind == EntryKind::Proposal
                {
                    state.apply(&entry);
                }
            }
        }
        Ok(())
    }

    /// Restores the state machine from the snapshot in the store, if there is one.
    fn restore_state(&mut self) {
        if let Some(state) = &mut self.state
            && let Some((_, data)) = self.store.snapshot()
            && let Some((_, data)) = data.split_at_checked(DIGESTS)
        {
            state.restore(data);
        }
    }

    /// Takes a snapshot, unless the log already has one of this state.
    pub(super) fn take_snapshot(&mut self) {
        let last = self.last_applied();
        let is_newer = |snapshot: &Snapshot| snapshot.position.index < last.position.index;
        if last.position.index == 0 || !self.raft.snapshot().is_none_or(is_newer) {
            return;
        }
        let mut data = BytesMut::new();
        while data.len() < DIGESTS {
            data.put_u64(last.digest);
        }
        if let Some(state) = &self.state {
            data.put(state.snapshot());
        }
        let snapshot = Snapshot::new(last.position, data.len() as u64, crc32fast::hash(&data));
        self.snapshot = Some((snapshot, data.freeze(), 0));
    }

    /// Hands the next part of the node's snapshot to the log. Returns whether there was one.
    pub(super) fn hand_over_snapshot(&mut self) -> bool {
        let Some((snapshot, data, offset)) = &mut self.snapshot else {
            return false;
        };
        if *offset > 0 && !self.raft.can_compact() {
            return false;
        }
        let end = data.len().min(*offset + PART);
        let part = SnapshotPart::new(*snapshot, *offset as u64, data.slice(*offset..end));
        *offset = end;
        if self.raft.compact(&part).is_err() || end == data.len() {
            self.snapshot = None;
        }
        true
    }
}
