//! Sends committed entries from the node to its [`AppliedStream`]: from memory if possible, otherwise from the store.

use std::task::{Context, Poll, ready};

use tokio::sync::mpsc;
use tokio_util::sync::PollSender;

use super::applied::{AppliedStream, FeedItem, MAX_BATCHES};
use super::applied_index::AppliedReporter;
use super::replication::Replication;
use super::store::{LogStore, LogStoreError, Snapshot, checked_part};
use crate::types::id::Id;

/// The node's end of an [`AppliedStream`].
#[derive(Debug)]
pub(super) struct Feeder {
    sender: PollSender<FeedItem>,
    /// The index of the next entry to send.
    next: u64,
    /// The snapshot that is being sent, and the offset of its next part.
    snapshot: Option<(Snapshot, u64)>,
    /// The entry after which the state is compared, until the stream knows it.
    compared: Option<u64>,
}

impl Feeder {
    /// A feeder, and the stream of the entries after the index `after`.
    pub(super) fn new(after: u64, reporter: AppliedReporter) -> (Self, AppliedStream) {
        let (sender, feed) = mpsc::channel(MAX_BATCHES);
        let feeder = Self {
            sender: PollSender::new(sender),
            next: after.saturating_add(1),
            snapshot: None,
            compared: None,
        };
        (feeder, AppliedStream::new(feed, after, reporter))
    }

    /// Asks the state machine for its state after the entry at `index`. No effect if it gets past that entry first.
    pub(super) fn compare_at(&mut self, index: u64) {
        self.compared = Some(index);
    }

    /// Sends committed entries while the stream has room. Reads the store only if `may_read`. Returns `Ready` only with an
    /// error.
    pub(super) fn poll<S: LogStore<I>, I: Id>(
        &mut self,
        core: &Replication<I>,
        store: &mut S,
        may_read: bool,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), FeedError>> {
        loop {
            // Between the parts of a snapshot, a state on disk is incomplete.
            if let Some(index) = self.compared
                && self.snapshot.is_none()
            {
                ready!(self.sender.poll_reserve(cx)).map_err(|_| FeedError::Dropped)?;
                self.compared = None;
                let sent = self.sender.send_item(FeedItem::Compare(index));
                sent.map_err(|_| FeedError::Dropped)?;
            }
            if self.next > core.commit() {
                return Poll::Pending;
            }
            ready!(self.sender.poll_reserve(cx)).map_err(|_| FeedError::Dropped)?;
            let feed = match core.committed(self.next, core.limits().get_message()) {
                Some(batch) if self.snapshot.is_none() => FeedItem::Batch(batch),
                _ if !may_read => return Poll::Pending,
                _ => ready!(self.poll_read(core, store, cx))?,
            };
            match &feed {
                FeedItem::Compare(_) => {}
                FeedItem::Batch(batch) => self.next = batch.last() + 1,
                FeedItem::Snapshot(part) => {
                    let is_last = part.end() == part.snapshot.len;
                    self.snapshot = (!is_last).then(|| (part.snapshot, part.end()));
                    if is_last {
                        self.next = part.snapshot.position.index + 1;
                    }
                }
            }
            self.sender
                .send_item(feed)
                .map_err(|_| FeedError::Dropped)?;
        }
    }

    /// Reads entries that are no longer in memory, or the snapshot that has replaced them.
    fn poll_read<S: LogStore<I>, I: Id>(
        &mut self,
        core: &Replication<I>,
        store: &mut S,
        cx: &mut Context<'_>,
    ) -> Poll<Result<FeedItem, FeedError>> {
        let max_bytes = core.limits().get_message();
        let Some(snapshot) = core.snapshot().filter(|_| self.next <= core.purged().index) else {
            let batch = ready!(store.poll_read(cx, self.next, max_bytes))?;
            let batch = core.checked_entries(self.next, &batch, core.commit())?;
            return Poll::Ready(Ok(FeedItem::Batch(batch)));
        };
        if !core.has_installed_snapshot() {
            return Poll::Pending;
        }
        // If another snapshot was installed meanwhile, the rest of the previous one is gone.
        let begun = self.snapshot.filter(|(begun, _)| begun == snapshot);
        let offset = begun.map_or(0, |(_, offset)| offset);
        let data = ready!(store.poll_read_snapshot(cx, offset, max_bytes))?;
        let part = checked_part(snapshot, offset, data)?;
        Poll::Ready(Ok(FeedItem::Snapshot(part)))
    }
}

/// Why the feeder cannot go on.
#[derive(Debug)]
pub(super) enum FeedError {
    /// The stream was dropped.
    Dropped,
    Store(LogStoreError),
}

impl From<LogStoreError> for FeedError {
    fn from(error: LogStoreError) -> Self {
        Self::Store(error)
    }
}
