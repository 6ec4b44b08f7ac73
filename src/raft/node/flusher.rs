//! [`Flusher`]: when a node flushes its store, and how it retries while the disk is full.

use std::task::Context;
use std::time::{Duration, Instant};

use crate::diagnostics::rate_limit::FaultLog;
use crate::store::last_write::LastWrite;

/// The state of a node's flushes. The node calls the store and the log, and reports the results here.
#[derive(Debug, Default)]
pub(super) struct Flusher {
    state: FlushState,
    /// When the first attempt began that has not succeeded yet.
    unflushed_since: Option<Instant>,
    /// The errors of the store since its last flush, from flushes and from reads.
    pub(super) failures: FaultLog,
    /// The flushes that have left the disk nearly full.
    pub(super) low_space: FaultLog,
    /// When the state machine may be asked for a snapshot again.
    next_snapshot: Option<Instant>,
    last_write: LastWrite,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum FlushState {
    #[default]
    Idle,
    Running,
    /// The store was full. The node tries again at this instant.
    RetryAt(Instant),
}

impl Flusher {
    /// Whether a flush must begin now: the first attempt if the log wants one, or a retry that is due.
    pub(super) fn is_due(&self, now: Instant, is_wanted: bool) -> bool {
        match self.state {
            FlushState::Idle => is_wanted,
            FlushState::Running => false,
            FlushState::RetryAt(at) => at <= now,
        }
    }

    pub(super) fn begin(&mut self, now: Instant) {
        self.state = FlushState::Running;
        self.unflushed_since.get_or_insert(now);
    }

    pub(super) fn unflushed_since(&self) -> Option<Instant> {
        self.unflushed_since
    }

    pub(super) fn is_running(&self) -> bool {
        self.state == FlushState::Running
    }

    /// The flush has succeeded.
    pub(super) fn succeed(&mut self) {
        (self.state, self.unflushed_since) = (FlushState::Idle, None);
    }

    /// The flush has failed. No other flush begins before `retry_at`.
    pub(super) fn fail(&mut self, retry_at: Instant) {
        self.state = FlushState::RetryAt(retry_at);
    }

    /// When a failed flush is retried.
    pub(super) fn retry_at(&self) -> Option<Instant> {
        match self.state {
            FlushState::RetryAt(at) => Some(at),
            FlushState::Idle | FlushState::Running => None,
        }
    }

    /// Returns `true` if the state machine may be asked for a snapshot now, which happens at most once per `interval`.
    pub(super) fn try_request_snapshot(&mut self, now: Instant, interval: Duration) -> bool {
        let is_due = self.next_snapshot.is_none_or(|at| at <= now);
        if is_due {
            self.next_snapshot = now.checked_add(interval);
        }
        is_due
    }

    /// Returns `true` if a stopped node must end without its last flush. Otherwise, the task is woken when the wait is over. The
    /// first call begins the wait.
    pub(super) fn poll_give_up(&mut self, cx: &mut Context<'_>) -> bool {
        // Do not wait for a full disk, which may never have space again.
        self.retry_at().is_some() || self.last_write.poll_overdue(cx).is_ready()
    }
}
