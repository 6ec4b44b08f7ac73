//! Decides when a snapshot is due, stores it while commands continue, and reports a state that cannot be stored.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{Machine, Task};
use crate::diagnostics::rate_limit::LineBudget;
use crate::encoding::document::Specimen;
use crate::leadership::Leadership;
use crate::raft::{Client, Entry};
use crate::replicated::capture::Finished;
use crate::replicated::stored::{Stored, unstorable};
use crate::runtime::clock::{Alarm, now, seed};
use crate::types::id::Id;

/// The least size of the entries between two snapshots.
const MIN_BYTES: usize = 1 << 20;

/// By how much those entries may exceed the size of the snapshot. Volumes are sized for a log that is about as large as the state.
const MAX_EXTRA: usize = 32 << 20;

/// How many bytes an entry counts for in addition to its data.
const OVERHEAD: usize = 64;

/// After a failure, the first command after a pause causes another attempt. Otherwise the alert would outlast its cause until the log
/// has grown enough. The pause is this multiple of the time that the attempt took, and at least [`MIN_PAUSE`].
const PAUSES: u32 = 50;
const MIN_PAUSE: Duration = Duration::from_secs(10);

/// By how much the log may grow while a snapshot is held back, because comparisons doubt the state. A snapshot would keep a rollback
/// from rebuilding the right state, but the doubt may never end.
const MAX_HELD: usize = 64 << 20;

/// A single node has no majority that could confirm a digest, so only a snapshot protects its commands against a changed `apply`.
/// Between two such snapshots it pauses for at least this time, for [`PAUSES`] times as long as the last one took, and for this
/// time per byte of it.
const ALONE_PAUSE: Duration = Duration::from_secs(5);
const ALONE_PAUSE_PER_BYTE: Duration = Duration::from_micros(10);

/// After how many bytes of entries the snapshot that follows one of `len` bytes is due: 3 to 5 times `len`, within the limits above.
///
/// All nodes apply the same entries, so without randomness they would all pause at once. The range stays wide at the upper limit too.
fn interval(len: usize, random: u64) -> usize {
    let least = len.saturating_mul(2).min(MAX_EXTRA / 4 * 3);
    let most = len.saturating_mul(4).min(MAX_EXTRA);
    let offset = usize::try_from(random % (most - least + 1) as u64).unwrap_or(0);
    len.saturating_add(least + offset).max(MIN_BYTES)
}

/// From how many bytes of entries on a snapshot may share the pause of a comparison: an eighth before `due`, within the same limits.
fn earliest(len: usize, due: usize) -> usize {
    interval(len, 0).max(due - due / 8)
}

impl<I: Id + Send + Sync + 'static> Machine<I> {
    /// Begins a snapshot, unless that would delay the last writes and the handover of a stopping node. The first one is needed anyway.
    pub(super) async fn take_snapshot(&mut self) {
        if self.snapshots.stored_index > 0 && self.is_stopping() {
            return tracing::debug!("this node is stopping, so it postpones a snapshot");
        }
        (self.snapshots).begin(&*self.stored.shared().read().await, |_| {});
    }
}

pub(super) struct Snapshots<I> {
    client: Client<I>,
    /// Knows the voters, and the name of the service.
    leadership: Leadership<I>,
    /// The size of the entries after the last snapshot.
    new_bytes: usize,
    /// The size of those entries at which the next snapshot is due.
    due_bytes: usize,
    /// The size of the last snapshot.
    len: usize,
    /// The last entry of the newest stored snapshot.
    stored_index: u64,
    /// When a single node may take its next snapshot.
    alone_at: Instant,
    alarm: Alarm,
    /// The snapshot that is being taken, and when it began. It gives its last entry, or 0 if the log has not taken it.
    running: Option<(Task<Finished<u64>>, Instant)>,
    /// How many attempts in a row have failed.
    failures: u32,
    retry_at: Option<Instant>,
    lines: LineBudget,
    has_logged_failure: bool,
}

impl<I: Id + Send + Sync + 'static> Snapshots<I> {
    pub(super) fn new(client: Client<I>, leadership: Leadership<I>) -> Self {
        Self {
            client,
            leadership,
            new_bytes: 0,
            // The first snapshot is taken at once. Otherwise a later release with another `Default` would replay the log onto another state.
            due_bytes: 0,
            len: 0,
            stored_index: 0,
            alone_at: now() + ALONE_PAUSE,
            alarm: Alarm::default(),
            running: None,
            failures: 0,
            retry_at: None,
            lines: LineBudget::default(),
            has_logged_failure: false,
        }
    }

    pub(super) fn on_entry(&mut self, entry: &Entry) {
        self.new_bytes += entry.data.len() + OVERHEAD;
    }

    /// A snapshot of `len` bytes that ends at `index` has replaced the state.
    pub(super) fn on_restored(&mut self, index: u64, len: usize) {
        (self.stored_index, self.len) = (index, len);
        (self.new_bytes, self.due_bytes) = (0, interval(len, seed()));
        self.on_success();
    }

    /// Returns whether to [`begin`](Self::begin) a snapshot now. It uses up the request of a node whose disk is nearly full.
    pub(super) fn take_due(&mut self) -> bool {
        let held = if self.client.is_doubted() {
            MAX_HELD
        } else {
            0
        };
        let has_grown = self.new_bytes >= self.due_bytes.saturating_add(held);
        let is_due = has_grown || self.retry_at.is_some_and(|at| at <= now());
        self.running.is_none() && (is_due || self.client.wants_snapshot())
    }

    /// Lets the next command cause a snapshot. Returns `false` while one is being taken.
    pub(super) fn make_due(&mut self) -> bool {
        self.due_bytes = 0;
        self.running.is_none()
    }

    /// Whether a snapshot would soon be due, and pause the commands again.
    pub(super) fn is_nearly_due(&self) -> bool {
        self.new_bytes >= earliest(self.len, self.due_bytes)
            && self.running.is_none()
            && !self.client.is_doubted()
    }

    /// Whether the state is slow to free, as far as its last snapshot and the entries since then tell.
    pub(super) fn is_large(&self) -> bool {
        const SLOW_TO_FREE: usize = 16 << 20;
        self.len.saturating_add(self.new_bytes) >= SLOW_TO_FREE
    }

    /// Returns whether to [`begin`](Self::begin) a snapshot because this node is the only voter.
    pub(super) fn poll_due_alone(&mut self, last_command: u64, cx: &mut Context<'_>) -> bool {
        let is_wanted =
            last_command > self.stored_index && self.running.is_none() && self.failures == 0;
        while is_wanted
            && self.alarm.is_available()
            && self.alarm.poll(self.alone_at, cx).is_ready()
        {
            if self.alone_at <= now() {
                self.alone_at = now() + ALONE_PAUSE;
                if self.leadership.state().voters().len() == 1 {
                    return true;
                }
            }
        }
        false
    }

    /// Waits until a snapshot has the entry at `index`, and takes one if necessary.
    pub(super) async fn cover(&mut self, index: u64, stored: &Stored) -> Result<(), String> {
        self.finish().await;
        if self.stored_index < index {
            self.begin(stored, |_| {});
            self.finish().await;
        }
        match self.stored_index < index {
            true => Err("the snapshot has failed".to_owned()),
            false => Ok(()),
        }
    }

    async fn finish(&mut self) {
        poll_fn(|cx| {
            self.poll(cx);
            self.running
                .as_ref()
                .map_or(Poll::Ready(()), |_| Poll::Pending)
        })
        .await;
    }

    /// `inspect` gets the encoded state before it is checked.
    pub(super) fn begin(
        &mut self,
        stored: &Stored,
        inspect: impl FnOnce(&Specimen) + Send + 'static,
    ) {
        let (began, index, client) = (now(), stored.position.index, self.client.clone());
        let capture = stored.capture(&stored.sessions, true, |it| {
            inspect(it);
            true
        });
        let task = async move {
            let Finished { len, result } = capture.finish().await;
            let len = result.as_ref().map_or(len, Bytes::len);
            let result = async {
                let stored = client.compact(index, result?).await;
                let stored =
                    stored.inspect_err(|it| tracing::debug!("no snapshot was stored: {it}"));
                Ok(stored.map_or(0, |()| index))
            };
            let result = result.await;
            Finished { len, result }
        };
        self.new_bytes = 0;
        self.running = Some((Box::pin(task), began));
    }

    /// Drives the snapshot that is being taken.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        let Some((task, began)) = &mut self.running else {
            return;
        };
        let Poll::Ready(Finished { len, result }) = task.as_mut().poll(cx) else {
            return;
        };
        let began = *began;
        (self.running, self.len, self.due_bytes) = (None, len, interval(len, seed()));
        let pause = now()
            .saturating_duration_since(began)
            .saturating_mul(PAUSES);
        let writing = ALONE_PAUSE_PER_BYTE.saturating_mul(len.try_into().unwrap_or(u32::MAX));
        self.alone_at = now() + pause.max(writing).max(ALONE_PAUSE);
        match result {
            Ok(index) => {
                self.stored_index = self.stored_index.max(index);
                self.on_success();
            }
            Err(reason) => self.on_failure(&reason, pause),
        }
    }

    fn on_success(&mut self) {
        if std::mem::take(&mut self.has_logged_failure) {
            // Logged as a warning, so that every log that shows the error also shows the recovery.
            tracing::warn!(failures = self.failures, "snapshots and backups work again");
        }
        (self.failures, self.retry_at) = (0, None);
        self.report();
    }

    /// The node continues, because the log still has everything, and a later command or release can fix the state.
    fn on_failure(&mut self, reason: &str, pause: Duration) {
        let now = now();
        self.retry_at = now.checked_add(pause.max(MIN_PAUSE));
        self.failures = self.failures.saturating_add(1);
        if self.lines.take(now).is_ok() {
            self.has_logged_failure = true;
            tracing::error!(
                failures = self.failures,
                "failed to take a snapshot, so the log keeps growing, and backups fail too: {}",
                unstorable(reason)
            );
        }
        self.report();
    }

    fn report(&self) {
        #[cfg(feature = "metrics")]
        {
            crate::diagnostics::help::describe_metrics();
            let service = self.leadership.jobs().service.clone().unwrap_or_default();
            let labels = vec![metrics::Label::new("service", service)];
            metrics::gauge!("streamraft_log_snapshot_failures", labels).set(self.failures);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_is_three_to_five_snapshots_and_adds_at_most_32_mib() {
        for (len, least, most) in [
            (0, 1, 1),
            (1, 3, 5),
            (8, 24, 40),
            (10, 30, 42),
            (100, 124, 132),
        ] {
            let all = (0..64).map(|random| interval(len << 20, random << 20));
            assert_eq!(
                (all.clone().min(), all.max()),
                (Some(least << 20), Some(most << 20))
            );
        }
        assert_eq!(interval(usize::MAX, u64::MAX), usize::MAX);
    }

    #[test]
    fn a_comparison_advances_a_snapshot_by_an_eighth_and_not_below_the_least_interval() {
        for (len, due, expected) in [(8, 40, 35), (8, 25, 24), (100, 132, 124), (0, 1, 1)] {
            assert_eq!(earliest(len << 20, due << 20), expected << 20);
        }
    }
}
