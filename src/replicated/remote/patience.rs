//! A timeout that restarts whenever the other side makes progress, so that it ends a silent exchange but not a slow one.

use std::io;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

pub(super) struct Patience {
    /// How long the other side may be silent.
    limit: Duration,
    /// The end of the exchange, even if it makes progress.
    deadline: Option<Instant>,
    progress_at: Instant,
    longest_silence: Duration,
    has_run_out: bool,
}

impl Patience {
    pub(super) fn new(limit: Duration, deadline: Option<Instant>) -> Self {
        Self {
            limit,
            deadline,
            progress_at: Instant::now(),
            longest_silence: Duration::ZERO,
            has_run_out: false,
        }
    }

    /// Waits for one step of the exchange, whose end counts as progress.
    pub(super) async fn wait<T>(&mut self, step: impl Future<Output = T>) -> io::Result<T> {
        let until = self.progress_at + self.limit;
        let done = timeout_at(self.deadline.map_or(until, |it| it.min(until)), step).await;
        self.has_run_out = done.is_err();
        let (done, now) = (done?, Instant::now());
        let silence = now - std::mem::replace(&mut self.progress_at, now);
        // Only a parked caller can overrun the limit, and that time says nothing about the other side.
        if silence <= self.limit {
            self.longest_silence = self.longest_silence.max(silence);
        }
        Ok(done)
    }

    pub(super) fn silence(&self) -> Duration {
        self.progress_at.elapsed()
    }

    pub(super) fn longest_silence(&self) -> Duration {
        self.longest_silence
    }

    pub(super) fn has_run_out(&self) -> bool {
        self.has_run_out
    }
}
