//! Divides the work of a service, in numbered shares, over all replicas. Each share has at most one owner at a time.
//!
//! The leader assigns the shares in its **orders**. Each replica answers with a **report** of what it owns. All shares of a replica have
//! one lease, which a confirmed report extends. [The contributor's page](crate::guide::contributing::register_election) explains why no share
//! has two owners.

mod assignor;
mod set;

use std::collections::BTreeMap;
use std::mem;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::Message;
use super::record::LONGEST;
use super::settings::Settings;
use crate::election::timestamp::{MICROSECOND, Timestamp, nanos};
use crate::id::Id;
use assignor::{Assignor, Gaps};
pub(super) use set::ShareSet;

/// The greatest number of shares.
pub(crate) const MAX_SHARES: u32 = 10_000;

/// The bits of a token that count the orders of one lease.
const ORDER_BITS: u32 = 20;

/// The token of the leader's lease, and the number of its order. The number grows with each change.
type OrderToken = (u64, u64);

/// From the leader to a replica, at every heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Assignment {
    token: OrderToken,
    /// Into how many shares the work is divided.
    count: u32,
    /// How long a silent replica keeps its shares, in microseconds.
    hold: u64,
    /// The time of the receiver's newest report. `None`: the leader has none yet.
    reported_at: Option<u64>,
    /// The shares that the receiver should own. `None`: it already knows them.
    shares: Option<ShareSet>,
}

/// Answers an order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct AssignmentAck {
    /// The newest order.
    order: OrderToken,
    /// In microseconds since the sender has started. No two reports have the same.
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
    order: OrderToken,
    /// The work must finish, and the replica lets the share go at the latest then.
    ends: Option<Timestamp>,
}

impl Owned {
    /// The fencing token.
    const fn token(&self) -> u64 {
        let (lead, order) = self.order;
        lead << ORDER_BITS | order
    }
}

/// The facts of the election that a leader needs to divide the work.
#[derive(Debug)]
pub(super) struct Lead<I> {
    pub(super) token: u64,
    pub(super) followers: Vec<I>,
}

/// The shares of one replica, and of all, if it leads.
#[derive(Clone, Debug)]
pub(super) struct ShareState<I> {
    count: u32,
    start: Timestamp,
    owned: BTreeMap<u32, Owned>,
    /// The first deadline of a share that must end.
    first_end: Option<Timestamp>,
    /// The end of the lease for all shares.
    lease: Timestamp,
    /// The time of the newest report, of the newest one that the leader has confirmed, and of the first one that shows all that was let
    /// go.
    reported: u64,
    confirmed: u64,
    released: u64,
    /// The newest order, its sender, into how many shares that leader divides the work, and when it last sent an order.
    order: OrderToken,
    leader: Option<I>,
    division: u32,
    ordered_at: Option<Timestamp>,
    must_report: bool,
    has_let_go: bool,
    was_able: bool,
    /// The shares whose work keeps failing here.
    unfit: ShareSet,
    office: Option<Assignor<I>>,
    /// For the leader: how long shares had no owner, until the metrics take it.
    gaps: Gaps,
}

impl<I: Id> ShareState<I> {
    pub(super) fn new(count: u32, now: Timestamp) -> Self {
        Self {
            count,
            start: now,
            owned: BTreeMap::new(),
            first_end: None,
            lease: now,
            reported: 0,
            confirmed: 0,
            released: 0,
            order: (0, 0),
            leader: None,
            division: 0,
            ordered_at: None,
            must_report: false,
            has_let_go: false,
            was_able: true,
            unfit: ShareSet::default(),
            office: None,
            gaps: Gaps::default(),
        }
    }

    /// The shares of this replica: each with its token, the end of its lease, and whether its work must finish now.
    pub(super) fn owned(&self) -> impl Iterator<Item = (u32, u64, Timestamp, bool)> {
        self.owned.iter().map(|(number, owned)| {
            let end = owned.ends.map_or(self.lease, |ends| ends.min(self.lease));
            (*number, owned.token(), end, owned.ends.is_some())
        })
    }

    /// Drops what may belong to somebody else by now. Must come before the next message is read, which could extend the lease.
    pub(super) fn expire(&mut self, now: Timestamp) {
        if now >= self.lease {
            self.has_let_go |= !self.owned.is_empty();
            self.owned.clear();
        } else if self.first_end.is_some_and(|end| end <= now) {
            self.has_let_go = true;
            self.owned
                .retain(|_, owned| owned.ends.is_none_or(|ends| now < ends));
            self.first_end = self.owned.values().filter_map(|owned| owned.ends).min();
        }
    }

    /// The work on these shares has ended, or must go on under another token.
    pub(super) fn let_go(&mut self, shares: &[(u32, u64)]) {
        for (number, token) in shares {
            let owned = self.owned.get(number);
            if owned.is_some_and(|owned| owned.token() == *token) {
                self.owned.remove(number);
                self.has_let_go = true;
            }
        }
    }

    pub(super) fn set_unfit(&mut self, shares: &[u32]) {
        self.unfit = shares.iter().copied().collect();
        self.must_report = true;
    }

    /// The leader has heard of this replica's last report, and its shares have other owners by now, if it leads.
    pub(super) fn is_settled(&self) -> bool {
        self.office.as_ref().is_none_or(Assignor::is_settled)
    }

    /// Into how many shares this replica divides the work, and this leader. `None`: it has never given an order.
    pub(super) fn divisions(&self, leader: &I) -> (u32, Option<u32>) {
        let gives_orders = self.leader.as_ref() == Some(leader);
        (self.count, gives_orders.then_some(self.division))
    }

    /// For the leader: how many shares nobody owns.
    pub(super) fn free(&self) -> Option<usize> {
        self.office.as_ref().map(Assignor::free)
    }

    /// For the leader: how long shares had no owner that have one again, and whether that is another replica.
    pub(super) fn take_gaps(&mut self) -> Vec<(Duration, bool)> {
        self.gaps.take()
    }

    /// Whether a replica that stops may end.
    pub(super) fn is_done(&self, now: Timestamp) -> bool {
        let is_known = || self.confirmed >= self.released && self.is_settled();
        self.owned.is_empty() && !self.has_let_go && (now >= self.lease || is_known())
    }

    /// When to call [`step`](Self::step) next.
    pub(super) fn wake(&self) -> Option<Timestamp> {
        let lease = (!self.owned.is_empty()).then_some(self.lease);
        let beat = self.office.as_ref().map(|office| office.beat_at);
        [self.first_end, lease, beat].into_iter().flatten().min()
    }

    pub(super) fn receive_report(&mut self, now: Timestamp, from: &I, report: &AssignmentAck) {
        if let Some(office) = &mut self.office {
            office.accept(now, from, report, &mut self.gaps);
        }
    }

    /// It is certain that this process has ended.
    pub(super) fn on_ended(&mut self, now: Timestamp, id: &I) {
        if let Some(office) = &mut self.office {
            office.lose(now, id);
        }
    }

    /// Whether this order gives a share that this replica does not own yet.
    pub(super) fn would_gain(&self, order: &Assignment) -> bool {
        let mut listed = order.shares.iter().flat_map(ShareSet::iter);
        listed.any(|number| !self.owned.contains_key(&number))
    }

    /// A false claim may have brought an order with a token above the `real` ones. Once its lease is over, it must not block those.
    pub(super) fn forget_false_orders(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        real: RangeInclusive<u64>,
    ) {
        let is_over = self.ordered_at.map(|at| at + nanos(settings.hold)) <= Some(now);
        if is_over && self.order.0 > *real.end() {
            self.order = (*real.start(), 0);
        }
    }

    pub(super) fn obey(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        from: &I,
        order: &Assignment,
    ) {
        if order.token < self.order || order.token.0 >> (u64::BITS - ORDER_BITS) > 0 {
            return;
        }
        // A repeated order must not return shares that this replica has released since.
        let is_new = order.token > self.order;
        (self.order, self.leader, self.must_report) = (order.token, Some(from.clone()), true);
        (self.division, self.ordered_at) = (order.count, Some(now));
        let Some(reported_at) = order.reported_at.filter(|at| *at <= self.reported) else {
            return;
        };
        self.confirmed = self.confirmed.max(reported_at);
        let hold = order
            .hold
            .saturating_mul(MICROSECOND)
            .min(nanos(settings.hold.min(LONGEST)));
        let end = self.start + reported_at * MICROSECOND + settings.surely(hold);
        self.lease = self.lease.max(end);
        let none = ShareSet::default();
        let listed = match &order.shares {
            // The numbers mean something else there.
            _ if order.count != self.count => &none,
            Some(shares) if is_new => shares,
            _ => return,
        };
        self.finish(now, settings, |number| !listed.contains(number));
        if now < self.lease {
            for number in listed.iter().filter(|number| *number < self.count) {
                let (order, ends) = (order.token, None);
                self.owned.entry(number).or_insert(Owned { order, ends });
            }
        }
    }

    /// The work on these shares must finish. This is never taken back.
    pub(super) fn finish(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        is_over: impl Fn(u32) -> bool,
    ) {
        let until = now + nanos(settings.drain_timeout);
        for (number, owned) in &mut self.owned {
            if is_over(*number) {
                owned.ends = Some(owned.ends.map_or(until, |ends| ends.min(until)));
                self.first_end = self.first_end.min(owned.ends).or(owned.ends);
            }
        }
    }

    fn report(&mut self, now: Timestamp, is_able: bool) -> AssignmentAck {
        self.reported = (now.since(self.start) / MICROSECOND).max(self.reported + 1);
        AssignmentAck {
            order: self.order,
            at: self.reported,
            count: self.count,
            owned: self.owned.keys().copied().collect(),
            unfit: self.unfit.clone(),
            is_able,
        }
    }

    /// Does what is due. `lead`: only if this replica has the lease of the leader now.
    pub(super) fn step(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        me: &I,
        is_able: bool,
        lead: Option<Lead<I>>,
    ) -> Vec<(I, Message<I>)> {
        if !is_able {
            self.finish(now, settings, |_| true);
        }
        self.must_report |= is_able != mem::replace(&mut self.was_able, is_able);
        if mem::take(&mut self.has_let_go) {
            (self.released, self.must_report) = (self.reported + 1, true);
        }
        if let Some(lead) = lead {
            return self.lead(now, settings, me, is_able, lead);
        }
        self.office = None;
        let leader = self.leader.clone().filter(|leader| leader != me);
        match leader {
            Some(leader) if mem::take(&mut self.must_report) => {
                let report = self.report(now, is_able);
                vec![(leader, Message::Report(Box::new(report)))]
            }
            _ => Vec::new(),
        }
    }

    fn lead(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        me: &I,
        is_able: bool,
        Lead { token, followers }: Lead<I>,
    ) -> Vec<(I, Message<I>)> {
        let hold = nanos(settings.hold);
        let office = self.office.take().filter(|office| office.token == token);
        let mut office =
            office.unwrap_or_else(|| Assignor::new(now, token, self.count, hold, self.ordered_at));
        let is_beat = now >= office.beat_at;
        if !is_beat && !mem::take(&mut self.must_report) && !office.has_changed {
            self.office = Some(office);
            return Vec::new();
        }
        let report = self.report(now, is_able);
        office.accept(now, me, &report, &mut self.gaps);
        self.confirmed = report.at;
        office.divide(now, settings);
        let mut orders = Vec::new();
        for id in followers {
            if is_beat || office.has_news(&id) {
                let order = office.order(&id);
                orders.push((id, Message::Order(Box::new(order))));
            }
        }
        if is_beat || office.has_news(me) {
            let order = office.order(me);
            self.obey(now, settings, me, &order);
            let report = self.report(now, is_able);
            office.accept(now, me, &report, &mut self.gaps);
        }
        self.must_report = false;
        self.office = Some(office);
        orders
    }

    /// Whether the leader needs another token, because its orders have used up half of the numbers of this one. One step can take many.
    pub(super) fn needs_token(&self) -> bool {
        let numbers = self.office.as_ref().map_or(0, |office| office.number);
        numbers >> (ORDER_BITS - 1) > 0
    }
}

#[cfg(test)]
mod tests;
