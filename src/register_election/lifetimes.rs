//! [`Lifetimes`]: how long the records of this replica count, and how long it waits when the register has lost its value.
//!
//! All other durations derive from `Settings::lifetime`, so a longer lifetime slows down no renewal, retry or read.

use std::time::Duration;

use super::record::Record;
use crate::types::id::Id;

#[derive(Clone, Debug)]
pub(super) struct Lifetimes {
    configured: Duration,
    /// The lifetime on a Lease that other programs use, too.
    shared: Duration,
    /// The longest lifetime in any record that a replica has written.
    longest_seen: Duration,
}

impl Lifetimes {
    pub(super) fn new(setting: Duration) -> Self {
        Self {
            configured: setting,
            shared: setting / 2,
            longest_seen: Duration::ZERO,
        }
    }

    pub(super) fn configure(&mut self, lifetime: Duration) {
        self.configured = lifetime;
    }

    /// A held record is left out, because another program has chosen its lifetime, which can be a day.
    pub(super) fn observe<I: Id>(&mut self, record: &Record<I>) {
        if record.holder().is_none() {
            self.longest_seen = self.longest_seen.max(record.lifetime);
        }
    }

    /// The lifetime of this replica's records after it has replaced `record`. Old releases of client-go wait for their own 15 s, whatever
    /// the Lease says, so on a shared Lease the configured lifetime does not count (case 14).
    pub(super) fn after<I: Id>(&self, record: &Record<I>) -> Duration {
        if record.is_shared() {
            self.shared
        } else {
            self.configured
        }
    }

    /// How long the leader of a lost record may keep its lease. During a rolling update, it may have another lifetime than this replica
    /// (cases 8 and 9).
    pub(super) fn longest(&self) -> Duration {
        self.configured.max(self.longest_seen)
    }
}
