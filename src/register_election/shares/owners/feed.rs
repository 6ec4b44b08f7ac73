//! [`Feed`]: the leader's log of changed owners, and how far each subscriber has read it.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use super::{Hint, OwnersUpdate, Table, Version};
use crate::election::timestamp::Timestamp;
use crate::register_election::Message;
use crate::register_election::record::hash;
use crate::register_election::settings::Settings;
use crate::types::id::Id;

/// An update is cut off after about this many bytes, well below the limit of a frame.
const MAX_UPDATE_BYTES: usize = 16 * 1024;

/// The leader sends at most this many small updates, or kibibytes, per heartbeat interval. Otherwise 1,000 subscribers that all need the
/// whole table could delay its heartbeats until it loses the lease.
const UNITS_PER_HEARTBEAT: u64 = 1_000;

/// This many of those units may leave at once.
const BURST: u64 = 200;

#[derive(Clone, Debug)]
struct Subscriber {
    /// The version that the subscriber has once all updates to it have arrived.
    version: Option<Version>,
    is_queued: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Feed<I> {
    id: (u64, u64),
    /// The table that this leader had as a follower. Most subscribers have the same one, so a failover costs them no new table.
    inherited: Option<Version>,
    /// The shares, by the number of their last change. Each share has exactly one entry, so the log never grows.
    log: BTreeMap<u64, u32>,
    /// For each share: the number of its last change, and the owner whose address the table holds.
    shares: Vec<(u64, Option<I>)>,
    services: BTreeMap<I, Arc<str>>,
    /// The owners whose service address the driver has yet to supply.
    unknown_services: BTreeSet<I>,
    subscribers: BTreeMap<I, Subscriber>,
    /// The subscribers that are behind, in the order in which they fell behind.
    queue: BTreeMap<u64, I>,
    /// The time at which the updates sent so far are within the rate limit.
    paid_at: Timestamp,
    next_cleanup: Timestamp,
}

impl<I: Id> Feed<I> {
    pub(super) fn new(now: Timestamp, token: u64, me: &I, count: u32, table: &mut Table) -> Self {
        table.keep_division(count);
        let mut feed = Self {
            id: (token, hash(me)),
            inherited: table.version.filter(|it| it.is_complete),
            log: (1..).zip(0..count).collect(),
            shares: (1..=count).map(|it| (it.into(), None)).collect(),
            services: BTreeMap::new(),
            unknown_services: BTreeSet::new(),
            subscribers: BTreeMap::new(),
            queue: BTreeMap::new(),
            paid_at: now,
            next_cleanup: now,
        };
        table.hints.resize(count as usize, None);
        feed.publish(table);
        feed
    }

    pub(super) const fn token(&self) -> u64 {
        self.id.0
    }

    pub(super) fn unknown_services(&self) -> impl Iterator<Item = &I> {
        self.unknown_services.iter()
    }

    pub(super) fn set_services(&mut self, services: Vec<(I, Arc<str>)>) {
        for (id, service) in services {
            if self.unknown_services.remove(&id) {
                self.services.insert(id, service);
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        (!self.queue.is_empty()).then_some(self.paid_at)
    }

    pub(super) fn on_ack(&mut self, from: &I, version: Option<Version>, table: &Table) {
        let is_queued = false;
        let subscriber = self.subscribers.entry(from.clone());
        let subscriber = subscriber.or_insert(Subscriber { version, is_queued });
        subscriber.version = version;
        if version != table.version {
            enqueue(&mut self.queue, from, subscriber);
        }
    }

    /// Once per promise, forgets the replicas that the leader has forgotten.
    pub(super) fn forget_departed(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        is_known: impl Fn(&I) -> bool,
    ) {
        if now >= self.next_cleanup {
            self.next_cleanup = now + settings.promise();
            self.subscribers.retain(|id, _| is_known(id));
            self.queue.retain(|_, id| is_known(id));
            self.services.retain(|id, _| is_known(id));
        }
    }

    /// Brings the table up to date with the owners that the leader knows. A share that `owners` omits keeps its inherited hint.
    pub(super) fn record<'a>(
        &mut self,
        owners: impl Iterator<Item = (u32, Option<&'a I>)>,
        table: &mut Table,
    ) {
        let before = self.last_number();
        let mut last = before;
        self.unknown_services.clear();
        for (share, owner) in owners {
            let Some((number, recorded)) = self.shares.get_mut(share as usize) else {
                continue;
            };
            if owner.is_some() && owner == recorded.as_ref() {
                continue;
            }
            let hint = owner.and_then(|id| self.services.get(id)).cloned();
            if let (Some(id), None) = (owner, &hint) {
                self.unknown_services.insert(id.clone());
                continue;
            }
            *recorded = owner.cloned();
            if table.set(share, &hint) {
                last += 1;
                self.log.remove(&mem::replace(number, last));
                self.log.insert(last, share);
            }
        }
        if last != before {
            self.publish(table);
        }
    }

    /// Builds updates for the subscribers that are behind, as far as the rate limit allows.
    pub(super) fn flush(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        table: &Table,
    ) -> Vec<(I, Message<I>)> {
        let unit = (settings.heartbeat() / UNITS_PER_HEARTBEAT).max(1);
        self.paid_at = self.paid_at.max(now);
        let mut messages = Vec::new();
        while self.paid_at < now + unit * BURST
            && let Some((_, id)) = self.queue.pop_first()
        {
            let after = self.subscribers.get(&id).and_then(|it| it.version);
            let (update, bytes) = self.update(after, table);
            let (version, is_queued) = (Some(update.version), false);
            self.subscribers
                .insert(id.clone(), Subscriber { version, is_queued });
            self.paid_at = self.paid_at + unit * (1 + bytes as u64 / 1024);
            messages.push((id, Message::Owners(Box::new(update))));
        }
        messages
    }

    /// The update for a subscriber with this version, and its approximate size in bytes.
    fn update(&self, after: Option<Version>, table: &Table) -> (OwnersUpdate, usize) {
        let (after, mut number) = match after {
            Some(it) if it.feed == self.id && it.number <= self.last_number() => (after, it.number),
            Some(_) if after == self.inherited => (after, self.shares.len() as u64),
            _ => (None, 0),
        };
        let mut changes: BTreeMap<&Hint, Vec<u32>> = BTreeMap::new();
        let mut bytes = 0;
        for (next, share) in self.log.range(number + 1..) {
            if bytes >= MAX_UPDATE_BYTES {
                break;
            }
            let hint = table.hints.get(*share as usize).unwrap_or(&None);
            let shares = changes.entry(hint).or_insert_with(|| {
                bytes += 4 + hint.as_deref().map_or(0, str::len);
                Vec::new()
            });
            shares.push(*share);
            (number, bytes) = (*next, bytes + 2);
        }
        let changes = changes.into_iter();
        let update = OwnersUpdate {
            after,
            version: self.version(number),
            changes: changes.map(|(hint, it)| (hint.clone(), it)).collect(),
        };
        (update, bytes)
    }

    /// Gives the table its new version, which puts every subscriber behind.
    fn publish(&mut self, table: &mut Table) {
        table.version = Some(self.version(self.last_number()));
        for (id, subscriber) in &mut self.subscribers {
            enqueue(&mut self.queue, id, subscriber);
        }
    }

    fn version(&self, number: u64) -> Version {
        Version {
            feed: self.id,
            number,
            is_complete: number == self.last_number(),
        }
    }

    fn last_number(&self) -> u64 {
        self.log.last_key_value().map_or(0, |(number, _)| *number)
    }

    #[cfg(feature = "sim")]
    pub(super) fn len(&self) -> usize {
        let services = self.services.len() + self.unknown_services.len();
        self.log.len() + services + self.subscribers.len() + self.queue.len()
    }
}

fn enqueue<I: Id>(queue: &mut BTreeMap<u64, I>, id: &I, subscriber: &mut Subscriber) {
    if !mem::replace(&mut subscriber.is_queued, true) {
        let place = queue.last_key_value().map_or(0, |(place, _)| place + 1);
        queue.insert(place, id.clone());
    }
}
