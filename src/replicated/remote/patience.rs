//! A timeout that restarts whenever the other side makes progress, so that it ends a silent exchange but not a slow one, and the
//! estimate from which a client chooses that timeout.

use std::io;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::diagnostics::rate_limit::CALM_PERIOD;

/// The longest silence of a node during a recent request.
#[derive(Default)]
pub(super) struct Latency {
    /// The estimate, and the end of the request that it comes from.
    peak: Option<(Duration, Instant)>,
}

impl Latency {
    /// The estimate shrinks with each quicker request. It also expires, because an outage would otherwise slow down the next failover of
    /// a client that rarely makes requests, even days later.
    pub(super) fn get(&self) -> Duration {
        let recent = self.peak.filter(|(_, at)| at.elapsed() < CALM_PERIOD);
        recent.map_or(Duration::ZERO, |(silence, _)| silence)
    }

    pub(super) fn record(&mut self, silence: Duration) {
        let decayed = self.get() * 7 / 8;
        self.peak = match self.peak {
            Some((_, at)) if silence < decayed => Some((decayed, at)),
            _ => Some((silence, Instant::now())),
        };
    }
}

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

    pub(super) fn restart(&mut self) {
        self.progress_at = Instant::now();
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
