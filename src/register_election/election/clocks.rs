//! The rules for reports of the date: who sends them to whom, and whose reports count (case 26).

use std::time::Instant;

use super::Election;
use crate::election::timestamp::Timestamp;
use crate::register_election::readings::{Reading, Readings};
use crate::register_election::{Message, Record};
use crate::types::id::Id;

impl<I: Id> Election<I> {
    /// Reports this host's date if that is due, and returns the readings for the schedules if they have changed.
    ///
    /// A replica with a schedule calls this after each other call, before its schedules act. Heartbeats cause enough such calls, so the
    /// reports need no deadline of their own.
    pub(crate) fn compare_clocks(&mut self, now: Instant, own: u64) -> Option<Readings> {
        self.clocks.set_leads(now, self.leads());
        self.clocks.log_disagreements(now, own);
        // The contacts include a named successor, which may be no standby, and so has no readings yet.
        let count = match self.is_leader_or_standby() {
            true => self.contacts().count(),
            false => 0,
        };
        if self.clocks.take_turn(own, (self.token(), count)) && count > 0 {
            for id in self.contacts().cloned().collect::<Vec<I>>() {
                self.send(id, Message::Date(own));
            }
        }
        let standbys = self.register.record().map_or(&[][..], |it| &it.members);
        self.clocks.take_readings(now, standbys)
    }

    /// Only the leader and the standbys count, which bounds the memory, and keeps out the replicas of another register (case 21).
    pub(super) fn on_date(&mut self, now: Timestamp, from: &I, date: u64) {
        let names = |it: &Record<I>| it.leader.as_ref() == Some(from) || it.members.contains(from);
        let mut records = self.record().into_iter().chain(self.claims.claimed());
        if *from != self.me && records.any(names) {
            let at = now.instant(self.origin);
            self.clocks.on_report(from, Reading { date, at });
        }
    }
}
