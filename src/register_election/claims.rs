//! Whose heartbeats count. Only the register makes a leader, but a thousand followers must not read it at once.
//!
//! | sender | effect |
//! |---|---|
//! | the leader that the register has named | Its record counts as if it had been read. |
//! | a member or an heir of that leader | A **claim**: the replica follows it, but gets no right from it before a read. |
//! | anybody else | A **doubt**: the replica reads the register, but seldom. |

use std::sync::Arc;

use super::election::Election;
use super::record::{Record, VersionedRecord, hash};
use super::settings::MISSES;
use crate::election::timestamp::{MILLISECOND, Nanos, Timestamp};
use crate::id::Id;

/// Doubts cost this many reads at first, and then one per [`DOUBT_INTERVAL`].
const DOUBTS: u64 = 3;
const DOUBT_INTERVAL: Nanos = 10_000 * MILLISECOND;

/// A leader names another heir if the first one is slow. Any of the last ones may win.
const HEIRS: usize = 3;

#[derive(Clone, Debug)]
pub(super) struct Trust<I> {
    /// The leader of the newest record. It stays if the register loses its value.
    named: Option<I>,
    /// The record of a leader that the register has not confirmed yet, and when it arrived.
    pub(super) claim: Option<(Arc<VersionedRecord<I>>, Timestamp)>,
    /// When the first claim came after the newest token of the register. Once the register has refuted a claim, no other one counts.
    pub(super) claimed_at: Option<Timestamp>,
    /// That leader has sent an order that must wait for the register.
    pub(super) has_offer: bool,
    /// The replicas to which the leader hands over, the last one first.
    heirs: Vec<I>,
    /// When to read the register for a claim or a doubt.
    pub(super) verifies_at: Option<Timestamp>,
    /// Each doubt moves this by one interval.
    doubted_until: Timestamp,
}

impl<I: Id> Trust<I> {
    pub(super) const fn new(now: Timestamp) -> Self {
        Self {
            named: None,
            claim: None,
            claimed_at: None,
            has_offer: false,
            heirs: Vec::new(),
            verifies_at: None,
            doubted_until: now,
        }
    }

    pub(super) fn claimed(&self) -> Option<&Record<I>> {
        Some(&self.claim.as_ref()?.0.record)
    }

    pub(super) fn is_claimant(&self, id: &I) -> bool {
        self.claimed().and_then(|it| it.leader.as_ref()) == Some(id)
    }

    pub(super) fn verify_by(&mut self, at: Timestamp) {
        self.verifies_at = Some(self.verifies_at.map_or(at, |before| before.min(at)));
    }

    pub(super) fn add_heir(&mut self, heir: I) {
        self.heirs.retain(|id| *id != heir);
        self.heirs.insert(0, heir);
        self.heirs.truncate(HEIRS);
    }

    /// The register holds or held this record, which is the newest one. Returns whether it confirms the claim.
    pub(super) fn confirm(&mut self, record: &Record<I>, has_new_token: bool) -> bool {
        let is_claimed = record.leader.iter().any(|id| self.is_claimant(id));
        self.claim.take_if(|it| it.0.record.token <= record.token);
        self.has_offer &= self.claim.is_some();
        self.named.clone_from(&record.leader);
        self.claimed_at.take_if(|_| has_new_token);
        if has_new_token && !is_claimed {
            self.heirs.clear();
        }
        is_claimed
    }
}

impl<I: Id> Election<I> {
    /// The record of the leader that this replica follows, and when it learned of that record. It may be only a claim.
    pub(super) fn followed(&self) -> Option<(&Record<I>, Timestamp)> {
        let (entry, since) = self.trust.claim.as_ref().or(self.known.as_ref())?;
        Some((&entry.record, *since))
    }

    /// The leader and the replicas that may succeed it. A transport needs a connection with each.
    pub fn contacts(&self) -> impl Iterator<Item = &I> {
        let record = self.followed().into_iter();
        let named = record.flat_map(|(it, _)| it.leader.iter().chain(&it.members));
        // The handshakes of many followers would delay the heir's write. So they wait until the leader has left.
        let is_due = self.is_leader_or_standby() || self.missed_at() <= self.called_at;
        let heirs = self.trust.heirs.iter().filter(move |_| is_due);
        named.chain(heirs).filter(|id| **id != self.me)
    }

    /// Whether the register has named this process as the leader.
    pub(super) fn is_named(&self, id: &I) -> bool {
        let known = self.record().and_then(|it| it.leader.as_ref());
        [known, self.trust.named.as_ref()].contains(&Some(id))
    }

    pub(super) fn follows(&self, id: &I) -> bool {
        self.trust.is_claimant(id) || self.trust.claim.is_none() && self.is_named(id)
    }

    /// When three heartbeats of the leader will have been missed. `None`: it is silent.
    fn missed_at(&self) -> Option<Timestamp> {
        let (_, heard_at, _) = self.pace.heard.as_ref()?;
        Some(
            self.silent_at?
                .min(*heard_at + self.settings.heartbeat() * MISSES),
        )
    }

    /// Whether it is to be expected that this replica has taken over.
    pub(super) fn may_claim(&self, now: Timestamp, id: &I) -> bool {
        let is_member = self.followed().is_some_and(|it| it.0.members.contains(id));
        let is_overdue = self.missed_at() <= Some(now);
        let was_refuted = self.trust.claim.is_none() && self.trust.claimed_at.is_some();
        !was_refuted && (self.trust.heirs.contains(id) || is_member && is_overdue)
    }

    /// Whether this replica may answer an unconfirmed leader with this record. A promise of a day would delay each takeover for a day.
    pub(super) fn is_modest(&self, record: &Record<I>) -> bool {
        !record.is_free && record.promise <= self.settings.lifetime
    }

    /// Follows the leader of this record until the next read.
    pub(super) fn claim(&mut self, now: Timestamp, entry: Arc<VersionedRecord<I>>) {
        let record = &entry.record;
        if self.trust.claimed().map(Record::rank) >= Some(record.rank()) {
            return;
        }
        if record.token > self.token() {
            self.trust.heirs.clear();
        }
        // A member must be able to take over. The others have time.
        let wait = self.spread(self.settings.lifetime() / 2);
        let is_member = record.members.contains(&self.me);
        self.trust
            .verify_by(if is_member { now } else { now + wait });
        self.trust.claimed_at.get_or_insert(now);
        self.trust.claim = Some((entry, now));
    }

    /// The register has answered with this token, and the record was adopted if it is news. A claim that is left is wrong or early.
    pub(super) fn end_claim(&mut self, found: u64) {
        self.trust.verifies_at = None;
        // A deleted value refutes nothing: the leader puts its record back.
        if self.trust.claim.take_if(|_| found > 0).is_some() {
            (self.heard, self.silent_at, self.trust.has_offer) = ((0, 0), None, false);
        }
    }

    /// Somebody unexpected says that it leads.
    pub(super) fn doubt(&mut self, now: Timestamp) {
        let until = self.trust.doubted_until.max(now) + DOUBT_INTERVAL;
        if self.running.is_none() && until <= now + DOUBT_INTERVAL * DOUBTS {
            self.trust.doubted_until = until;
            self.trust.verify_by(now);
        }
    }

    /// A wait that outlasts a takeover by a member, and then differs from replica to replica by up to `span`.
    pub(super) fn spread(&self, span: Nanos) -> Nanos {
        self.settings.promise() * 3 + hash(&self.me) % span.max(1)
    }
}
