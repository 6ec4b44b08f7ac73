//! [`Leader`]: the lease of this replica under one record, from the takeover to the handover.

use super::not_before::NotBefore;
use super::settings::TOKENS_PER_RECORD;
use crate::election::timestamp::{Nanos, Timestamp};

#[derive(Clone, Debug, Default)]
pub(super) struct Leader {
    /// When the last confirmed write was first sent. Other replicas may count the record's lifetime from then on (case 5).
    renewed_at: Option<Timestamp>,
    /// The end of the current lease.
    lease: Option<Timestamp>,
    /// How many leases have ended under the token of this record. Each lease takes the next token (case 12).
    lapses: u64,
    /// During a handover: until when the work may drain, and then when the lease ended.
    handover: Option<Timestamp>,
    /// When the handover began, or earlier if this leader has first waited for its shares.
    handover_wanted_at: Option<Timestamp>,
    /// After a handover that nobody completed, the next one waits, because each attempt interrupts the work.
    handover_backoff: NotBefore,
    lease_ended_at: Option<Timestamp>,
    /// When the handover last waited only for the register to accept the successor's write.
    ready_at: Option<Timestamp>,
    /// A new replica waits for the next write (case 21).
    is_write_requested: bool,
}

impl Leader {
    /// The register holds a newer record that does not continue this replica's leadership. Only the backoff outlasts that.
    pub(super) fn reset(&mut self) {
        *self = Self {
            handover_backoff: self.handover_backoff,
            ..Self::default()
        };
    }

    pub(super) fn on_write_confirmed(&mut self, first_sent_at: Timestamp) {
        self.renewed_at = Some(first_sent_at);
        self.is_write_requested = false;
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
            self.handover = self.handover.map(|_| now);
        }
        had_lease
    }

    /// Gives the work `drain` to finish, if there is a lease. Returns whether this began a handover.
    pub(super) fn begin_handover(&mut self, now: Timestamp, drain: Nanos) -> bool {
        let is_new = self.handover.is_none();
        self.handover_wanted_at.get_or_insert(now);
        self.handover
            .get_or_insert(now + self.lease.map_or(0, |_| drain));
        is_new
    }

    /// Gives the work more time, if it is still draining. Returns how much.
    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(super) fn extend_drain(&mut self, until: Timestamp) -> Nanos {
        let Some(deadline) = self.handover.as_mut().filter(|_| self.lease.is_some()) else {
            return 0;
        };
        let extra = until.since(*deadline);
        *deadline = *deadline + extra;
        extra
    }

    /// Records whether a better replica should lead. That can be withdrawn until the handover has begun.
    pub(super) fn set_outranked(&mut self, now: Timestamp, is_outranked: bool) {
        if is_outranked {
            self.handover_wanted_at.get_or_insert(now);
        } else if self.handover.is_none() {
            self.handover_wanted_at = None;
        }
    }

    pub(super) fn on_ready(&mut self, now: Timestamp) {
        self.ready_at = Some(now);
    }

    pub(super) fn ready_at(&self) -> Option<Timestamp> {
        self.ready_at
    }

    pub(super) fn handover_wanted_at(&self) -> Option<Timestamp> {
        self.handover_wanted_at
    }

    pub(super) fn delay_next_handover(&mut self, until: NotBefore) {
        self.handover_backoff = until;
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

    /// When the work must have drained, which is when the lease ended if it has. `None`: there is no handover.
    pub(super) fn drain_deadline(&self) -> Option<Timestamp> {
        self.handover
    }

    /// When this leader released its lease for a handover. It never gets another lease under this record (case 6).
    pub(super) fn released_at(&self) -> Option<Timestamp> {
        self.handover.filter(|_| self.lease.is_none())
    }

    pub(super) fn handover_backoff(&self) -> NotBefore {
        self.handover_backoff
    }
}
