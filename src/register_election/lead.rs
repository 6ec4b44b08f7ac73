//! A leader: its heartbeats, its lease, and how it leaves.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use super::election::Election;
use super::record::{Record, VersionedRecord};
use super::settings::TOKENS;
use super::standbys::{Beat, Peer};
use super::{Action, Message};
use crate::election::timestamp::{Timestamp, nanos};
use crate::id::Id;

/// How many heartbeats a leader remembers. Answers to older ones count for nothing.
const BEATS: usize = 80;

/// A leader drops a peer that misses this many heartbeats, unless the peer is a member. It is the limit for a round trip, too.
const FORGET: u64 = 30;

impl<I: Id> Election<I> {
    pub(super) fn lead(&mut self, now: Timestamp) {
        let Some((entry, _)) = self.known.clone() else {
            return;
        };
        let record = &entry.record;
        let live = self.live_peers(now);
        let is_stopping = self.stop_until.is_some();
        let live: Vec<(I, Peer)> = live.map(|(id, peer)| (id.clone(), peer.clone())).collect();
        // The best replica that answers is the next leader.
        let heirs = live.iter().filter(|(_, peer)| peer.since.is_some());
        let heir = heirs.max_by_key(|(_, it)| (it.standing.merit(), Reverse(it.standing.age)));
        let own = self.standing(now).merit();
        let is_better =
            heir.is_some_and(|(_, it)| it.standing.merit() > own && self.is_steady(now, it));
        // Scaling down and draining a machine stop several replicas, one shortly after the other. If the leader left at once, its heir
        // could be the next to stop.
        let leaves = is_stopping && (heir.is_none() || self.leaves_at <= Some(now));
        // Another replica knows a greater token from before a deletion.
        let is_behind = record.used() > record.token;
        if leaves || is_behind || is_better && self.stays_until <= Some(now) {
            self.begin_exit(now);
        }
        if self.exit_at.is_some_and(|at| at <= now) {
            self.end_lease(now);
        }
        if self.beat_at <= now {
            self.send_heartbeats(now, &entry, heir);
        }
        let wanted = self.choose_members(now, record, &live);
        self.extend_lease(now, record, &wanted);
        if self.is_busy(now) {
            return;
        }
        // A new member must not shorten the lease.
        let is_fresh = |id: &I| {
            let end = self.peers.get(id).map(|it| self.counts_until(it.answered));
            record.members.contains(id) || end >= self.lease
        };
        let members: Vec<I> = wanted.into_iter().filter(is_fresh).collect();
        let gave_up_at = self.gave_up_at();
        let is_last = is_stopping && gave_up_at.is_some() && heir.is_none() && members.is_empty();
        // Nobody takes over, or the tokens of the record are used up.
        let mut needs_token = self.lapses >= TOKENS;
        if gave_up_at.is_some() {
            needs_token = heir.is_none() || self.returns_at() <= Some(now);
        }
        if needs_token && !is_stopping {
            self.stays_until = heir.map(|_| now + self.settings.lifetime());
            let token = self.next_token(now, record.token);
            self.write(now, token, Some(self.me.clone()), members);
        } else if is_last || members != record.members || self.renews_at() <= Some(now) {
            let leader = (!is_last).then(|| self.me.clone());
            self.write(now, record.token, leader, members);
        } else if gave_up_at.is_some() && self.look_at <= Some(now) {
            self.look_at = Some(now + self.settings.heartbeat());
            self.operate(now, Action::Read);
        }
    }

    /// When this leader has given up its lease, to hand over.
    fn gave_up_at(&self) -> Option<Timestamp> {
        self.exit_at.filter(|_| self.lease.is_none())
    }

    /// Whether this heir has had its time to take over.
    fn has_waited(&self, now: Timestamp, heir: &Peer) -> bool {
        let time = self.settings.promise() + heir.trip;
        self.gave_up_at().is_some_and(|at| at + time <= now)
    }

    /// When a leader that has left leads again, because nobody has taken over.
    pub(super) fn returns_at(&self) -> Option<Timestamp> {
        self.gave_up_at().map(|at| at + self.settings.promise() * 4)
    }

    /// When the record must be written again: so that it goes on to count, or for a mark.
    pub(super) fn renews_at(&self) -> Option<Timestamp> {
        let at = self.anchor? + nanos(self.record()?.lifetime) / 3;
        Some(self.marks_due_at().map_or(at, |due| due.min(at)))
    }

    /// The last heartbeat.
    pub(super) fn beat(&self) -> Beat {
        let (round, at, promise) = (0, self.beat_at, self.least_promise());
        let none = Beat { round, at, promise };
        self.beats.first().copied().unwrap_or(none)
    }

    /// A peer that has answered this heartbeat keeps still until then, on every clock.
    pub(super) fn counts_until(&self, beat: Beat) -> Timestamp {
        beat.at + self.settings.surely(beat.promise)
    }

    fn send_heartbeats(
        &mut self,
        now: Timestamp,
        entry: &VersionedRecord<I>,
        heir: Option<&(I, Peer)>,
    ) {
        let round = self.beat().round + 1;
        let members = &entry.record.members;
        self.peers
            .retain(|id, peer| members.contains(id) || round <= peer.answered.round + FORGET);
        let (at, promise) = (now, self.ask(now));
        self.beats.insert(0, Beat { round, at, promise });
        self.beats.truncate(BEATS);
        self.beat_at = now + self.settings.heartbeat();
        let entry = Arc::new(VersionedRecord {
            version: entry.version.clone(),
            record: Record {
                promise: Duration::from_nanos(promise),
                ..entry.record.clone().without_words()
            },
        });
        let (has_given_up, is_stopping) = (self.gave_up_at().is_some(), self.stop_until.is_some());
        let is_leaving = is_stopping || self.exit_at.is_some();
        let named = heir.filter(|_| is_leaving && !self.words().is_empty());
        for (id, peer) in self.peers.clone() {
            let is_heir = heir.is_some_and(|(heir, _)| *heir == id);
            // If the heir does not take over, anybody may.
            let is_due = is_heir
                || is_stopping && heir.is_none()
                || self.has_waited(now, heir.map_or(&peer, |(_, it)| it));
            // The heir hears of it early, in case it must read the register first.
            if let Some((heir, _)) = named.filter(|_| is_heir || has_given_up) {
                self.send(id.clone(), Message::Heir(heir.clone().into()));
            }
            let message = Message::Heartbeat {
                round,
                entry: Arc::clone(&entry),
                is_over: has_given_up && is_due,
            };
            self.send(id, message);
        }
    }

    /// The lease runs from the oldest newest answer of those that may take over, now or after the next write, and not longer than the
    /// register allows.
    fn extend_lease(&mut self, now: Timestamp, record: &Record<I>, wanted: &[I]) {
        let has_given_up = self.gave_up_at().is_some();
        let Some(anchor) = self
            .anchor
            .filter(|_| !has_given_up && self.lapses < TOKENS)
        else {
            return;
        };
        let pending = self.swap.iter().flat_map(|swap| &swap.record.members);
        let mut end = Some(self.counts_until(self.beat()));
        for id in record.members.iter().chain(pending).chain(wanted) {
            let peer = self.peers.get(id);
            if !peer.is_some_and(|peer| peer.is_dead) {
                let answered = peer.filter(|peer| peer.since.is_some());
                end = end.min(answered.map(|peer| self.counts_until(peer.answered)));
            }
        }
        // After a pause, the next one comes soon. So a new lease waits for answers to the longer promise.
        let extra = self.wanted_promise() - self.least_promise();
        let end = end.filter(|end| self.lease.is_some() || *end > now + extra / 3);
        let by_register = anchor + self.settings.surely(nanos(record.lifetime));
        let end = end.map(|end| end.min(by_register));
        if end > Some(now) {
            self.lease = self.lease.max(end);
        }
    }
}
