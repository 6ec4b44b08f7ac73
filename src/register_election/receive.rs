//! Messages from other replicas, and what they say about the register.

use std::sync::Arc;

use super::record::{Record, VersionedRecord};
use super::settings::{MISSES, heartbeat};
use super::standbys::{Beat, Peer};
use super::{Election, Message};
use crate::election::timestamp::{Timestamp, nanos};
use crate::id::Id;

/// How many ended processes a replica remembers.
const ENDED: usize = 32;

impl<I: Id> Election<I> {
    pub(super) fn receive(&mut self, now: Timestamp, from: I, message: Message<I>) {
        match message {
            _ if from == self.me => {}
            Message::Heartbeat { entry, .. }
                if !entry.record.is_possible() || entry.record.leader.as_ref() != Some(&from) => {}
            Message::Heartbeat {
                round,
                entry,
                is_over,
            } => {
                self.on_heartbeat(now, &from);
                if self.believes(now, &from, &entry) {
                    self.hear(now, from, round, &entry.record, is_over);
                } else if entry.record.token > self.token() && !self.leads() {
                    self.hear_other(now, from, round, &entry.record);
                }
            }
            Message::Answer { round, standing } => self.receive_answer(now, &from, round, standing),
            Message::Hello => {
                if self.leads() {
                    let peer = Peer::new(self.beat(), None);
                    self.peers.entry(from).or_insert(peer);
                }
            }
            Message::Ended => self.receive_end(now, from),
            Message::Heir(heir) if self.follows(&from) => {
                if *heir == self.me && self.trust.claim.is_some() {
                    self.trust.verify_by(now);
                }
                self.trust.add_heir(I::clone(&heir));
            }
            Message::Order(order) => self.receive_order(now, &from, &order),
            Message::Report(report) => {
                self.receive_report(now, &from, &report);
            }
            Message::Heir(_) | Message::Unknown => {}
        }
    }

    /// Adopts the record of a heartbeat, if [its sender counts](super::claims). Returns whether this replica follows the sender.
    fn believes(&mut self, now: Timestamp, from: &I, entry: &Arc<VersionedRecord<I>>) -> bool {
        let token = entry.record.token;
        if self.trust.claimed().is_some_and(|it| token < it.token) {
            return false;
        }
        if self.is_named(from) {
            self.learn(now, Arc::clone(entry));
            if token < self.newest.0 {
                self.refused = Some(token);
            }
            return token == self.newest.0;
        }
        let is_next = token > self.token() && self.may_claim(now, from);
        let is_expected = is_next || self.trust.is_claimant(from);
        let is_claim = is_expected && !self.leads() && self.is_modest(&entry.record);
        if is_claim {
            self.claim(now, Arc::clone(entry));
        }
        is_claim
    }

    /// Handles a heartbeat of the leader that this replica follows.
    fn hear(&mut self, now: Timestamp, from: I, round: u64, record: &Record<I>, is_over: bool) {
        let (token, promise) = (record.token, nanos(record.promise));
        let is_claim = self.trust.claim.is_some();
        // Until the outcome of a take-over is known, the leader that it would replace must not count on this replica.
        if (token, round) <= self.heard || self.leads() || self.swap.is_some() && !is_claim {
            return;
        }
        self.heard = (token, round);
        self.pace.heard = Some((from.clone(), now, promise));
        // While the register is unavailable, a leader goes on without a lease. Then nobody leads, so this replica asks the register, too.
        let may_lead = self.followed().is_some_and(|(known, since)| {
            now < since + self.settings.surely(nanos(known.lifetime))
        });
        // The leader is not taken for silent until shortly before its promise ends. The setting of this replica may be another one.
        let beat = self.settings.heartbeat();
        let silent_at = now + (promise - heartbeat(promise).min(beat) * 2);
        self.silent_at = (may_lead && !is_over).then_some(silent_at);
        if let Some(silent_at) = self.silent_at {
            // An heir or a proof of the leader's end does not wait for a long promise, and a new leader knows only its members.
            self.hello_at = Some(match self.is_leader_or_standby() {
                true => silent_at,
                false => silent_at.min(now + beat * MISSES),
            });
        }
        if may_lead {
            // The next leader is a member or an heir, and answers a hello. An earlier release names no heir.
            let is_told = !self.words().is_empty() && !record.members.is_empty();
            let can_wait = is_told && !is_over && !self.is_leader_or_standby();
            self.look_at =
                can_wait.then(|| now + promise + self.spread(self.settings.lifetime() / 6));
        }
        if is_over {
            self.released = Some((token, from.clone()));
        }
        match (is_over, is_claim) {
            (true, true) => self.trust.verify_by(now),
            (true, false) => {}
            (false, true) => self.promised_until = self.promised_until.max(Some(now + promise)),
            (false, false) => self.free_at = self.promised_until.max(Some(now + promise)),
        }
        self.answer(now, from, round);
    }

    /// Handles a heartbeat with a newer token, from a sender that this replica does not follow.
    fn hear_other(&mut self, now: Timestamp, from: I, round: u64, record: &Record<I>) {
        self.doubt(now);
        // A real leader cannot wait for a slow register. This replica can replace that record only after it
        // has learned it, and keeps still from then on.
        if self.is_modest(record) && record.members.contains(&self.me) {
            self.promised_until = self.promised_until.max(Some(now + nanos(record.promise)));
            self.answer(now, from, round);
        }
    }

    fn answer(&mut self, now: Timestamp, to: I, round: u64) {
        let mut standing = self.standing(now);
        if self.failed.is_some() {
            // Otherwise the leader would hand over again and again to a replica that cannot take over.
            (standing.is_fit, standing.priority) = (false, 0);
        }
        self.send(to, Message::Answer { round, standing });
    }

    fn receive_end(&mut self, now: Timestamp, from: I) {
        let answered = self.peers.get(&from).map(|peer| peer.answered);
        let until = answered.map(|beat| self.counts_until(beat));
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.standing.is_leaving = true;
            // While its promise ran, it cannot have begun to take over.
            peer.is_dead |= peer.since.is_some() && Some(now) < until;
        }
        if let Some(part) = &mut self.part {
            part.on_ended(now, &from);
        }
        if self.follows(&from) {
            (self.silent_at, self.hello_at) = (None, None);
        }
        self.ended.retain(|id| *id != from);
        self.ended.insert(0, from);
        self.ended.truncate(ENDED);
    }

    /// Adopts what the register holds or held, if it is news.
    pub(super) fn learn(&mut self, now: Timestamp, entry: Arc<VersionedRecord<I>>) {
        let record = &entry.record;
        let rank = record.rank();
        if rank < self.newest || self.record().is_some_and(|known| known.rank() == rank) {
            return;
        }
        let led = self.leads() && rank.0 == self.newest.0;
        let is_new = rank.0 > self.newest.0 || record.leader.iter().any(|id| !self.is_named(id));
        let is_heard = self.trust.confirm(record, is_new);
        if is_new {
            // The new leader counts on this from the moment at which its swap was sent.
            self.free_at = self.promised_until.max(Some(now + nanos(record.promise)));
            if !is_heard {
                (self.silent_at, self.hello_at) = (None, None);
            }
        }
        self.newest = rank;
        self.is_outdated = false;
        // The register has changed, so a swap has either taken effect or never will.
        let swap = self.swap.take().filter(|swap| swap.record == *record);
        let began = swap.map(|swap| swap.began);
        self.marks.see(record, began.is_some());
        if began.is_some() {
            // This replica has written the record, which refutes every claim.
            self.end_claim(rank.0);
            self.words.adopt(record);
        }
        if !led {
            (self.anchor, self.lease, self.beat_at) = (None, None, now);
            (self.lapses, self.exit_at) = (0, None);
            // The members learn of this leader after the swap was sent, and keep still from then on.
            let round = self.beat().round;
            let (at, promise) = (began.unwrap_or(now), nanos(record.promise));
            let peer = Peer::new(Beat { round, at, promise }, began);
            let members = record.members.iter();
            self.peers = members.map(|id| (id.clone(), peer.clone())).collect();
        }
        self.anchor = began.or(self.anchor);
        self.known = Some((entry, now));
    }
}
