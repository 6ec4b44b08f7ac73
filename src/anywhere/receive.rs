//! Messages from other replicas, and what they say about the register.

use std::sync::Arc;

use super::lead::{Beat, Peer};
use super::record::Entry;
use super::settings::{MISSES, heartbeat};
use super::{Election, Message};
use crate::election::timestamp::{Timestamp, nanos};
use crate::id::Id;

/// How many ended processes a replica remembers.
const ENDED: usize = 32;

impl<I: Id> Election<I> {
    pub(super) fn receive(&mut self, now: Timestamp, from: I, message: Message<I>) {
        match message {
            Message::Heartbeat {
                round,
                entry,
                is_over,
            } => {
                let record = &entry.record;
                let (token, promise) = (record.token, nanos(record.promise));
                let is_possible = record.leader.as_ref() == Some(&from) && record.is_possible();
                if !is_possible || from == self.me {
                    return;
                }
                self.learn(now, entry);
                if token < self.newest.0 {
                    self.refused = Some(token);
                    return;
                }
                // Until the outcome of a take-over is known, the leader must not count on this replica.
                let is_news = (token, round) > self.heard;
                if !is_news || self.leads() || self.swap.is_some() {
                    return;
                }
                self.heard = (token, round);
                // While the register is unavailable, a leader goes on without a lease. Then nobody leads, so this replica asks the register, too.
                let may_lead = self.known.as_ref().is_some_and(|(known, since)| {
                    now < *since + self.settings.surely(nanos(known.record.lifetime))
                });
                // Its promise says how often it sends heartbeats. That of this replica may be another one.
                let silent_at = now + heartbeat(promise) * MISSES;
                self.silent_at = (may_lead && !is_over).then_some(silent_at);
                if may_lead {
                    self.look_at = None;
                }
                if is_over {
                    self.released = Some((token, from.clone()));
                } else {
                    self.free_at = Some(now + promise);
                }
                let mut standing = self.standing(now);
                if self.failed.is_some() {
                    // Otherwise the leader would hand over again and again to a replica that cannot take over.
                    (standing.is_fit, standing.priority) = (false, 0);
                }
                self.send(from, Message::Answer { round, standing });
            }
            Message::Answer { round, standing } => {
                let (last, beat) = (self.beat(), self.beats.iter().find(|it| it.round == round));
                if let (Some(beat), Some(peer)) = (beat, self.peers.get_mut(&from)) {
                    peer.answer(*beat, last, standing);
                }
            }
            Message::Hello => {
                if self.leads() && from != self.me {
                    let peer = Peer::new(self.beat(), None);
                    self.peers.entry(from).or_insert(peer);
                }
            }
            Message::Ended => {
                let promise = self.settings.sure_promise();
                if let Some(peer) = self.peers.get_mut(&from) {
                    peer.standing.is_leaving = true;
                    // While its promise ran, it cannot have begun to take over.
                    peer.is_dead |= peer.since.is_some() && now < peer.answered.at + promise;
                }
                if let Some(part) = &mut self.part {
                    part.on_ended(now, &from);
                }
                self.ended.retain(|id| *id != from);
                self.ended.insert(0, from);
                self.ended.truncate(ENDED);
            }
            Message::Order(order) => {
                if let Some(part) = &mut self.part {
                    part.obey(now, &self.settings, &from, &order);
                }
            }
            Message::Report(report) => {
                if let Some(part) = &mut self.part {
                    part.receive_report(now, &from, &report);
                }
            }
            Message::Unknown => {}
        }
    }

    /// Adopts what the register holds or held, if it is news.
    pub(super) fn learn(&mut self, now: Timestamp, entry: Arc<Entry<I>>) {
        let record = &entry.record;
        let rank = record.rank();
        if rank < self.newest || self.record().is_some_and(|known| known.rank() == rank) {
            return;
        }
        let led = self.leads() && rank.0 == self.newest.0;
        if rank.0 > self.newest.0 {
            // The new leader counts on this from the moment at which its swap was sent.
            (self.free_at, self.silent_at) = (Some(now + nanos(record.promise)), None);
        }
        self.newest = rank;
        self.is_outdated = false;
        // The register has changed, so a swap has either taken effect or never will.
        let swap = self.swap.take().filter(|swap| swap.record == *record);
        let began = swap.map(|swap| swap.began);
        if !led {
            (self.anchor, self.lease, self.beat_at) = (None, None, now);
            (self.lapses, self.exit_at) = (0, None);
            // The members learn of this leader after the swap was sent, and keep still from then on.
            let round = self.beat().round;
            let at = began.unwrap_or(now);
            let peer = Peer::new(Beat { round, at }, began);
            let members = record.members.iter();
            self.peers = members.map(|id| (id.clone(), peer.clone())).collect();
        }
        self.anchor = began.or(self.anchor);
        self.known = Some((entry, now));
    }
}
