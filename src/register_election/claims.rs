//! [`Claims`]: whose heartbeats count. Only the register makes a leader, but a thousand followers must not read it at once.
//!
//! | sender of a heartbeat | effect |
//! |---|---|
//! | the leader that the register has named | Its record counts as if this replica had read it. |
//! | a standby or a successor of that leader | A **claim**: this replica follows the sender, but gains no right before a read (case 11). |
//! | any other replica | This replica reads the register, at a limited rate. |

use std::mem;
use std::sync::Arc;

use super::record::{Record, VersionedRecord};
use crate::election::timestamp::{MILLISECOND, Nanos, Timestamp};
use crate::types::id::Id;

/// Unexpected leaders cause this many reads at first, and then one per [`READ_INTERVAL`].
const READ_BURST: u64 = 3;
const READ_INTERVAL: Nanos = 10_000 * MILLISECOND;

/// A leader names another successor if the first one is slow, and any of the last few may win.
const MAX_SUCCESSORS: usize = 3;

#[derive(Clone, Debug)]
pub(super) struct Claims<I> {
    /// The leader of the newest record. It is remembered even if the register loses its value.
    named: Option<I>,
    /// The record of a leader that the register has not confirmed yet, and when it arrived.
    claim: Option<(Arc<VersionedRecord<I>>, Timestamp)>,
    /// When the first claim since the register's newest token arrived. If it is set without a claim, a read has refuted that claim.
    first_claim_at: Option<Timestamp>,
    /// The claimant has sent an assignment that must wait for the register's confirmation.
    has_deferred_assignment: bool,
    /// The replicas to which the leader is handing over, the latest first.
    successors: Vec<I>,
    /// When to read the register, to verify a claim or an unexpected leader.
    read_due_at: Option<Timestamp>,
    /// The rate limit of reads for unexpected leaders. Each read moves it by one interval.
    reads_spent_until: Timestamp,
}

impl<I: Id> Claims<I> {
    pub(super) const fn new(now: Timestamp) -> Self {
        Self {
            named: None,
            claim: None,
            first_claim_at: None,
            has_deferred_assignment: false,
            successors: Vec::new(),
            read_due_at: None,
            reads_spent_until: now,
        }
    }

    /// Follows the leader of this record until the next read, which is due at `verify_at`. `known_token` is the newest token so far.
    pub(super) fn accept(
        &mut self,
        now: Timestamp,
        value: Arc<VersionedRecord<I>>,
        known_token: u64,
        verify_at: Timestamp,
    ) {
        if self
            .claimed()
            .is_some_and(|it| it.rank() >= value.record.rank())
        {
            return;
        }
        if value.record.token > known_token {
            self.successors.clear();
        }
        self.verify_by(verify_at);
        self.first_claim_at.get_or_insert(now);
        self.claim = Some((value, now));
    }

    /// The register holds or held this record, which is the newest one. Returns whether it names the claimant.
    pub(super) fn on_confirmed(&mut self, record: &Record<I>, is_new_leader: bool) -> bool {
        let is_claimed = record.leader.iter().any(|id| self.is_claimant(id));
        self.claim.take_if(|it| it.0.record.token <= record.token);
        self.has_deferred_assignment &= self.claim.is_some();
        self.named.clone_from(&record.leader);
        self.first_claim_at.take_if(|_| is_new_leader);
        if is_new_leader && !is_claimed {
            self.successors.clear();
        }
        is_claimed
    }

    /// The register has just shown this token. Returns whether that refutes a claim, which was then false or premature.
    pub(super) fn on_verified(&mut self, token: u64) -> bool {
        self.read_due_at = None;
        // A deleted value refutes nothing, because a real leader puts its record back.
        let is_refuted = self.claim.take_if(|_| token > 0).is_some();
        self.has_deferred_assignment &= !is_refuted;
        is_refuted
    }

    pub(super) fn verify_by(&mut self, at: Timestamp) {
        self.read_due_at = Some(self.read_due_at.map_or(at, |before| before.min(at)));
    }

    /// An unexpected replica says that it leads. A misconfigured one does that ten times a second, so the reads are rate-limited.
    pub(super) fn request_read(&mut self, now: Timestamp) {
        let until = self.reads_spent_until.max(now) + READ_INTERVAL;
        if until <= now + READ_INTERVAL * READ_BURST {
            self.reads_spent_until = until;
            self.verify_by(now);
        }
    }

    /// The claimant repeats its assignment until it is acknowledged, so only the first one causes a read.
    pub(super) fn defer_assignment(&mut self, now: Timestamp) {
        if !mem::replace(&mut self.has_deferred_assignment, true) {
            self.verify_by(now);
        }
    }

    pub(super) fn add_successor(&mut self, successor: I) {
        self.successors.retain(|id| *id != successor);
        self.successors.insert(0, successor);
        self.successors.truncate(MAX_SUCCESSORS);
    }

    /// The unconfirmed record that this replica follows, and when it arrived.
    pub(super) fn claimed_since(&self) -> Option<(&Record<I>, Timestamp)> {
        let (value, since) = self.claim.as_ref()?;
        Some((&value.record, *since))
    }

    pub(super) fn claimed(&self) -> Option<&Record<I>> {
        Some(self.claimed_since()?.0)
    }

    pub(super) fn is_claimant(&self, id: &I) -> bool {
        self.claimed().and_then(|it| it.leader.as_ref()) == Some(id)
    }

    /// Whether the first claim is at least `age` old.
    pub(super) fn is_older_than(&self, now: Timestamp, age: Nanos) -> bool {
        self.first_claim_at.is_some_and(|at| at + age <= now)
    }

    /// After a refuted claim, no other counts until the next token. Otherwise a liar could keep a replica from following the real leader.
    pub(super) fn was_refuted(&self) -> bool {
        self.claim.is_none() && self.first_claim_at.is_some()
    }

    pub(super) fn named(&self) -> Option<&I> {
        self.named.as_ref()
    }

    pub(super) fn successors(&self) -> &[I] {
        &self.successors
    }

    pub(super) fn has_deferred_assignment(&self) -> bool {
        self.has_deferred_assignment
    }

    pub(super) fn read_due_at(&self) -> Option<Timestamp> {
        self.read_due_at
    }
}
