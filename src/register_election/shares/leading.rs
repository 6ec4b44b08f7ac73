//! The leader's side of [`ShareState`]: it runs the [`Assignor`], and lets its own shares last as long as the leadership.

use super::ShareState;
use super::assignor::Assignor;
use crate::election::timestamp::{Timestamp, nanos};
use crate::register_election::Message;
use crate::register_election::settings::Settings;
use crate::types::id::Id;

/// The facts of the election that a leader needs to divide the work.
#[derive(Debug)]
pub(in crate::register_election) struct Lead<I> {
    /// The token of the current lease, and the first token of the leader's record.
    pub(in crate::register_election) token: u64,
    pub(in crate::register_election) record_token: u64,
    /// The end of the leader's lease. `None`: the leader is about to release it.
    pub(in crate::register_election) lease_end: Option<Timestamp>,
    /// The leader keeps stalling for so long that only its own shares survive.
    pub(in crate::register_election) is_overloaded: bool,
    pub(in crate::register_election) followers: Vec<I>,
}

impl<I: Id> Lead<I> {
    /// Whether the table of an earlier lease is still right, because nobody else has led since (case 23).
    fn can_resume(&self, table: &Assignor<I>) -> bool {
        table.token >= self.record_token && !table.is_exhausted()
    }
}

impl<I: Id> ShareState<I> {
    /// Extends the lease of the leader's own shares to the end of its leadership, which grows on an overloaded host (case 22).
    pub(super) fn borrow_lease(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        lead: Option<&Lead<I>>,
    ) {
        let continues = lead
            .zip(self.assignor.active())
            .is_some_and(|(lead, table)| table.token == lead.token);
        if !continues && self.outlasts_hold(now, settings) {
            // The leader's lease has ended early, and the next leader waits only for `hold` before it reassigns these shares. That time
            // is enough to get a renewal from any leader, or else to save their state.
            let end = now + settings.minus_drift(nanos(settings.hold));
            (self.lease, self.borrowed_until) = (end, end);
        }
        if let Some(end) = lead
            .and_then(|it| it.lease_end)
            .filter(|end| *end > self.lease)
        {
            (self.lease, self.borrowed_until) = (end, end);
        }
    }

    fn outlasts_hold(&self, now: Timestamp, settings: &Settings) -> bool {
        self.borrowed_until.since(now) > settings.minus_drift(nanos(settings.hold))
    }

    /// Whether this leader would shorten the lease of its shares if it released its own lease now.
    pub(in crate::register_election) fn relies_on_leadership(
        &self,
        now: Timestamp,
        settings: &Settings,
    ) -> bool {
        !self.owned.is_empty() && self.outlasts_hold(now, settings)
    }

    /// The table for this lease, which may be that of an earlier one (case 23).
    fn take_assignor(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        lead: &Lead<I>,
    ) -> Assignor<I> {
        match self.assignor.take() {
            Some(assignor) if assignor.token == lead.token => assignor,
            Some(assignor) if lead.can_resume(&assignor) => {
                assignor.resume(now, lead.token, settings)
            }
            _ => Assignor::new(now, lead.token, self.count, settings, self.assigned_at),
        }
    }

    pub(super) fn lead(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        me: &I,
        is_able: bool,
        lead: Lead<I>,
    ) -> Vec<(I, Message<I>)> {
        let mut assignor = self.take_assignor(now, settings, &lead);
        let is_round_due = now >= assignor.next_round;
        if !is_round_due && !self.acks.take_due() && !assignor.has_changed {
            self.assignor.activate(assignor);
            return Vec::new();
        }
        let ack = self.ack(now, is_able);
        assignor.accept(now, me, &ack, self.assignor.gaps_mut());
        self.acks.confirm(ack.at);
        assignor.divide(now, settings, lead.is_overloaded.then_some(me));
        let mut assignments = Vec::new();
        for id in lead.followers {
            if is_round_due || assignor.has_changes(&id) {
                let assignment = assignor.assignment(&id);
                assignments.push((id, Message::Order(Box::new(assignment))));
            }
        }
        if is_round_due || assignor.has_changes(me) {
            let assignment = assignor.assignment(me);
            self.apply(now, settings, me, &assignment);
            let ack = self.ack(now, is_able);
            assignor.accept(now, me, &ack, self.assignor.gaps_mut());
        }
        // The leader has passed its own acks to the assignor directly, so none is left to send.
        self.acks.take_due();
        self.assignor.activate(assignor);
        assignments
    }

    /// Whether the leader needs another token, because its assignments have used up their sequence numbers.
    pub(in crate::register_election) fn needs_token(&self) -> bool {
        self.assignor.active().is_some_and(Assignor::is_exhausted)
    }
}
