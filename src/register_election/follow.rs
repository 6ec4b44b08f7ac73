//! A replica without leadership: it answers the leader, looks for it, and takes over when that is safe.

use super::election::Election;
use super::{Action, Message};
use crate::election::timestamp::{Timestamp, nanos};
use crate::id::Id;

/// When and how a replica may take over.
pub(super) struct Turn {
    /// `None`: at once.
    pub(super) at: Option<Timestamp>,
    /// Nobody leads, as this replica knows.
    is_free: bool,
    /// The members have promised nothing to anybody else by then.
    succeeds: bool,
}

impl<I: Id> Election<I> {
    pub(super) fn follow(&mut self, now: Timestamp) {
        self.greet(now);
        if self.is_busy(now) {
            return;
        }
        let (Some((known, _)), Some(turn)) = (self.known.clone(), self.turn()) else {
            return;
        };
        if known.version.is_none() || self.settings.can_lead && known.record.can_come_back() {
            return self.create(now, known.version.clone());
        }
        let told = known.record.token.max(known.record.used());
        let is_held = known.record.holder().is_some();
        if self.refused == Some(known.record.token) && told < self.newest.0 && !is_held {
            // The value was deleted, and the date of the next leader was too early. Its tokens must grow, or nobody follows it.
            let record = self.salted(known.record.with_used(self.newest.0));
            return self.operate(now, Action::Swap(known.version.clone(), record));
        }
        if !self.settings.can_lead || turn.at > Some(now) {
            return self.look_for_leader(now);
        }
        // While the register is away, a member must go on answering a leader that comes back.
        if !turn.is_free && self.read_at < turn.at {
            return self.operate(now, Action::Read);
        }
        let record = &known.record;
        if let Some(last) = &record.leader {
            self.inherit_promise(now, last);
        }
        let others = record.members.iter();
        let inherits = turn.succeeds && !self.words.are_missing();
        let others = others.filter(|id| inherits && **id != self.me);
        let token = self.next_token(now, record.token);
        let leader = self.stop_until.is_none().then(|| self.me.clone());
        self.write(now, token, leader, others.cloned().collect());
    }

    pub(super) fn turn(&self) -> Option<Turn> {
        let (known, since) = self.known.as_ref()?;
        let record = &known.record;
        // An older record than the newest one that was seen gives no rights but that of its lifetime.
        let is_trusted = record.rank() >= self.newest;
        let has_ended = record.leader.iter().any(|id| self.ended.contains(id));
        let is_heir = self.released.as_ref().is_some_and(|(token, leader)| {
            *token == record.token && record.leader.as_ref() == Some(leader)
        });
        let is_vacant = record.is_free || has_ended || is_heir;
        let is_free = is_trusted && is_vacant && self.trust.claim.is_none();
        let is_member = is_trusted && record.members.contains(&self.me);
        // An old copy from a shared Lease can have a shorter lifetime than the record that it has replaced.
        let lost = (record.token < self.newest.0).then_some(self.settings.lifetime);
        let lifetime_ends = *since + nanos(record.lifetime.max(lost.unwrap_or_default()));
        let (mut at, succeeds) = match self.free_at {
            _ if is_free => (None, true),
            free_at if is_member && free_at < Some(lifetime_ends) => (free_at, true),
            _ => (Some(lifetime_ends), false),
        };
        // All followers learn of the leader's end at once. Its members are enough to replace it.
        let has_members = record.members.iter().any(|id| !self.ended.contains(id));
        let is_spare = has_ended && has_members && !is_member && self.heard.0 == record.token;
        if self.stop_until.is_some() || (is_spare || !self.is_fit()) && !is_heir {
            // The others go first. An heir is the best there is: if it is unfit, so are all others.
            let turn = self.settings.heartbeat() * 2;
            at = at.or(self.free_at).map(|at| at + turn);
        }
        Some(Turn {
            at,
            is_free,
            succeeds,
        })
    }

    /// When a replica that hears nobody asks the register again.
    pub(super) fn looks_at(&self) -> Option<Timestamp> {
        let since = self.known.as_ref().map(|(_, since)| *since);
        self.look_at
            .max(since.map(|since| since + self.settings.promise()))
    }

    /// Nobody is heard: asks the leader, its members and its heirs, of whom one may lead by now.
    fn greet(&mut self, now: Timestamp) {
        self.silent_at.take_if(|at| *at <= now);
        if self.hello_at <= Some(now) {
            self.hello_at = Some(now + self.settings.heartbeat());
            for id in self.contacts().cloned().collect::<Vec<I>>() {
                self.send(id, Message::Hello);
            }
        }
    }

    /// Asks the register while nobody is heard, after a failure until it answers, and for claims and doubts.
    fn look_for_leader(&mut self, now: Timestamp) {
        if self.failed.is_some() || self.silent_at.is_none() && self.looks_at() <= Some(now) {
            let mut pause = self.settings.lifetime() / 6;
            if self.record().is_some_and(|it| it.holder().is_some()) {
                // Only a read shows that another program has released the Lease. client-go reads every 2 s, too.
                pause = self.settings.lifetime() / 15;
            } else if let Some(free_at) = self.free_at.filter(|_| self.words.are_missing()) {
                // An earlier release has led. Without a word, this replica cannot even greet a successor.
                pause = pause.min(now.since(free_at).max(self.settings.promise()));
            }
            self.look_at = Some(now + pause);
            self.operate(now, Action::Read);
        } else if self.trust.verifies_at.is_some_and(|at| at <= now) {
            self.operate(now, Action::Read);
        }
    }
}
