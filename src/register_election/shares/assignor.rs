//! [`Assignor`]: the leader's table of who owns each share, and who should.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::mem;
use std::time::Duration;

use super::set::ShareSet;
use super::{Assignment, AssignmentAck, MAX_SHARES};
use crate::election::timestamp::{MICROSECOND, Nanos, Timestamp, nanos};
use crate::id::Id;
use crate::register_election::settings::Settings;

#[derive(Clone, Debug)]
struct Worker {
    acked_at: u64,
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
    /// Its shares have changed since its newest assignment.
    has_changes: bool,
}

/// The possible owner of a share.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Owner<I> {
    Nobody,
    /// A replica that has sent no ack to this leader yet.
    Unknown,
    Replica(I),
}

#[derive(Clone, Debug)]
struct Share<I> {
    owner: Owner<I>,
    /// The last assignment to the owner that contained it.
    assignment: u64,
    /// The owner has acknowledged it.
    is_taken: bool,
    /// The owner was told to release it.
    is_revoked: bool,
    /// The work fails elsewhere, so the owner keeps it.
    is_placed: bool,
    /// While nobody owns it: the last owner, and when that one was known to own it. `None`: it never had an owner.
    before: Option<(Owner<I>, Timestamp)>,
}

impl<I: Id> Share<I> {
    const fn new(owner: Owner<I>) -> Self {
        Self {
            owner,
            assignment: 0,
            is_taken: false,
            is_revoked: false,
            is_placed: false,
            before: None,
        }
    }

    /// The leader has chosen this owner, which has not acknowledged the share yet.
    fn give(&mut self, owner: I) {
        let before = self.before.take();
        *self = Self::new(Owner::Replica(owner));
        self.before = before;
    }

    /// Its owner has acknowledged it.
    fn take(&mut self, now: Timestamp, gaps: &mut Gaps) {
        self.is_taken = true;
        if let Some((before, since)) = self.before.take() {
            gaps.add(now.since(since), before != self.owner);
        }
    }

    /// Nobody owns it any more. `since`: when the owner was last known to own it.
    fn free(&mut self, since: Option<Timestamp>) {
        let had_owner = self.is_taken || self.owner == Owner::Unknown;
        let free = Self::new(Owner::Nobody);
        let Self { owner, before, .. } = mem::replace(self, free);
        self.before = if had_owner {
            since.map(|since| (owner, since))
        } else {
            before
        };
    }
}

/// How long shares had no owner, and whether another replica owns them now. Bounded, because nobody has to take them out.
#[derive(Clone, Debug, Default)]
pub(super) struct Gaps(Vec<(Duration, bool)>);

impl Gaps {
    fn add(&mut self, time: Nanos, has_moved: bool) {
        if self.0.len() < MAX_SHARES as usize {
            self.0.push((Duration::from_nanos(time), has_moved));
        }
    }

    pub(super) fn take(&mut self) -> Vec<(Duration, bool)> {
        mem::take(&mut self.0)
    }
}

/// The leader's table of all shares and replicas.
#[derive(Clone, Debug)]
pub(super) struct Assignor<I> {
    /// The token of the leader's lease.
    pub(super) token: u64,
    /// How long a silent replica keeps its shares.
    hold: Nanos,
    /// The number of the last change.
    pub(super) number: u64,
    pub(super) next_round: Timestamp,
    /// After this time, shares that no ack has listed are free.
    known_at: Option<Timestamp>,
    /// The last assignment of an earlier leader: until then, those shares had owners.
    led_until: Option<Timestamp>,
    /// After a replica was lost, newcomers get no share before then.
    stable_at: Timestamp,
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
        hold: Nanos,
        led_until: Option<Timestamp>,
    ) -> Self {
        let unknown = Share::new(Owner::Unknown);
        Self {
            token,
            hold,
            number: 0,
            next_round: now,
            known_at: Some(now + hold),
            led_until,
            stable_at: now,
            workers: BTreeMap::new(),
            shares: vec![unknown; count as usize],
            has_changed: true,
        }
    }

    /// Whether no share is about to move. A share without an owner is not, because no replica can take it.
    pub(super) fn is_settled(&self) -> bool {
        let is_settled =
            |share: &Share<I>| share.owner == Owner::Nobody || share.is_taken && !share.is_revoked;
        self.shares.iter().all(is_settled)
    }

    /// How many shares nobody owns, as far as the leader knows. A new leader does not know yet, and most have owners.
    pub(super) fn free(&self) -> usize {
        let is_free = |share: &&Share<I>| !share.is_taken && share.owner != Owner::Unknown;
        self.shares.iter().filter(is_free).count()
    }

    pub(super) fn accept(
        &mut self,
        now: Timestamp,
        from: &I,
        ack: &AssignmentAck,
        gaps: &mut Gaps,
    ) {
        // A delayed ack to an earlier leadership may list a share that has moved since.
        if ack.assignment.0 != self.token {
            return;
        }
        let joins_at = self.stable_at.max(now + self.hold);
        let worker = self.workers.entry(from.clone()).or_insert(Worker {
            acked_at: 0,
            heard_at: now,
            silent_at: now,
            is_able: true,
            is_foreign: false,
            joins_at: self.known_at.is_none().then_some(joins_at),
            assignment: 0,
            answered: 0,
            owned: ShareSet::default(),
            unfit: ShareSet::default(),
            has_changes: true,
        });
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
        for (number, share) in (0..).zip(&mut self.shares) {
            let is_owner = matches!(&share.owner, Owner::Replica(id) if id == from);
            if is_ours && ack.owned.contains(number) {
                if share.owner == Owner::Unknown {
                    share.owner = Owner::Replica(from.clone());
                    share.is_taken = true;
                }
                if is_owner {
                    share.take(now, gaps);
                }
            } else if is_owner && share.assignment <= ack.assignment.1 {
                // The owner has seen the last assignment that listed the share. An earlier ack could lack a share that is still on its
                // way to it (case 16).
                share.free(Some(now));
            }
        }
    }

    /// This process has certainly exited, so its shares are free at once.
    pub(super) fn on_exited(&mut self, now: Timestamp, id: &I) {
        if let Some(worker) = self.workers.get_mut(id) {
            worker.silent_at = now;
            self.has_changed = true;
        }
    }

    /// Decides who should own each share.
    pub(super) fn divide(&mut self, now: Timestamp, settings: &Settings) {
        self.has_changed = false;
        self.expire(now, nanos(settings.calm));
        self.balance(now);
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

    /// Revokes shares from replicas above their quota, and assigns free shares to those below it.
    fn balance(&mut self, now: Timestamp) {
        let has_joined = |worker: &Worker| worker.joins_at.is_none_or(|at| at <= now);
        if !self.workers.values().any(|it| it.is_able && has_joined(it)) {
            // Only newcomers are left, so they must not wait.
            for worker in self.workers.values_mut() {
                worker.joins_at = None;
            }
        }
        let mut loads: BTreeMap<&I, usize> = BTreeMap::new();
        for share in self.shares.iter().filter(|share| !share.is_revoked) {
            if let Owner::Replica(id) = &share.owner {
                *loads.entry(id).or_default() += 1;
            }
        }
        let able = self.workers.iter();
        let able = able.filter(|(_, worker)| worker.is_able && has_joined(worker));
        let mut able: Vec<(usize, I)> = able
            .map(|(id, _)| (loads.get(id).copied().unwrap_or(0), id.clone()))
            .collect();
        // The replicas with the most shares get the remainder, so that few shares move.
        able.sort_unstable_by(|a, b| (Reverse(a.0), &a.1).cmp(&(Reverse(b.0), &b.1)));
        let (count, replicas) = (self.shares.len(), able.len().max(1));
        let quota = |(rank, (_, id))| {
            let more = usize::from(rank < count % replicas);
            (id, count / replicas + more)
        };
        let mut room: BTreeMap<I, usize> = able.into_iter().enumerate().map(quota).collect();
        self.place_failing(&mut room);
        for share in self.shares.iter_mut().filter(|share| !share.is_revoked) {
            let Owner::Replica(id) = &share.owner else {
                continue;
            };
            if share.is_placed {
                continue;
            }
            match room.get_mut(id) {
                Some(room) if *room > 0 => *room -= 1,
                _ => {
                    share.is_revoked = true;
                    if let Some(worker) = self.workers.get_mut(id) {
                        worker.has_changes = true;
                    }
                }
            }
        }
        if self.workers.values().any(|worker| worker.is_foreign) {
            // A replica still works with another number of shares, where the same key has another number (case 19).
            return;
        }
        let mut room: BinaryHeap<(usize, I)> = room.into_iter().map(|(id, it)| (it, id)).collect();
        let free = self.shares.iter_mut();
        for share in free.filter(|share| share.owner == Owner::Nobody) {
            let Some((most, id)) = room.pop().filter(|(most, _)| *most > 0) else {
                return;
            };
            room.push((most - 1, id.clone()));
            if let Some(worker) = self.workers.get_mut(&id) {
                worker.has_changes = true;
            }
            share.give(id);
        }
    }

    /// Work that fails on a replica goes to one where it does not, if there is any, and stays there.
    fn place_failing(&mut self, room: &mut BTreeMap<I, usize>) {
        let fails = |id: &I, number| {
            let worker = self.workers.get(id);
            worker.is_some_and(|worker| worker.unfit.contains(number))
        };
        let failing = self.workers.iter().filter(|(id, _)| room.contains_key(id));
        let failing: BTreeSet<u32> = failing.flat_map(|(_, it)| it.unfit.iter()).collect();
        let is_split = self.workers.values().any(|worker| worker.is_foreign);
        let mut news = Vec::new();
        for (number, share) in (0..).zip(&mut self.shares) {
            share.is_placed = false;
            if !failing.contains(&number) || share.is_revoked {
                continue;
            }
            let fit = room.iter().filter(|(id, _)| !fails(id, number));
            let best = fit.max_by_key(|(_, room)| **room).map(|(id, _)| id.clone());
            let id = match &share.owner {
                Owner::Replica(id) if room.contains_key(id) && !fails(id, number) => id.clone(),
                Owner::Nobody if !is_split => match best {
                    Some(best) => {
                        share.give(best.clone());
                        news.push(best.clone());
                        best
                    }
                    None => continue,
                },
                _ => continue,
            };
            share.is_placed = true;
            room.entry(id)
                .and_modify(|room| *room = room.saturating_sub(1));
        }
        for id in news {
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
        Assignor::new(now, 2, 1, nanos(Duration::from_secs(2)), None)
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
