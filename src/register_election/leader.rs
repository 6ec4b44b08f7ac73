//! [`Leader`]: the leases of this replica under one record.

use super::settings::TOKENS_PER_RECORD;
use crate::election::timestamp::Timestamp;

#[derive(Clone, Debug, Default)]
pub(super) struct Leader {
    /// When the last confirmed write was first sent. Other replicas may count the record's lifetime from then on (case 5).
    renewed_at: Option<Timestamp>,
    /// The end of the current lease.
    lease: Option<Timestamp>,
    /// How many leases have ended under the token of this record. Each lease takes the next token (case 12).
    lapses: u64,
    lease_ended_at: Option<Timestamp>,
    /// Since when the work has waited for another token, although the lease has the last one of this record.
    token_wanted_at: Option<Timestamp>,
    /// A new replica waits for the next write (case 21).
    is_write_requested: bool,
    /// An unfit follower waits for the next write before it gives up its shares, or the register has lost the record.
    is_evidence_requested: bool,
}

impl Leader {
    pub(super) fn on_write_confirmed(&mut self, first_sent_at: Timestamp) {
        self.renewed_at = Some(first_sent_at);
        self.is_write_requested = false;
        self.is_evidence_requested = false;
    }

    pub(super) fn request_evidence(&mut self) {
        self.is_evidence_requested = true;
    }

    pub(super) fn is_evidence_requested(&self) -> bool {
        self.is_evidence_requested
    }

    pub(super) fn request_write(&mut self) {
        self.is_write_requested = true;
    }

    /// A lease never gets shorter, because the work already relies on it.
    pub(super) fn extend_lease(&mut self, end: Timestamp) {
        self.lease = Some(self.lease.map_or(end, |before| before.max(end)));
    }

    /// Ends the lease, and with it its token. Returns whether there was one.
    pub(super) fn end_lease(&mut self, now: Timestamp) -> bool {
        let had_lease = self.lease.take().is_some();
        if had_lease {
            self.lapses += 1;
            self.lease_ended_at = Some(now);
        }
        had_lease
    }

    /// Returns since when the work has wanted another token.
    pub(super) fn want_token(&mut self, now: Timestamp) -> Timestamp {
        *self.token_wanted_at.get_or_insert(now)
    }

    pub(super) fn token_wanted_at(&self) -> Option<Timestamp> {
        self.token_wanted_at
    }

    pub(super) fn lease(&self) -> Option<Timestamp> {
        self.lease
    }

    pub(super) fn has_lease(&self) -> bool {
        self.lease.is_some()
    }

    pub(super) fn without_lease_since(&self) -> Option<Timestamp> {
        self.lease_ended_at
            .or(self.renewed_at)
            .filter(|_| self.lease.is_none())
    }

    pub(super) fn is_write_requested(&self) -> bool {
        self.is_write_requested
    }

    pub(super) fn renewed_at(&self) -> Option<Timestamp> {
        self.renewed_at
    }

    pub(super) fn lapses(&self) -> u64 {
        self.lapses
    }

    pub(super) fn has_tokens_left(&self) -> bool {
        self.lapses < TOKENS_PER_RECORD
    }

    /// Whether another lease can follow the current one without a write.
    pub(super) fn has_spare_token(&self) -> bool {
        self.lapses + 1 < TOKENS_PER_RECORD
    }
}
