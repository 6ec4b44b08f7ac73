//! A log store in memory.

use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};

use super::{LogStore, LogStoreError, Recovered, SavedCommit, Snapshot, SnapshotPart};
use crate::raft::entry::Batch;
use crate::raft::sizes::{Sizes, StoredSizes};
use crate::types::id::NodeId;
use crate::types::message::LogPosition;
use crate::types::state::HardState;

/// An in-memory [`LogStore`], for tests and for state that may be lost when the process exits. All writes count as
/// durable immediately.
///
/// A node that restarts with an empty store first receives all entries from the other nodes, and then regains its right
/// to vote. If a majority restarts this way at the same time, committed entries are lost. To keep a node's log, restart
/// the node with the store from [`Raft::into_store`](crate::raft::Raft::into_store). Cloning the store creates an
/// independent copy.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MemoryLog<I = NodeId> {
    hard_state: Option<HardState<I>>,
    snapshot: Option<(Snapshot, Bytes)>,
    /// An incomplete snapshot.
    partial: Option<(Snapshot, BytesMut)>,
    purged: LogPosition,
    /// Without gaps. The first one may begin before `purged`.
    batches: Vec<Batch>,
    /// Follows the last batch.
    joined: JoinedBatches,
    commit: Option<SavedCommit>,
}

/// Short batches that are joined into one. Joining saves memory, and readers get more entries per call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct JoinedBatches {
    first: u64,
    term: u64,
    count: u32,
    records: BytesMut,
}

impl JoinedBatches {
    /// Longer batches are not joined.
    const MAX_BATCH: usize = 512;

    const MAX_BYTES: usize = 8 << 10;

    /// Adds a batch if it is short, of the same term, and fits. Returns whether it was added.
    fn add(&mut self, batch: &Batch) -> bool {
        if self.count == 0 {
            (self.first, self.term) = (batch.first(), batch.term());
            self.records.reserve(Self::MAX_BYTES);
        }
        let fits = self.records.len() + batch.size() <= Self::MAX_BYTES;
        if batch.size() > Self::MAX_BATCH || batch.term() != self.term || !fits {
            return false;
        }
        self.records.extend_from_slice(batch.records());
        self.count += u32::try_from(batch.len()).unwrap_or(u32::MAX);
        true
    }

    fn batch(&self, records: Bytes) -> Option<Batch> {
        Batch::of_valid(self.first, self.term, self.count, records)
    }
}

impl<I> Default for MemoryLog<I> {
    fn default() -> Self {
        Self {
            hard_state: None,
            snapshot: None,
            partial: None,
            purged: LogPosition::default(),
            batches: Vec::new(),
            joined: JoinedBatches::default(),
            commit: None,
        }
    }
}

impl<I> MemoryLog<I> {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the last saved hard state.
    #[must_use]
    pub fn hard_state(&self) -> Option<&HardState<I>> {
        self.hard_state.as_ref()
    }

    /// Returns the installed snapshot, and its bytes.
    #[must_use]
    pub fn snapshot(&self) -> Option<(&Snapshot, &Bytes)> {
        let (snapshot, data) = self.snapshot.as_ref()?;
        Some((snapshot, data))
    }

    /// Returns all entries, in order. They may be batched differently than when they were appended, and the first batch
    /// may start before the [purged](Self::purged) position.
    #[must_use]
    pub fn batches(&self) -> Vec<Batch> {
        let records = Bytes::copy_from_slice(&self.joined.records);
        let joined = self.joined.batch(records);
        self.batches.iter().cloned().chain(joined).collect()
    }

    /// Returns the position before the first entry.
    #[must_use]
    pub fn purged(&self) -> LogPosition {
        self.purged
    }

    /// Returns the index of the last entry.
    #[must_use]
    pub fn last(&self) -> u64 {
        let last = self.batches.last().map_or(self.purged.index, Batch::last);
        last + u64::from(self.joined.count)
    }

    /// Ends the joined batch. The next short batch begins a new one.
    fn close_joined(&mut self) {
        if self.joined.count > 0 {
            let records = self.joined.records.split().freeze();
            self.batches.extend(self.joined.batch(records));
            self.joined.count = 0;
        }
    }

    fn sizes(&self) -> Sizes {
        let mut sizes = Sizes::new(self.purged.index);
        let batches = self.batches.iter();
        for batch in batches.filter_map(|it| it.from(self.purged.index + 1)) {
            sizes.extend(batch.last(), batch.size() as u64);
        }
        sizes
    }

    fn terms(&self) -> Vec<LogPosition> {
        let mut terms: Vec<LogPosition> = Vec::new();
        for batch in &self.batches {
            if terms.last().is_none_or(|start| start.term != batch.term()) {
                let first = batch.first().max(self.purged.index + 1);
                terms.push(LogPosition::new(batch.term(), first));
            }
        }
        terms
    }
}

impl<I: Clone> LogStore<I> for MemoryLog<I> {
    fn recovered(&mut self) -> Recovered<I> {
        self.close_joined();
        Recovered {
            hard_state: self.hard_state.clone(),
            snapshot: self.snapshot.as_ref().map(|(snapshot, _)| *snapshot),
            purged: self.purged,
            terms: self.terms(),
            last: self.last(),
            commit: self.commit.clone(),
            sizes: StoredSizes(Some(self.sizes())),
        }
    }

    fn save(&mut self, hard_state: &HardState<I>) {
        self.hard_state = Some(hard_state.clone());
    }

    fn save_commit(&mut self, commit: SavedCommit) {
        self.commit = Some(commit);
    }

    fn append(&mut self, batch: &Batch) {
        if self.joined.add(batch) {
            return;
        }
        self.close_joined();
        if !self.joined.add(batch) {
            self.batches.push(batch.clone());
        }
    }

    fn truncate(&mut self, last: u64) {
        self.close_joined();
        let kept = self.batches.partition_point(|batch| batch.first() <= last);
        self.batches.truncate(kept);
        if let Some(end) = self.batches.last_mut()
            && let Some(part) = end.up_to(last)
        {
            *end = part;
        }
        // The rest of the last batch may be purged entirely.
        self.purge(self.purged);
    }

    fn purge(&mut self, position: LogPosition) {
        self.close_joined();
        self.purged = self.purged.max(position);
        let index = self.purged.index;
        let gone = self.batches.partition_point(|batch| batch.last() <= index);
        self.batches.drain(..gone);
    }

    fn write_snapshot(&mut self, part: &SnapshotPart) {
        if part.offset == 0 {
            self.partial = Some((part.snapshot, BytesMut::new()));
        }
        if let Some((snapshot, data)) = &mut self.partial
            && *snapshot == part.snapshot
            && data.len() as u64 == part.offset
        {
            data.extend_from_slice(&part.data);
        }
    }

    fn install_snapshot(&mut self, snapshot: &Snapshot) {
        if let Some((partial, data)) = self.partial.take_if(|(partial, _)| partial == snapshot) {
            self.snapshot = Some((partial, data.freeze()));
        }
    }

    fn reset(&mut self, position: LogPosition) {
        self.close_joined();
        self.batches.clear();
        self.purged = position;
    }

    fn poll_flush(&mut self, _: &mut Context<'_>) -> Poll<Result<(), LogStoreError>> {
        Poll::Ready(Ok(()))
    }

    fn poll_read(
        &mut self,
        _: &mut Context<'_>,
        first: u64,
        max_bytes: usize,
    ) -> Poll<Result<Batch, LogStoreError>> {
        self.close_joined();
        let at = self.batches.partition_point(|batch| batch.last() < first);
        let found = self.batches.get(at).filter(|_| first > self.purged.index);
        let part = found.filter(|batch| batch.first() <= first);
        let part = part.and_then(|batch| batch.from(first));
        Poll::Ready(
            part.map(|part| part.at_most(max_bytes))
                .ok_or_else(|| missing(&format!("the entry at {first}"))),
        )
    }

    fn poll_read_snapshot(
        &mut self,
        _: &mut Context<'_>,
        offset: u64,
        max_bytes: usize,
    ) -> Poll<Result<Bytes, LogStoreError>> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let found = self
            .snapshot
            .as_ref()
            .filter(|(_, data)| start <= data.len());
        Poll::Ready(
            found
                .map(|(_, data)| data.slice(start..data.len().min(start.saturating_add(max_bytes))))
                .ok_or_else(|| missing(&format!("byte {offset} of the snapshot"))),
        )
    }
}

fn missing(what: &str) -> LogStoreError {
    LogStoreError::Damaged(format!("{what} is missing").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(log: &mut MemoryLog, term: u64, data: &[u8]) {
        let batch = Batch::of_proposals(log.last() + 1, term, [data]).unwrap();
        LogStore::<NodeId>::append(log, &batch);
    }

    fn kept(log: &MemoryLog) -> Vec<(u64, u64)> {
        let batches = log.batches();
        let ends = |batch: &Batch| (batch.first(), batch.last());
        batches.iter().map(ends).collect()
    }

    #[test]
    fn short_entries_that_come_one_by_one_become_one_batch() {
        let mut log = MemoryLog::new();
        (0..100_u8).for_each(|number| append(&mut log, 1, &[number]));
        assert_eq!((kept(&log), log.last()), (vec![(1, 100)], 100));
        append(&mut log, 2, b"of another term");
        append(&mut log, 2, &[7; 600]);
        append(&mut log, 2, b"after a long one");
        assert_eq!(kept(&log), [(1, 100), (101, 101), (102, 102), (103, 103)]);
        let recovered = LogStore::<NodeId>::recovered(&mut log);
        let runs = [LogPosition::new(1, 1), LogPosition::new(2, 101)];
        assert_eq!((recovered.terms, recovered.last), (runs.to_vec(), 103));
        let data = log.batches().into_iter().flat_map(|batch| batch.entries());
        let mut expected: Vec<Bytes> = (0..100).map(|number| vec![number].into()).collect();
        expected.push("of another term".into());
        expected.push(vec![7; 600].into());
        expected.push("after a long one".into());
        assert!(data.map(|entry| entry.data).eq(expected));
    }

    #[test]
    fn joined_batches_stay_within_the_size_limit() {
        let mut log = MemoryLog::new();
        (0..300).for_each(|_| append(&mut log, 1, &[1; 95]));
        let sizes: Vec<_> = log.batches().iter().map(Batch::size).collect();
        assert_eq!(sizes, [8_100, 8_100, 8_100, 5_700]);
    }

    #[test]
    fn a_log_can_be_read_truncated_and_purged_within_a_joined_batch() {
        let mut log: MemoryLog = MemoryLog::new();
        (0..10_u8).for_each(|number| append(&mut log, 1, &[number]));
        let mut context = Context::from_waker(std::task::Waker::noop());
        let Poll::Ready(Ok(read)) = log.poll_read(&mut context, 4, 14) else {
            panic!("it is there");
        };
        assert_eq!((read.first(), read.last()), (4, 5));
        append(&mut log, 1, b"x");
        log.truncate(10);
        append(&mut log, 1, b"y");
        log.truncate(6);
        append(&mut log, 2, b"z");
        log.purge(LogPosition::new(1, 3));
        assert_eq!((kept(&log), log.last()), (vec![(1, 6), (7, 7)], 7));
        append(&mut log, 2, b"a");
        log.reset(LogPosition::new(3, 20));
        assert_eq!((kept(&log), log.last()), (vec![], 20));
        append(&mut log, 3, b"b");
        assert_eq!((kept(&log), log.last()), (vec![(21, 21)], 21));
    }
}
