//! The durations of the protocol.

use std::time::Duration;

use super::record::{LONGEST, MOST};
use super::shares::MAX_SHARES;
use crate::election::timestamp::{Nanos, nanos};
use crate::state::TOKENS_PER_SECOND;

/// How many heartbeats in a row a member may miss.
pub(super) const MISSES: u64 = 3;

/// How many leases a leader can have one after the other before it needs a new token from the register.
pub(super) const TOKENS: u64 = 16;

pub(super) const fn tokens_in(time: Nanos) -> u64 {
    time / (1_000_000_000 / TOKENS_PER_SECOND)
}

/// The time between two heartbeats of a leader whose members promise this.
pub(super) const fn heartbeat(promise: Nanos) -> Nanos {
    promise / 5
}

/// The settings of an [`Election`](super::Election).
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "a plain list of numbers")]
pub struct Settings {
    /// How long a replica that may take over keeps still after a heartbeat. Default 500 ms. On a busy machine or a slow network, the
    /// leader asks for up to 16 times as much, but at most for half of `lifetime`, and with shares for half of `hold`.
    pub promise: Duration,
    /// How long a leader's record counts if nobody renews it. Default 30 s. The leader writes three times as often.
    pub lifetime: Duration,
    /// How long a leader's work may take to finish before a planned handover. Default 20 s.
    pub drain_timeout: Duration,
    /// Into how many shares the work is divided, for all replicas to do their part; at most 10,000. Default 0: it is not divided.
    pub shares: u32,
    /// For how long a silent replica keeps its shares. The same on all replicas. Default 2 s.
    pub hold: Duration,
    /// For how long replicas that come get no shares after one was lost, so that a replica that keeps crashing moves little. Default 20 s.
    pub calm: Duration,
    /// The maximum difference between the rates of two clocks, in percent. Default 10.
    pub clock_drift: u8,
    /// How many replicas may take over without waiting for `lifetime`. Default 3. Each of them must answer the leader.
    pub members: usize,
    /// The date at the start, as a number that grows by 512 a second. So tokens grow even if the register loses its value.
    pub date: u64,
    /// Whether this replica may lead at all.
    pub can_lead: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            promise: Duration::from_millis(500),
            lifetime: Duration::from_secs(30),
            drain_timeout: Duration::from_secs(20),
            shares: 0,
            hold: Duration::from_secs(2),
            calm: Duration::from_secs(20),
            clock_drift: 10,
            members: 3,
            date: 0,
            can_lead: true,
        }
    }
}

impl Settings {
    /// The same, within what other replicas accept. So no sum of them overflows.
    pub(super) fn bounded(mut self) -> Self {
        self.promise = self.promise.clamp(Duration::from_millis(1), LONGEST);
        self.lifetime = self.lifetime.min(LONGEST);
        self.date = self.date.min(MOST / 2);
        self.shares = self.shares.min(MAX_SHARES);
        self
    }

    pub(super) fn promise(&self) -> Nanos {
        nanos(self.promise)
    }

    pub(super) fn lifetime(&self) -> Nanos {
        nanos(self.lifetime)
    }

    pub(super) fn heartbeat(&self) -> Nanos {
        heartbeat(self.promise())
    }

    /// For so long, a leader that stops learns which other replicas stop at the same time.
    pub(super) fn notice(&self) -> Nanos {
        self.promise() / 2
    }

    /// The record must outlast a promise. If the work is divided, the owners must hear a new leader before they lose their shares.
    pub(crate) fn longest_promise(&self) -> Duration {
        match self.shares {
            0 => self.lifetime / 2,
            _ => self.lifetime.min(self.hold) / 2,
        }
    }

    /// A duration, shortened so that it ends first on every clock.
    pub(super) fn surely(&self, time: Nanos) -> Nanos {
        time / 100 * u64::from(100 - self.clock_drift.min(90))
    }

    /// Takes the date anew, so long after the start.
    pub(super) fn set_date(&mut self, date: u64, since_start: Nanos) {
        self.date = 0;
        let passed = self.date_token(since_start);
        self.date = date.min(MOST / 2).saturating_sub(passed);
    }

    /// The least token of a leader that begins so long after the start.
    pub(super) fn date_token(&self, since_start: Nanos) -> u64 {
        self.date + tokens_in(since_start)
    }
}
