//! [`Assignor`]: the leader's table of who owns each share. It moves shares safely to where the [placement](super::placement) wants them.

use std::collections::BTreeMap;
use std::mem;

use super::placement::{self, Candidate, Health, Slot};
use super::probation::{Evidence, Probation};
use super::set::ShareSet;
use super::share::{Gaps, Owner, Share};
use super::{Assignment, AssignmentAck, SEQUENCE_BITS};
use crate::election::timestamp::{MICROSECOND, Nanos, Timestamp, nanos};
use crate::register_election::Overview;
use crate::register_election::settings::Settings;
use crate::types::id::Id;

/// A replica that has sent acks.
#[derive(Clone, Debug)]
struct Worker {
    /// The time in its newest ack, which is its age in microseconds.
    acked_at: u64,
    /// Its age when it came back after a silence, or 0.
    returned_at: u64,
    /// When its newest ack arrived.
    heard_at: Timestamp,
    /// Without another ack, its lease has certainly expired by then, and its shares are free (case 17).
    silent_at: Timestamp,
    is_able: bool,
    /// It still owns shares of another division.
    is_foreign: bool,
    /// It gets no share before then, so that a crash-looping replica moves little work. `None`: it has joined.
    joins_at: Option<Timestamp>,
    /// The number of its newest assignment, and the newest that it has answered.
    assignment: u64,
    answered: u64,
    /// The shares in its last ack, and the shares whose work fails there.
    owned: ShareSet,
    unfit: ShareSet,
    probation: Probation,
    /// Its shares have changed since its newest assignment.
    has_changes: bool,
}

impl Worker {
    fn is_candidate(&self, now: Timestamp) -> bool {
        self.is_able && self.joins_at.is_none_or(|at| at <= now)
    }

    fn candidate(&self, now: Timestamp, settings: &Settings) -> Candidate<'_> {
        // If the replica has crashed, a share that it gets now has no owner until `silent_at`.
        let is_overdue = now.since(self.heard_at) > settings.promise();
        Candidate {
            uptime: (self.acked_at - self.returned_at).saturating_mul(MICROSECOND),
            health: match is_overdue {
                true => Health::Silent,
                false => self.probation.health(now),
            },
            unfit: &self.unfit,
        }
    }
}

/// The leader's table of all shares and replicas.
#[derive(Clone, Debug)]
pub(super) struct Assignor<I> {
    /// The tokens of the leader's first lease with this table, and of its current one.
    first_token: u64,
    pub(super) token: u64,
    /// How long a silent replica keeps its shares.
    hold: Nanos,
    /// The longest warm-up of a new replica, and the period of a probation.
    warm_up: Nanos,
    /// The number of the last change.
    pub(super) number: u64,
    pub(super) next_round: Timestamp,
    /// After this time, shares that no ack has listed are free.
    known_at: Option<Timestamp>,
    /// The last assignment of an earlier leader: until then, those shares had owners.
    led_until: Option<Timestamp>,
    /// After a replica was lost, newcomers get no share before then.
    stable_at: Timestamp,
    /// When the last replica that was lost, or else the last leader, was last heard.
    lost_at: Option<Timestamp>,
    workers: BTreeMap<I, Worker>,
    shares: Vec<Share<I>>,
    /// The shares may have to be rebalanced.
    pub(super) has_changed: bool,
}

impl<I: Id> Assignor<I> {
    /// A new leader knows no owner yet. So each share counts as owned until the leases of the last leader's time have expired (case 18).
    pub(super) fn new(
        now: Timestamp,
        token: u64,
        count: u32,
        settings: &Settings,
        led_until: Option<Timestamp>,
    ) -> Self {
        let (unknown, hold) = (Share::new(Owner::Unknown), nanos(settings.hold));
        Self {
            first_token: token,
            token,
            hold,
            warm_up: nanos(settings.warm_up()),
            number: 0,
            next_round: now,
            known_at: Some(now + hold),
            led_until,
            stable_at: now,
            lost_at: led_until,
            workers: BTreeMap::new(),
            shares: vec![unknown; count as usize],
            has_changed: true,
        }
    }

    /// Continues under the next lease of the same leader (case 23).
    pub(super) fn resume(mut self, now: Timestamp, token: u64, settings: &Settings) -> Self {
        // The retry of a job takes the next token without a pause, and must not restart the wait for a dead owner.
        let has_missed_round = now.since(self.next_round) >= settings.heartbeat();
        (self.token, self.next_round) = (token, now);
        for worker in self.workers.values_mut() {
            if has_missed_round {
                // The replica had no assignment to answer, so its silence means nothing.
                worker.silent_at = now + self.hold;
            }
            worker.has_changes = true;
        }
        self
    }

    /// Whether half of the sequence numbers are used up. Half, because one step can use many.
    pub(super) fn is_exhausted(&self) -> bool {
        self.number >> (SEQUENCE_BITS - 1) > 0
    }

    /// Whether no share is about to move. A share without an owner is not, because no replica can take it.
    pub(super) fn is_settled(&self) -> bool {
        let is_settled =
            |share: &Share<I>| share.owner == Owner::Nobody || share.is_taken && !share.is_revoked;
        self.shares.iter().all(is_settled)
    }

    /// Whether this leader is new, and still waits for the owner of a share (case 18).
    pub(super) fn awaits_owners(&self) -> bool {
        self.known_at.is_some() && self.shares.iter().any(|it| it.owner == Owner::Unknown)
    }

    /// Whether this successor divides work too, and would learn every owner from the acks, because no share is on its way to one (case 24).
    pub(super) fn can_leave_to(&self, successor: &I) -> bool {
        let is_at_rest = |share: &Share<I>| share.owner == Owner::Nobody || share.is_taken;
        self.workers.contains_key(successor) && self.shares.iter().all(is_at_rest)
    }

    /// The replica that accepts requests for each share, if any. Omits the shares whose owner this leader does not know yet.
    pub(super) fn owners(&self) -> impl Iterator<Item = (u32, Option<&I>)> {
        let shares = (0..).zip(&self.shares);
        shares.filter_map(|(number, share)| match &share.owner {
            Owner::Unknown => None,
            Owner::Replica(id) if share.is_taken && !share.is_revoked => Some((number, Some(id))),
            Owner::Replica(_) | Owner::Nobody => Some((number, None)),
        })
    }

    /// How many shares nobody owns, as far as the leader knows. A new leader does not know yet, and most have owners.
    pub(super) fn free(&self) -> usize {
        let is_free = |share: &&Share<I>| !share.is_taken && share.owner != Owner::Unknown;
        self.shares.iter().filter(is_free).count()
    }

    /// A share that is only moving does not count as idle.
    pub(super) fn describe(&self, overview: &mut Overview<I>) {
        let is_idle = |(number, share): &(u32, &Share<I>)| match &share.owner {
            Owner::Replica(id) => {
                (self.workers.get(id)).is_some_and(|it| it.unfit.contains(*number))
            }
            owner => *owner == Owner::Nobody,
        };
        overview.idle_shares = (0..).zip(&self.shares).filter(is_idle).count();
        for (id, it) in &self.workers {
            let is_fit = it.is_able && it.unfit.is_empty();
            (overview.workers).push((id.clone(), it.owned.iter().count(), is_fit));
        }
        overview.workers.sort_by_key(|(.., is_fit)| *is_fit);
        overview.workers.truncate(Overview::<I>::MAX_WORKERS);
    }

    /// Whether any replica accepts shares. `None`: this leader is new, and may not have heard of such a replica yet.
    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(super) fn has_able_replica(&self) -> Option<bool> {
        let has_one = self.workers.values().any(|it| it.is_able);
        (has_one || self.known_at.is_none()).then_some(has_one)
    }

    fn new_worker(&self, now: Timestamp, ack: &AssignmentAck) -> Worker {
        // A process that was already running before the last loss has only stalled or was unreachable. It is not in a crash loop.
        let age = ack.at.saturating_mul(MICROSECOND);
        let is_late = self.known_at.is_none();
        let has_returned = is_late && self.lost_at.is_some_and(|at| age > now.since(at));
        let is_newcomer = is_late && !has_returned;
        Worker {
            acked_at: 0,
            returned_at: if has_returned { ack.at } else { 0 },
            heard_at: now,
            silent_at: now,
            is_able: true,
            is_foreign: false,
            joins_at: is_newcomer.then(|| self.stable_at.max(now + self.hold)),
            assignment: 0,
            answered: 0,
            owned: ShareSet::default(),
            unfit: ShareSet::default(),
            probation: Probation::default(),
            has_changes: true,
        }
    }

    pub(super) fn accept(
        &mut self,
        now: Timestamp,
        from: &I,
        ack: &AssignmentAck,
        gaps: &mut Gaps,
    ) {
        // A delayed ack to an earlier leadership may list a share that has moved since.
        if !(self.first_token..=self.token).contains(&ack.assignment.0) {
            return;
        }
        if !self.workers.contains_key(from) {
            self.workers.insert(from.clone(), self.new_worker(now, ack));
        }
        let Some(worker) = self.workers.get_mut(from) else {
            return;
        };
        if ack.at <= worker.acked_at {
            return;
        }
        let is_ours = ack.count as usize == self.shares.len();
        let is_able = ack.is_able && is_ours;
        let has_changes = worker.acked_at == 0
            || worker.is_able != is_able
            || worker.answered != ack.assignment.1
            || worker.owned != ack.owned
            || worker.unfit != ack.unfit;
        worker.acked_at = ack.at;
        (worker.heard_at, worker.silent_at) = (now, now + self.hold);
        if !has_changes {
            return;
        }
        self.has_changed = true;
        worker.is_able = is_able;
        worker.is_foreign = !is_ours && !ack.owned.is_empty();
        worker.answered = ack.assignment.1;
        worker.owned.clone_from(&ack.owned);
        worker.unfit.clone_from(&ack.unfit);
        let is_working = ack.owned.iter().any(|it| !ack.unfit.contains(it));
        let mut evidence = Evidence {
            is_all_failing: is_able && !is_working && !ack.unfit.is_empty(),
            has_released: false,
            working_since: None,
        };
        for (number, share) in (0..).zip(&mut self.shares) {
            let is_owner = matches!(&share.owner, Owner::Replica(id) if id == from);
            evidence.is_all_failing &= !is_owner || ack.unfit.contains(number);
            if is_ours && ack.owned.contains(number) {
                if share.owner == Owner::Unknown {
                    share.owner = Owner::Replica(from.clone());
                    share.is_taken = true;
                } else if is_owner {
                    share.take(now, gaps);
                } else {
                    continue;
                }
                let since = share.working_since.unwrap_or(now);
                share.working_since = (!ack.unfit.contains(number)).then_some(since);
                let both = evidence
                    .working_since
                    .into_iter()
                    .chain(share.working_since);
                evidence.working_since = both.min();
            } else if is_owner && share.assignment <= ack.assignment.1 {
                // The owner has seen the last assignment that listed the share. An earlier ack could lack a share that is still on its
                // way to it (case 16).
                let is_unasked = !share.is_revoked;
                share.free(Some(now));
                share.released_by = is_unasked.then(|| from.clone());
                evidence.has_released |= is_unasked;
            }
        }
        worker.probation.observe(now, self.warm_up, evidence);
    }

    /// This process has certainly exited, so its shares are free at once.
    pub(super) fn on_exited(&mut self, now: Timestamp, id: &I) {
        if let Some(worker) = self.workers.get_mut(id) {
            worker.silent_at = now;
            self.has_changed = true;
        }
    }

    /// Decides who should own each share. `refuge` is the leader, if stalls make the leases of all other replicas expire.
    pub(super) fn divide(&mut self, now: Timestamp, settings: &Settings, refuge: Option<&I>) {
        self.has_changed = false;
        self.expire(now, nanos(settings.calm));
        self.balance(now, settings, refuge);
        if now >= self.next_round {
            self.next_round = now + settings.heartbeat();
        }
    }

    /// Frees the shares of silent replicas.
    fn expire(&mut self, now: Timestamp, calm: Nanos) {
        let is_lost = |worker: &Worker| now >= worker.silent_at;
        if self.workers.values().any(|it| is_lost(it) && it.is_able) {
            self.stable_at = now + calm;
            for worker in self.workers.values_mut() {
                let is_waiting = worker.joins_at.is_some_and(|at| at > now);
                worker.joins_at = worker.joins_at.max(is_waiting.then_some(self.stable_at));
            }
        }
        let mut lost = BTreeMap::new();
        self.workers.retain(|id, worker| {
            if is_lost(worker) {
                lost.insert(id.clone(), worker.heard_at);
            }
            !is_lost(worker)
        });
        self.lost_at = self.lost_at.max(lost.values().copied().max());
        let is_known = self.known_at.take_if(|at| *at <= now).is_some();
        if !is_known && lost.is_empty() {
            return;
        }
        for share in &mut self.shares {
            match &share.owner {
                Owner::Unknown if is_known => share.free(self.led_until),
                Owner::Replica(id) => {
                    if let Some(heard_at) = lost.get(id) {
                        share.free(Some(*heard_at));
                    }
                }
                _ => {}
            }
        }
    }

    /// Revokes the shares that should move, and assigns the free ones.
    fn balance(&mut self, now: Timestamp, settings: &Settings, refuge: Option<&I>) {
        let only_newcomers = !self.workers.values().any(|it| it.is_candidate(now));
        for worker in self.workers.values_mut() {
            worker.probation.advance(now, self.warm_up);
            worker.joins_at.take_if(|_| only_newcomers);
        }
        // A replica may still work with another number of shares, where the same key has another number (case 19).
        let may_assign = !self.workers.values().any(|worker| worker.is_foreign);
        let candidates = self.workers.iter().filter(|(_, it)| it.is_candidate(now));
        let (ids, mut candidates): (Vec<&I>, Vec<_>) = candidates
            .map(|(id, it)| (id, it.candidate(now, settings)))
            .unzip();
        for (id, candidate) in ids.iter().zip(&mut candidates) {
            if refuge.is_some_and(|refuge| refuge != *id) && candidate.health != Health::Silent {
                candidate.health = Health::Suspended;
            }
        }
        let index = |id: &I| ids.binary_search(&id).ok();
        let slot = |share: &Share<I>| match &share.owner {
            Owner::Replica(id) if !share.is_revoked => index(id).map_or(Slot::Pending, Slot::Held),
            Owner::Nobody if may_assign => {
                let last = share.released_by.as_ref().and_then(index);
                last.map_or(Slot::Free, Slot::Released)
            }
            _ => Slot::Pending,
        };
        let slots: Vec<Slot> = self.shares.iter().map(slot).collect();
        let placed = placement::place(&candidates, &slots, self.warm_up);
        let mut changed = Vec::new();
        for (share, placed) in self.shares.iter_mut().zip(placed) {
            match (&share.owner, placed.and_then(|at| ids.get(at).copied())) {
                (Owner::Replica(id), None) if !share.is_revoked => {
                    changed.push(id.clone());
                    share.is_revoked = true;
                }
                (Owner::Nobody, Some(id)) => {
                    changed.push(id.clone());
                    share.give(id.clone());
                }
                _ => {}
            }
        }
        for id in changed {
            self.workers
                .entry(id)
                .and_modify(|it| it.has_changes = true);
        }
    }

    pub(super) fn has_changes(&self, id: &I) -> bool {
        self.workers
            .get(id)
            .is_some_and(|worker| worker.has_changes)
    }

    /// The next assignment to this replica.
    pub(super) fn assignment(&mut self, to: &I) -> Assignment {
        let mut assignment = Assignment {
            token: (self.token, self.number),
            count: u32::try_from(self.shares.len()).unwrap_or(0),
            hold: self.hold / MICROSECOND,
            acked_at: None,
            shares: None,
        };
        let Some(worker) = self.workers.get_mut(to) else {
            return assignment;
        };
        if mem::take(&mut worker.has_changes) {
            self.number += 1;
            worker.assignment = self.number;
        }
        (assignment.token.1, assignment.acked_at) = (worker.assignment, Some(worker.acked_at));
        if worker.answered < worker.assignment {
            let own = |share: &Share<I>| matches!(&share.owner, Owner::Replica(id) if id == to);
            let numbered = (0..).zip(&mut self.shares);
            let listed = numbered.filter(|(_, share)| own(share) && !share.is_revoked);
            let listed = listed.map(|(number, share)| {
                share.assignment = worker.assignment;
                number
            });
            assignment.shares = Some(listed.collect::<ShareSet>());
        }
        assignment
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    /// A replica with one share acks that it owns these, and that it has answered this assignment.
    fn ack(assignor: &mut Assignor<u8>, from: u8, at: u64, assignment: (u64, u64), owned: &[u32]) {
        let ack = AssignmentAck {
            assignment,
            at,
            count: 1,
            owned: owned.iter().copied().collect(),
            unfit: ShareSet::default(),
            is_able: true,
        };
        let now = assignor.next_round;
        assignor.accept(now, &from, &ack, &mut Gaps::default());
    }

    fn assignor() -> Assignor<u8> {
        let origin = Instant::now();
        let now = Timestamp::new(origin, origin);
        Assignor::new(now, 2, 1, &Settings::default(), None)
    }

    #[test]
    #[cfg(all(feature = "tcp", feature = "file"))]
    fn a_new_leader_knows_of_an_able_replica_from_its_first_ack() {
        let mut assignor = assignor();
        assert_eq!(assignor.has_able_replica(), None);
        ack(&mut assignor, 9, 1, (2, 0), &[]);
        assert_eq!(assignor.has_able_replica(), Some(true));
    }

    /// A process can lead for the second time, and get an ack to its first leadership late. The share has moved since.
    #[test]
    fn an_ack_to_an_earlier_leader_tells_nothing() {
        let mut assignor = assignor();
        ack(&mut assignor, 8, 1, (1, 0), &[0]);
        ack(&mut assignor, 9, 1, (2, 0), &[0]);
        assert_eq!(assignor.shares[0].owner, Owner::Replica(9));
    }

    /// The assignment with the share is still under way. So the replica may take it after this ack.
    #[test]
    fn an_ack_before_the_last_assignment_frees_nothing() {
        let mut assignor = assignor();
        ack(&mut assignor, 9, 1, (2, 0), &[0]);
        let assignment = assignor.assignment(&9);
        ack(&mut assignor, 9, 2, (2, 0), &[]);
        assert_eq!(assignor.shares[0].owner, Owner::Replica(9));
        ack(&mut assignor, 9, 3, assignment.token, &[]);
        assert_eq!(assignor.shares[0].owner, Owner::Nobody);
    }

    /// The replica has seen an earlier assignment, and the one that adds the share is still under way.
    #[test]
    fn an_ack_frees_a_share_only_after_the_assignment_that_added_it() {
        let mut assignor = assignor();
        ack(&mut assignor, 9, 1, (2, 0), &[]);
        let earlier = assignor.assignment(&9);
        assignor.shares[0].give(9);
        assignor.workers.get_mut(&9).unwrap().has_changes = true;
        assignor.assignment(&9);
        ack(&mut assignor, 9, 2, earlier.token, &[]);
        assert_eq!(assignor.shares[0].owner, Owner::Replica(9));
    }

    /// The replica's first ack is delayed until after the one that shows the share.
    #[test]
    fn a_delayed_ack_frees_nothing() {
        let mut assignor = assignor();
        ack(&mut assignor, 9, 2, (2, 0), &[0]);
        ack(&mut assignor, 9, 1, (2, 0), &[]);
        assert_eq!(assignor.shares[0].owner, Owner::Replica(9));
    }
}
