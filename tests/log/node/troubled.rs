//! A store in memory that is slow, fails or crashes when a test wants it.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use streamraft::raft::{
    Batch, LogStore, LogStoreError, MemoryLog, Recovered, SavedCommit, Snapshot, SnapshotPart,
};
use streamraft::{HardState, LogPosition};
use tokio::time::{Instant, Sleep, sleep};

use super::ms;

pub(super) type Cause = Box<dyn std::error::Error + Send + Sync>;

/// How the store fails.
#[derive(Debug, Default)]
pub(crate) struct Trouble {
    /// Flushes never end.
    pub(crate) stalls: bool,
    /// How long a flush takes.
    pub(crate) flush_time: Duration,
    /// A flush with a `flush_time` takes one more millisecond for this many bytes. 0: none.
    pub(crate) speed: usize,
    pub(crate) longest_flush: Duration,
    /// Flushes and reads fail with this error.
    pub(crate) fails: Option<fn(Cause) -> LogStoreError>,
    /// The free bytes of a disk that is nearly full.
    pub(crate) room_left: Option<u64>,
    /// Like a custom store without `save_commit`.
    pub(crate) ignores_commit: bool,
    pub(crate) commit_saved_at: Vec<Instant>,
    /// The store keeps its old snapshot and its entries, as if the node crashed before a new snapshot was complete.
    pub(crate) loses_snapshots: bool,
    pub(super) flushes: u64,
    /// The content that survives a crash, as it was when the last completed flush began. `None`: the test does not need it.
    pub(crate) durable: Option<MemoryLog<u64>>,
    /// How often a snapshot from the leader has replaced the log.
    pub(crate) resets: u64,
}

/// A store in memory that fails when the test wants it.
#[derive(Debug, Default)]
pub(crate) struct Troubled {
    pub(super) log: MemoryLog<u64>,
    pub(super) new_bytes: usize,
    pub(super) flush: Option<Pin<Box<Sleep>>>,
    /// The content that the running flush makes durable.
    pub(super) flushing: Option<MemoryLog<u64>>,
    pub(crate) trouble: Rc<RefCell<Trouble>>,
}

impl Troubled {
    /// Another store with the same content, for restarting a node that has ended.
    pub(crate) fn shared(&self) -> Self {
        Self {
            log: self.log.clone(),
            ..Self::default()
        }
    }

    /// The store of a node that has crashed, without the writes that were not flushed.
    pub(crate) fn after_crash(trouble: &Rc<RefCell<Trouble>>) -> Self {
        Self {
            log: trouble.borrow_mut().durable.get_or_insert_default().clone(),
            trouble: Rc::clone(trouble),
            ..Self::default()
        }
    }

    /// The size of the stored entries.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log.batches().iter().map(|it| it.size() as u64).sum()
    }

    fn check(&self) -> Result<(), LogStoreError> {
        let trouble = self.trouble.borrow();
        match trouble.fails {
            Some(error) => Err(error("the test wants it".into())),
            None => Ok(()),
        }
    }
}

impl LogStore<u64> for Troubled {
    fn recovered(&mut self) -> Recovered<u64> {
        self.log.recovered()
    }

    fn save(&mut self, hard_state: &HardState<u64>) {
        self.log.save(hard_state);
    }

    fn save_commit(&mut self, commit: SavedCommit) {
        let mut trouble = self.trouble.borrow_mut();
        if !trouble.ignores_commit {
            self.log.save_commit(commit.clone());
            trouble.commit_saved_at.push(Instant::now());
            // The value needs no flush, so it can overtake other writes.
            if let Some(durable) = &mut trouble.durable {
                durable.save_commit(commit);
            }
        }
    }

    fn append(&mut self, batch: &Batch) {
        self.new_bytes += batch.size();
        self.log.append(batch);
    }

    fn truncate(&mut self, last: u64) {
        self.log.truncate(last);
    }

    fn purge(&mut self, position: LogPosition) {
        if !self.trouble.borrow().loses_snapshots {
            self.log.purge(position);
        }
    }

    fn write_snapshot(&mut self, part: &SnapshotPart) {
        self.new_bytes += part.data.len();
        self.log.write_snapshot(part);
    }

    fn install_snapshot(&mut self, snapshot: &Snapshot) {
        if !self.trouble.borrow().loses_snapshots {
            self.log.install_snapshot(snapshot);
        }
    }

    fn reset(&mut self, position: LogPosition) {
        self.trouble.borrow_mut().resets += 1;
        self.log.reset(position);
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), LogStoreError>> {
        self.check()?;
        let mut trouble = self.trouble.borrow_mut();
        if trouble.stalls {
            // The flush never ends.
            return Poll::Pending;
        }
        if trouble.durable.is_some() {
            self.flushing.get_or_insert_with(|| self.log.clone());
        }
        if !trouble.flush_time.is_zero() {
            let flush = self.flush.get_or_insert_with(|| {
                let more = std::mem::take(&mut self.new_bytes).checked_div(trouble.speed);
                let time = trouble.flush_time + ms(more.unwrap_or(0) as u64);
                trouble.longest_flush = trouble.longest_flush.max(time);
                Box::pin(sleep(time))
            });
            ready!(flush.as_mut().poll(cx));
            self.flush = None;
        }
        trouble.flushes += 1;
        trouble.durable = self.flushing.take();
        Poll::Ready(Ok(()))
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        first: u64,
        max_bytes: usize,
    ) -> Poll<Result<Batch, LogStoreError>> {
        self.check()?;
        self.log.poll_read(cx, first, max_bytes)
    }

    fn poll_read_snapshot(
        &mut self,
        cx: &mut Context<'_>,
        offset: u64,
        max_bytes: usize,
    ) -> Poll<Result<Bytes, LogStoreError>> {
        self.check()?;
        self.log.poll_read_snapshot(cx, offset, max_bytes)
    }

    fn room_left(&self) -> Option<u64> {
        self.trouble.borrow().room_left
    }
}
