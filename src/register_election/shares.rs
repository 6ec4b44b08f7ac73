//! Divides the work of a service, in numbered shares, over all replicas. Each share has at most one owner at a time.
//!
//! The leader sends each replica an **assignment**, and the replica answers with an **ack** that lists what it owns. All shares of a
//! replica have one lease, which is extended when the leader confirms an ack. Cases 16 to 19, 22 and 23 of
//! [the proof](crate::guide::contributing::register_election) explain why no share has two owners.

mod acks;
mod assignor;
mod assignor_slot;
mod leading;
pub(crate) mod owners;
mod placement;
mod probation;
mod set;
mod share;

use std::collections::BTreeMap;
use std::mem;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::record::MAX_DURATION;
use super::settings::Settings;
use super::{Message, Overview};
use crate::election::timestamp::{MICROSECOND, Timestamp, nanos};
use crate::types::id::Id;
use acks::Acks;
use assignor::Assignor;
use assignor_slot::AssignorSlot;
pub(super) use leading::Lead;
pub(super) use set::ShareSet;

/// The greatest number of shares.
pub(crate) const MAX_SHARES: u32 = 10_000;

/// The bits of a token that count the assignments of one lease.
const SEQUENCE_BITS: u32 = 20;

/// The token of the leader's lease, and the number of its assignment. The number grows with each change.
type AssignmentId = (u64, u64);

/// The shares that a replica should own. The leader sends one with every heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Assignment {
    token: AssignmentId,
    /// Into how many shares the work is divided.
    count: u32,
    /// How long a silent replica keeps its shares, in microseconds.
    hold: u64,
    /// The time of the receiver's newest ack. `None`: the leader has none yet.
    #[cfg_attr(feature = "serde", serde(rename = "reported_at"))]
    acked_at: Option<u64>,
    /// The shares that the receiver should own. `None`: it already knows them.
    shares: Option<ShareSet>,
}

impl Assignment {
    /// A copy that does not extend the receiver's lease.
    pub(super) fn without_hold(&self) -> Self {
        Self {
            hold: 0,
            ..self.clone()
        }
    }
}

/// Answers an [`Assignment`] with the shares that the sender owns.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct AssignmentAck {
    /// The newest assignment that the sender has seen.
    #[cfg_attr(feature = "serde", serde(rename = "order"))]
    assignment: AssignmentId,
    /// In microseconds since the sender has started. It is unique, so it also identifies the ack.
    at: u64,
    count: u32,
    owned: ShareSet,
    /// The shares whose work keeps failing there.
    unfit: ShareSet,
    /// Whether the sender wants to own anything.
    is_able: bool,
}

/// A share of this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Owned {
    assignment: AssignmentId,
    /// The work must finish, and the replica releases the share at the latest then.
    deadline: Option<Timestamp>,
    /// The work has ended, and the share stays in the acks until the next leader knows its owner (case 24).
    is_finished: bool,
}

impl Owned {
    /// The fencing token.
    const fn token(&self) -> u64 {
        let (lead, assignment) = self.assignment;
        lead << SEQUENCE_BITS | assignment
    }
}

/// The shares of this replica, and while it leads, the table of all owners.
#[derive(Clone, Debug)]
pub(super) struct ShareState<I> {
    count: u32,
    start: Timestamp,
    owned: BTreeMap<u32, Owned>,
    /// The first deadline of a share that must end.
    first_deadline: Option<Timestamp>,
    /// The end of the lease for all shares.
    lease: Timestamp,
    /// How far the leader's lease has extended `lease` (case 22).
    borrowed_until: Timestamp,
    acks: Acks,
    /// The newest assignment, its sender, into how many shares that leader divides the work, and when it last sent an assignment.
    assignment: AssignmentId,
    leader: Option<I>,
    division: u32,
    assigned_at: Option<Timestamp>,
    /// As of the last step: this replica owns shares, or other replicas would wait for the whole `hold` if it exited.
    is_needed: bool,
    /// The last leader has released its lease or has fallen silent, and no leader has confirmed an ack since.
    awaits_leader: bool,
    /// A share has met its drain timeout since the last step.
    has_timed_out: bool,
    assignor: AssignorSlot<I>,
}

impl<I: Id> ShareState<I> {
    pub(super) fn new(count: u32, now: Timestamp) -> Self {
        Self {
            count,
            start: now,
            owned: BTreeMap::new(),
            first_deadline: None,
            lease: now,
            borrowed_until: now,
            acks: Acks::new(),
            assignment: (0, 0),
            leader: None,
            division: 0,
            assigned_at: None,
            is_needed: false,
            awaits_leader: false,
            has_timed_out: false,
            assignor: AssignorSlot::new(),
        }
    }

    /// The shares of this replica: each with its token, the end of its lease, and whether its work must finish now.
    pub(super) fn owned(&self) -> impl Iterator<Item = (u32, u64, Timestamp, bool)> {
        let working = self.owned.iter().filter(|(_, owned)| !owned.is_finished);
        working.map(|(number, owned)| {
            let end = owned
                .deadline
                .map_or(self.lease, |deadline| deadline.min(self.lease));
            (*number, owned.token(), end, owned.deadline.is_some())
        })
    }

    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(super) const fn lease_end(&self) -> Timestamp {
        self.lease
    }

    /// Drops the shares that may belong to another replica by now. This must come before the next message, which could extend the lease.
    pub(super) fn expire(&mut self, now: Timestamp) {
        if now >= self.lease {
            if !self.owned.is_empty() {
                self.acks.on_release();
            }
            self.owned.clear();
        } else if self.first_deadline.is_some_and(|end| end <= now) {
            for owned in self.owned.values_mut() {
                owned.is_finished |= owned.deadline.is_some_and(|deadline| deadline <= now);
            }
            let working = self.owned.values().filter(|owned| !owned.is_finished);
            self.first_deadline = working.filter_map(|owned| owned.deadline).min();
            self.has_timed_out = true;
        }
    }

    /// The work on these shares has ended, or must go on under another token.
    pub(super) fn release(&mut self, shares: &[(u32, u64)]) {
        for (number, token) in shares {
            match self.owned.get_mut(number).filter(|it| it.token() == *token) {
                // `step` releases a share that has met its drain timeout, because the leader's lease may be ending with it (case 24).
                Some(owned) if self.awaits_leader || owned.is_finished => {
                    owned.is_finished = true;
                }
                Some(_) => {
                    self.owned.remove(number);
                    self.acks.on_release();
                }
                None => {}
            }
        }
    }

    /// Releases the shares whose work has ended, unless the next leader has yet to learn of them. It would wait the whole `hold` for a
    /// share that no ack has listed (case 24).
    fn release_finished(&mut self) {
        if !self.awaits_leader {
            self.owned.retain(|_, owned| !owned.is_finished);
            self.acks.on_release();
        }
    }

    /// No leader is known to receive the next ack, so a share whose work ends must wait for one.
    pub(super) fn await_leader(&mut self) {
        self.awaits_leader = true;
    }

    pub(super) fn set_unfit(&mut self, shares: &[u32]) {
        self.acks.set_unfit(shares.iter().copied().collect());
    }

    /// For the leader: whether no share is about to move.
    pub(super) fn is_settled(&self) -> bool {
        self.assignor.active().is_none_or(Assignor::is_settled)
    }

    /// For the leader: whether it still waits for the owner of a share, which takes at most `hold`.
    pub(super) fn awaits_owners(&self) -> bool {
        self.assignor.active().is_some_and(Assignor::awaits_owners)
    }

    /// For the leader: whether this successor can take over the shares that are still draining.
    pub(super) fn can_leave_to(&self, successor: &I) -> bool {
        let assignor = self.assignor.active();
        assignor.is_none_or(|it| it.can_leave_to(successor))
    }

    /// Into how many shares this replica and this leader divide the work. `None`: the leader has sent no assignment.
    pub(super) fn divisions(&self, leader: &I) -> (u32, Option<u32>) {
        let has_assigned = self.leader.as_ref() == Some(leader);
        (self.count, has_assigned.then_some(self.division))
    }

    /// For the leader: how many shares nobody owns.
    pub(super) fn free(&self) -> Option<usize> {
        self.assignor.active().map(Assignor::free)
    }

    pub(super) fn describe(&self, overview: &mut Overview<I>) {
        if let Some(assignor) = self.assignor.active() {
            assignor.describe(overview);
        }
    }

    /// For the leader: whether any replica accepts shares, if it knows.
    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(super) fn has_able_replica(&self) -> Option<bool> {
        self.assignor.active()?.has_able_replica()
    }

    /// For the leader: how long each reassigned share had no owner, and whether it has moved.
    pub(super) fn take_gaps(&mut self) -> Vec<(Duration, bool)> {
        self.assignor.take_gaps()
    }

    pub(super) fn is_needed(&self) -> bool {
        self.is_needed
    }

    /// Whether a stopping replica may exit.
    fn is_done(&self, now: Timestamp) -> bool {
        let is_known = || self.acks.are_releases_confirmed() && self.is_settled();
        self.owned.is_empty() && !self.acks.has_new_release() && (now >= self.lease || is_known())
    }

    /// When to call [`step`](Self::step) next.
    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        let lease = (!self.owned.is_empty()).then_some(self.lease);
        let round = self.assignor.active().map(|assignor| assignor.next_round);
        [self.first_deadline, lease, round]
            .into_iter()
            .flatten()
            .min()
    }

    pub(super) fn on_ack(&mut self, now: Timestamp, from: &I, ack: &AssignmentAck) {
        self.assignor.on_ack(now, from, ack);
    }

    /// Records an ack. Returns `true` if it only extends the sender's lease. Recording an ack twice changes nothing.
    pub(super) fn absorb_ack(&mut self, now: Timestamp, from: &I, ack: &AssignmentAck) -> bool {
        self.on_ack(now, from, ack);
        self.assignor.active().is_some_and(|it| !it.has_changed)
    }

    /// This process has certainly exited.
    pub(super) fn on_exited(&mut self, now: Timestamp, id: &I) {
        self.assignor.on_exited(now, id);
    }

    /// Whether this assignment gives a share that this replica does not own yet.
    pub(super) fn would_gain(&self, assignment: &Assignment) -> bool {
        let mut listed = assignment.shares.iter().flat_map(ShareSet::iter);
        listed.any(|number| self.owned.get(&number).is_none_or(|it| it.is_finished))
    }

    /// A false claim may have brought an assignment with a token above the `real` ones. Once its lease is over, it must not block those.
    pub(super) fn forget_false_assignments(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        real: RangeInclusive<u64>,
    ) {
        let is_over = self
            .assigned_at
            .is_none_or(|at| at + nanos(settings.hold) <= now);
        if is_over && self.assignment.0 > *real.end() {
            self.assignment = (*real.start(), 0);
        }
    }

    pub(super) fn apply(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        from: &I,
        assignment: &Assignment,
    ) {
        // A delayed assignment may list shares that have moved since. An oversized token would overflow the fencing token.
        if assignment.token < self.assignment
            || assignment.token.0 >> (u64::BITS - SEQUENCE_BITS) > 0
        {
            return;
        }
        // A repeated assignment must not return shares that this replica has released since, because they may have moved (case 16).
        let is_new = assignment.token > self.assignment;
        (self.assignment, self.leader) = (assignment.token, Some(from.clone()));
        self.acks.on_assignment();
        (self.division, self.assigned_at) = (assignment.count, Some(now));
        let Some(acked_at) = assignment.acked_at.filter(|at| self.acks.has_issued(*at)) else {
            return;
        };
        self.acks.confirm(acked_at);
        if mem::take(&mut self.awaits_leader) && self.owned.values().any(|it| it.is_finished) {
            self.release_finished();
        }
        let hold = assignment
            .hold
            .saturating_mul(MICROSECOND)
            .min(nanos(settings.hold.min(MAX_DURATION)));
        // The lease counts from the sending of the confirmed ack. The leader waits from its receipt, which is later (case 17).
        let end = self.start + acked_at * MICROSECOND + settings.minus_drift(hold);
        self.lease = self.lease.max(end);
        let none = ShareSet::default();
        let listed = match &assignment.shares {
            // With another number of shares, the same number stands for other work (case 19).
            _ if assignment.count != self.count => &none,
            Some(shares) if is_new => shares,
            _ => return,
        };
        self.drain_if(now, settings, |number| !listed.contains(number));
        if now < self.lease {
            for number in listed.iter().filter(|number| *number < self.count) {
                let (assignment, deadline) = (assignment.token, None);
                self.owned.entry(number).or_insert(Owned {
                    assignment,
                    deadline,
                    is_finished: false,
                });
            }
        }
    }

    /// Only extends the lease, as if the leader had repeated the last assignment that this replica has applied.
    pub(super) fn renew(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        from: &I,
        new: &Assignment,
    ) {
        let repeated = Assignment {
            token: self.assignment.min(new.token),
            shares: None,
            ..*new
        };
        self.apply(now, settings, from, &repeated);
    }

    pub(super) fn drain(&mut self, now: Timestamp, settings: &Settings, numbers: Vec<u32>) {
        let numbers: ShareSet = numbers.into_iter().collect();
        self.drain_if(now, settings, |number| numbers.contains(number));
    }

    /// The work on these shares must finish. That is never taken back, because the work may already have returned.
    fn drain_if(&mut self, now: Timestamp, settings: &Settings, is_over: impl Fn(u32) -> bool) {
        let until = now + nanos(settings.drain_timeout);
        for (number, owned) in &mut self.owned {
            if is_over(*number) && !owned.is_finished {
                owned.deadline = Some(owned.deadline.map_or(until, |deadline| deadline.min(until)));
                self.first_deadline = self.first_deadline.min(owned.deadline).or(owned.deadline);
            }
        }
    }

    fn ack(&mut self, now: Timestamp, is_able: bool) -> AssignmentAck {
        let at = self.acks.issue(now.since(self.start));
        AssignmentAck {
            assignment: self.assignment,
            at,
            count: self.count,
            owned: self.owned.keys().copied().collect(),
            unfit: self.acks.unfit().clone(),
            is_able,
        }
    }

    /// Does what is due. `lead` is `Some` only while this replica has the leader's lease.
    pub(super) fn step(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        me: &I,
        is_able: bool,
        lead: Option<Lead<I>>,
    ) -> Vec<(I, Message<I>)> {
        self.borrow_lease(now, settings, lead.as_ref());
        // The leader's lease can meet its own drain timeout in the same step, so only now is it clear who would learn of a release (case 24).
        self.awaits_leader |= lead.is_none() && self.assignor.active().is_some();
        if mem::take(&mut self.has_timed_out) {
            self.release_finished();
        }
        if !is_able {
            self.drain_if(now, settings, |_| true);
        }
        self.acks.step(is_able);
        let messages = match lead {
            Some(lead) => self.lead(now, settings, me, is_able, lead),
            None => self.follow(now, me, is_able),
        };
        self.is_needed = !self.is_done(now);
        messages
    }

    fn follow(&mut self, now: Timestamp, me: &I, is_able: bool) -> Vec<(I, Message<I>)> {
        let leader = self.leader.clone().filter(|leader| leader != me);
        if leader.is_some() {
            self.assignor.discard();
        } else {
            self.assignor.pause();
        }
        match leader {
            Some(leader) if self.acks.take_due() => {
                let ack = self.ack(now, is_able);
                vec![(leader, Message::Report(Box::new(ack)))]
            }
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests;
