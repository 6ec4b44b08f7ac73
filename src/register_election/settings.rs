//! The durations of the protocol.

use std::time::Duration;

use super::record::{MAX_DURATION, MAX_NUMBER};
use super::shares::MAX_SHARES;
use crate::election::timestamp::{Nanos, nanos};
use crate::types::state::TOKENS_PER_SECOND;

/// How many heartbeats in a row a standby may miss.
pub(super) const MAX_MISSED_HEARTBEATS: u64 = 3;

/// How many leases a leader can have one after the other before it needs a new token from the register.
pub(super) const TOKENS_PER_RECORD: u64 = 16;

pub(super) const fn tokens_in(time: Nanos) -> u64 {
    time / (1_000_000_000 / TOKENS_PER_SECOND)
}

/// The time between two heartbeats of a leader whose standbys promise this.
pub(super) const fn heartbeat(promise: Nanos) -> Nanos {
    promise / 5
}

/// The settings of an [`Election`](super::Election).
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "a plain list of numbers")]
pub struct Settings {
    /// How long a standby waits after a heartbeat before it may take over. Default 500 ms. On an overloaded host or a slow network, the
    /// leader asks for up to 16 times as much, but at most for half of `lifetime`, and with shares for half of `hold` unless it has stalled for longer than that.
    pub promise: Duration,
    /// How long a leader's record counts if nobody renews it. Default 30 s. The leader writes three times as often. Retries and reads
    /// are paced by it, too. [`Election::set_lifetime`](super::Election::set_lifetime) lengthens the lifetime alone.
    pub lifetime: Duration,
    /// How long a leader's work may take to finish before a planned handover. Default 20 s.
    pub drain_timeout: Duration,
    /// Into how many shares the work is divided, so that all replicas take part; at most 10,000. Default 0: it is not divided.
    pub shares: u32,
    /// For how long a silent replica keeps its shares. The same on all replicas. Default 2 s.
    pub hold: Duration,
    /// For how long new replicas get no shares after a replica was lost, so that a crash loop moves little work. Default 20 s.
    /// For up to 1.5 times as long, no running share moves for a new replica, so that a rolling update moves each share once.
    pub calm: Duration,
    /// The maximum difference between the rates of two clocks, in percent. Default 10.
    pub clock_drift: u8,
    /// The number of standbys: replicas that may take over without waiting for `lifetime`. Default 3. The lease needs an answer from each.
    pub members: usize,
    /// The wall-clock time at the start, in units of 1/512 s. New tokens are at least that, so they grow even if the register loses its value.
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
    /// These settings, limited to what other replicas accept, so that no sum of them overflows.
    pub(super) fn bounded(mut self) -> Self {
        self.promise = self.promise.clamp(Duration::from_millis(1), MAX_DURATION);
        self.lifetime = self.lifetime.min(MAX_DURATION);
        self.date = self.date.min(MAX_NUMBER / 2);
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

    /// How long a stopping leader keeps working, to learn which other replicas are stopping, too.
    pub(super) fn notice(&self) -> Nanos {
        self.promise() / 2
    }

    /// For how long, at most, a new replica gets only shares without an owner.
    pub(crate) fn warm_up(&self) -> Duration {
        self.calm.min(MAX_DURATION) * 3 / 2
    }

    /// The record must outlast a promise. If the work is divided, the owners must hear a new leader before they lose their shares.
    pub(crate) fn longest_promise(&self) -> Duration {
        match self.shares {
            0 => self.lifetime / 2,
            _ => self.lifetime.min(self.hold) / 2,
        }
    }

    /// Shortens a duration so that it ends here before the full duration ends on any other replica's clock.
    pub(super) fn minus_drift(&self, time: Nanos) -> Nanos {
        time / 100 * u64::from(100 - self.clock_drift.min(90))
    }

    /// Sets the wall-clock time at `since_start`.
    pub(super) fn set_date(&mut self, date: u64, since_start: Nanos) {
        self.date = 0;
        let passed = self.date_token(since_start);
        self.date = date.min(MAX_NUMBER / 2).saturating_sub(passed);
    }

    /// The smallest token for a leader that takes over at `since_start`.
    pub(super) fn date_token(&self, since_start: Nanos) -> u64 {
        self.date + tokens_in(since_start)
    }
}
