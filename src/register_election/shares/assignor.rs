//! The leader's side: who owns what, and who is to own it.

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
    reported_at: u64,
    /// When its newest report arrived.
    heard_at: Timestamp,
    /// Without another report, its shares are free then.
    silent_at: Timestamp,
    is_able: bool,
    /// It still owns shares of another division.
    is_foreign: bool,
    /// It gets nothing before. `None`: it may have its part.
    joins_at: Option<Timestamp>,
    /// The number of its newest order, and the newest that it has answered.
    order: u64,
    answered: u64,
    /// The shares in its last report, and the shares whose work fails there.
    owned: ShareSet,
    unfit: ShareSet,
    /// Its shares have changed since.
    has_news: bool,
}

/// The possible owner of a share.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Owner<I> {
    Nobody,
    /// A replica that has not reported to this leader yet.
    Unknown,
    Replica(I),
}

#[derive(Clone, Debug)]
struct Entry<I> {
    owner: Owner<I>,
    /// The last order to the owner that contained it.
    order: u64,
    /// The owner has reported it.
    is_taken: bool,
    /// The owner is to let it go.
    is_revoked: bool,
    /// The work fails elsewhere, so the owner keeps it.
    is_placed: bool,
    /// While nobody owns it: the last owner, and when that one was known to own it. `None`: it never had an owner.
    before: Option<(Owner<I>, Timestamp)>,
}

impl<I: Id> Entry<I> {
    const fn new(owner: Owner<I>) -> Self {
        Self {
            owner,
            order: 0,
            is_taken: false,
            is_revoked: false,
            is_placed: false,
            before: None,
        }
    }

    /// The leader has chosen this owner, which has not reported the share yet.
    fn give(&mut self, owner: I) {
        let before = self.before.take();
        *self = Self::new(Owner::Replica(owner));
        self.before = before;
    }

    /// Its owner has reported it.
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
    pub(super) beat_at: Timestamp,
    /// After this time, shares that no replica has reported are free.
    known_at: Option<Timestamp>,
    /// The last order of an earlier leader: until then, those shares had owners.
    led_until: Option<Timestamp>,
    /// Since the last loss, newcomers get nothing before.
    calm_at: Timestamp,
    workers: BTreeMap<I, Worker>,
    shares: Vec<Entry<I>>,
    /// The shares may have to be divided anew.
    pub(super) has_changed: bool,
}

impl<I: Id> Assignor<I> {
    /// A new leader knows no owner yet.
    pub(super) fn new(
        now: Timestamp,
        token: u64,
        count: u32,
        hold: Nanos,
        led_until: Option<Timestamp>,
    ) -> Self {
        let unknown = Entry::new(Owner::Unknown);
        Self {
            token,
            hold,
            number: 0,
            beat_at: now,
            known_at: Some(now + hold),
            led_until,
            calm_at: now,
            workers: BTreeMap::new(),
            shares: vec![unknown; count as usize],
            has_changed: true,
        }
    }

    /// Whether no share is about to move. One without an owner stays so, because nobody can do its work.
    pub(super) fn is_settled(&self) -> bool {
        let is_settled =
            |entry: &Entry<I>| entry.owner == Owner::Nobody || entry.is_taken && !entry.is_revoked;
        self.shares.iter().all(is_settled)
    }

    /// How many shares nobody owns, as far as the leader knows. A new leader does not know yet, and most have owners.
    pub(super) fn free(&self) -> usize {
        let is_free = |entry: &&Entry<I>| !entry.is_taken && entry.owner != Owner::Unknown;
        self.shares.iter().filter(is_free).count()
    }

    pub(super) fn accept(
        &mut self,
        now: Timestamp,
        from: &I,
        report: &AssignmentAck,
        gaps: &mut Gaps,
    ) {
        // Reports to earlier leaders say nothing of the orders of this one.
        if report.order.0 != self.token {
            return;
        }
        let joins_at = self.calm_at.max(now + self.hold);
        let worker = self.workers.entry(from.clone()).or_insert(Worker {
            reported_at: 0,
            heard_at: now,
            silent_at: now,
            is_able: true,
            is_foreign: false,
            joins_at: self.known_at.is_none().then_some(joins_at),
            order: 0,
            answered: 0,
            owned: ShareSet::default(),
            unfit: ShareSet::default(),
            has_news: true,
        });
        if report.at <= worker.reported_at {
            return;
        }
        let is_ours = report.count as usize == self.shares.len();
        let is_able = report.is_able && is_ours;
        let has_news = worker.reported_at == 0
            || worker.is_able != is_able
            || worker.answered != report.order.1
            || worker.owned != report.owned
            || worker.unfit != report.unfit;
        worker.reported_at = report.at;
        (worker.heard_at, worker.silent_at) = (now, now + self.hold);
        if !has_news {
            return;
        }
        self.has_changed = true;
        worker.is_able = is_able;
        worker.is_foreign = !is_ours && !report.owned.is_empty();
        worker.answered = report.order.1;
        worker.owned.clone_from(&report.owned);
        worker.unfit.clone_from(&report.unfit);
        for (number, entry) in (0..).zip(&mut self.shares) {
            let is_owner = matches!(&entry.owner, Owner::Replica(id) if id == from);
            if is_ours && report.owned.contains(number) {
                if entry.owner == Owner::Unknown {
                    entry.owner = Owner::Replica(from.clone());
                    entry.is_taken = true;
                }
                if is_owner {
                    entry.take(now, gaps);
                }
            } else if is_owner && entry.order <= report.order.1 {
                entry.free(Some(now));
            }
        }
    }

    /// This process has ended.
    pub(super) fn lose(&mut self, now: Timestamp, id: &I) {
        if let Some(worker) = self.workers.get_mut(id) {
            worker.silent_at = now;
            self.has_changed = true;
        }
    }

    /// Decides who is to own what.
    pub(super) fn divide(&mut self, now: Timestamp, settings: &Settings) {
        self.has_changed = false;
        self.expire(now, nanos(settings.calm));
        self.balance(now);
        if now >= self.beat_at {
            self.beat_at = now + settings.heartbeat();
        }
    }

    /// Frees the shares of silent replicas.
    fn expire(&mut self, now: Timestamp, calm: Nanos) {
        let is_lost = |worker: &Worker| now >= worker.silent_at;
        if self.workers.values().any(|it| is_lost(it) && it.is_able) {
            self.calm_at = now + calm;
            for worker in self.workers.values_mut() {
                let is_waiting = worker.joins_at.is_some_and(|at| at > now);
                worker.joins_at = worker.joins_at.max(is_waiting.then_some(self.calm_at));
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
        for entry in &mut self.shares {
            match &entry.owner {
                Owner::Unknown if is_known => entry.free(self.led_until),
                Owner::Replica(id) => {
                    if let Some(heard_at) = lost.get(id) {
                        entry.free(Some(*heard_at));
                    }
                }
                _ => {}
            }
        }
    }

    /// Takes from those that have too much, and gives what is free to those that have too little.
    fn balance(&mut self, now: Timestamp) {
        let has_joined = |worker: &Worker| worker.joins_at.is_none_or(|at| at <= now);
        if !self.workers.values().any(|it| it.is_able && has_joined(it)) {
            // There is nobody else.
            for worker in self.workers.values_mut() {
                worker.joins_at = None;
            }
        }
        let mut loads: BTreeMap<&I, usize> = BTreeMap::new();
        for entry in self.shares.iter().filter(|entry| !entry.is_revoked) {
            if let Owner::Replica(id) = &entry.owner {
                *loads.entry(id).or_default() += 1;
            }
        }
        let able = self.workers.iter();
        let able = able.filter(|(_, worker)| worker.is_able && has_joined(worker));
        let mut able: Vec<(usize, I)> = able
            .map(|(id, _)| (loads.get(id).copied().unwrap_or(0), id.clone()))
            .collect();
        // Those that have the most keep one more, so that little moves.
        able.sort_unstable_by(|a, b| (Reverse(a.0), &a.1).cmp(&(Reverse(b.0), &b.1)));
        let (count, replicas) = (self.shares.len(), able.len().max(1));
        let quota = |(rank, (_, id))| {
            let more = usize::from(rank < count % replicas);
            (id, count / replicas + more)
        };
        let mut room: BTreeMap<I, usize> = able.into_iter().enumerate().map(quota).collect();
        self.place_failing(&mut room);
        for entry in self.shares.iter_mut().filter(|entry| !entry.is_revoked) {
            let Owner::Replica(id) = &entry.owner else {
                continue;
            };
            if entry.is_placed {
                continue;
            }
            match room.get_mut(id) {
                Some(room) if *room > 0 => *room -= 1,
                _ => {
                    entry.is_revoked = true;
                    if let Some(worker) = self.workers.get_mut(id) {
                        worker.has_news = true;
                    }
                }
            }
        }
        if self.workers.values().any(|worker| worker.is_foreign) {
            // The old division still runs. The same key can have another number there.
            return;
        }
        let mut room: BinaryHeap<(usize, I)> = room.into_iter().map(|(id, it)| (it, id)).collect();
        let free = self.shares.iter_mut();
        for entry in free.filter(|entry| entry.owner == Owner::Nobody) {
            let Some((most, id)) = room.pop().filter(|(most, _)| *most > 0) else {
                return;
            };
            room.push((most - 1, id.clone()));
            if let Some(worker) = self.workers.get_mut(&id) {
                worker.has_news = true;
            }
            entry.give(id);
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
        for (number, entry) in (0..).zip(&mut self.shares) {
            entry.is_placed = false;
            if !failing.contains(&number) || entry.is_revoked {
                continue;
            }
            let fit = room.iter().filter(|(id, _)| !fails(id, number));
            let best = fit.max_by_key(|(_, room)| **room).map(|(id, _)| id.clone());
            let id = match &entry.owner {
                Owner::Replica(id) if room.contains_key(id) && !fails(id, number) => id.clone(),
                Owner::Nobody if !is_split => match best {
                    Some(best) => {
                        entry.give(best.clone());
                        news.push(best.clone());
                        best
                    }
                    None => continue,
                },
                _ => continue,
            };
            entry.is_placed = true;
            room.entry(id)
                .and_modify(|room| *room = room.saturating_sub(1));
        }
        for id in news {
            self.workers.entry(id).and_modify(|it| it.has_news = true);
        }
    }

    pub(super) fn has_news(&self, id: &I) -> bool {
        self.workers.get(id).is_some_and(|worker| worker.has_news)
    }

    /// The next order to this replica.
    pub(super) fn order(&mut self, to: &I) -> Assignment {
        let mut order = Assignment {
            token: (self.token, self.number),
            count: u32::try_from(self.shares.len()).unwrap_or(0),
            hold: self.hold / MICROSECOND,
            reported_at: None,
            shares: None,
        };
        let Some(worker) = self.workers.get_mut(to) else {
            return order;
        };
        if mem::take(&mut worker.has_news) {
            self.number += 1;
            worker.order = self.number;
        }
        (order.token.1, order.reported_at) = (worker.order, Some(worker.reported_at));
        if worker.answered < worker.order {
            let own = |entry: &Entry<I>| matches!(&entry.owner, Owner::Replica(id) if id == to);
            let entries = (0..).zip(&mut self.shares);
            let listed = entries.filter(|(_, entry)| own(entry) && !entry.is_revoked);
            let listed = listed.map(|(number, entry)| {
                entry.order = worker.order;
                number
            });
            order.shares = Some(listed.collect::<ShareSet>());
        }
        order
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    /// A replica with one share reports that it owns these, and that it has answered this order.
    fn report(office: &mut Assignor<u8>, from: u8, at: u64, order: (u64, u64), owned: &[u32]) {
        let report = AssignmentAck {
            order,
            at,
            count: 1,
            owned: owned.iter().copied().collect(),
            unfit: ShareSet::default(),
            is_able: true,
        };
        let now = office.beat_at;
        office.accept(now, &from, &report, &mut Gaps::default());
    }

    fn office() -> Assignor<u8> {
        let origin = Instant::now();
        let now = Timestamp::new(origin, origin);
        Assignor::new(now, 2, 1, nanos(Duration::from_secs(2)), None)
    }

    /// A process can lead for the second time, and get a report to its first leadership late. The share has moved since.
    #[test]
    fn a_report_to_an_earlier_leader_tells_nothing() {
        let mut office = office();
        report(&mut office, 8, 1, (1, 0), &[0]);
        report(&mut office, 9, 1, (2, 0), &[0]);
        assert_eq!(office.shares[0].owner, Owner::Replica(9));
    }

    /// The order with the share is still under way. So the replica may take it after this report.
    #[test]
    fn a_report_before_the_last_order_frees_nothing() {
        let mut office = office();
        report(&mut office, 9, 1, (2, 0), &[0]);
        let order = office.order(&9);
        report(&mut office, 9, 2, (2, 0), &[]);
        assert_eq!(office.shares[0].owner, Owner::Replica(9));
        report(&mut office, 9, 3, order.token, &[]);
        assert_eq!(office.shares[0].owner, Owner::Nobody);
    }
}
