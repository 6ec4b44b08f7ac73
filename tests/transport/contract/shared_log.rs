//! A log in memory that outlives its node, so that the node can restart.

use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};

use bytes::Bytes;
use streamraft::raft::{
    Batch, LogStore, LogStoreError, MemoryLog, Recovered, Snapshot, SnapshotPart,
};
use streamraft::{HardState, LogPosition};

#[derive(Clone, Default)]
pub(super) struct SharedLog(Arc<Mutex<MemoryLog<u64>>>);

impl SharedLog {
    fn log(&self) -> MutexGuard<'_, MemoryLog<u64>> {
        self.0.lock().unwrap()
    }
}

impl LogStore<u64> for SharedLog {
    fn recovered(&mut self) -> Recovered<u64> {
        self.log().recovered()
    }

    fn save(&mut self, hard_state: &HardState<u64>) {
        self.log().save(hard_state);
    }

    fn append(&mut self, batch: &Batch) {
        self.log().append(batch);
    }

    fn truncate(&mut self, last: u64) {
        self.log().truncate(last);
    }

    fn purge(&mut self, position: LogPosition) {
        self.log().purge(position);
    }

    fn write_snapshot(&mut self, part: &SnapshotPart) {
        self.log().write_snapshot(part);
    }

    fn install_snapshot(&mut self, snapshot: &Snapshot) {
        self.log().install_snapshot(snapshot);
    }

    fn reset(&mut self, position: LogPosition) {
        self.log().reset(position);
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), LogStoreError>> {
        self.log().poll_flush(cx)
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        first: u64,
        max_bytes: usize,
    ) -> Poll<Result<Batch, LogStoreError>> {
        self.log().poll_read(cx, first, max_bytes)
    }

    fn poll_read_snapshot(
        &mut self,
        cx: &mut Context<'_>,
        offset: u64,
        max_bytes: usize,
    ) -> Poll<Result<Bytes, LogStoreError>> {
        self.log().poll_read_snapshot(cx, offset, max_bytes)
    }
}
