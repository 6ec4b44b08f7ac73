//! For a layer above that hears other nodes itself, such as `Groups`: it reports that they are
//! alive.

use std::time::Instant;

use super::timestamp::Timestamp;
use super::{Election, Role};
use crate::types::id::Id;
use crate::types::message::LogPosition;

/// Why a lease must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseEnd {
    /// The lease has expired according to a clock reading that is later than that of the last input, so the leader must
    /// not extend it.
    Expired,
    /// A run of a job has failed. The next run needs a new token, because a request from the failed run may still be in
    /// flight.
    Spent,
}

impl<I: Id> Election<I> {
    /// How long the next leader would wait if the present one fell silent, and how long a lease of this node lasts now.
    #[cfg(feature = "metrics")]
    pub(crate) fn promise(&self) -> (std::time::Duration, std::time::Duration) {
        use std::time::Duration;
        let setting = Duration::from_nanos(self.settings.lease());
        let span = Duration::from_nanos(self.settings.span_with(self.wanted()));
        (self.state.lease_duration().unwrap_or(setting), span)
    }

    /// Reports that a higher layer heard from the leader at the given instant.
    ///
    /// Like a heartbeat, this resets the election timer and makes the node withhold its vote. Does nothing if the node
    /// is not following a leader, or has heard from the leader more recently.
    pub fn mark_alive(&mut self, at: Instant) {
        let at = self.timestamp(at);
        self.on_leader_alive(at);
    }

    pub(super) fn on_leader_alive(&mut self, at: Timestamp) {
        let follows = matches!(self.role, Role::Follower) && self.state.leader.is_some();
        let end = at + self.withhold_span();
        if follows && !self.stopped && self.withhold_until < Some(end) {
            self.hear_leader(at);
        }
    }

    /// Reports to this leader that a higher layer received a response from the member `from`.
    ///
    /// The leader's message was sent at `sent`, and the response arrived at `heard`. Both must belong to the current
    /// term and the current membership.
    ///
    /// The response counts as the acknowledgement of a heartbeat that was sent at `sent`. It extends the lease by
    /// [`lease_duration`](crate::Config::lease_duration), even while heartbeats request a longer lease. Does nothing if
    /// this node is not the leader, if `from` is not a member, or if the message was sent before this node was elected.
    pub fn mark_answered(&mut self, from: &I, sent: Instant, heard: Instant) {
        let (sent, heard) = (self.timestamp(sent), self.timestamp(heard));
        if let (Role::Leader(lead), Some(index)) = (&self.role, self.index_of(from))
            && sent >= lead.since
        {
            self.on_ack(index, sent, heard);
            // Only `Groups` makes sure that the member still knows of the extra time.
            if self.pace.is_some() && self.settings.has_groups {
                self.bind(heard, index, sent);
            }
        }
    }

    /// Tells the leader that its lease must end.
    pub(crate) fn end_lease(&mut self, now: Instant, why: LeaseEnd) {
        let now = self.timestamp(now);
        self.check_quorum(now);
        match why {
            LeaseEnd::Expired => {
                self.note_expiry(now);
                self.give_up_lease();
            }
            LeaseEnd::Spent => self.replace_lease(now),
        }
    }

    /// Reports to this leader that a member's log extends at least to `position`. Only needed by a replicated log that
    /// is built on top of the election.
    ///
    /// This lets a member take over as soon as it has caught up. Without this call, the leader only learns the position
    /// from the next heartbeat response. Does nothing if this node is not the leader, if `of` is not a member, or if
    /// the position is not newer than the known one.
    pub fn mark_position(&mut self, of: &I, position: LogPosition) {
        let Some(index) = self.index_of(of) else {
            return;
        };
        let known = self.peers.get(index).map(|peer| *peer.extra());
        if let Some(known) = known.filter(|known| known.position < position) {
            self.update_position(index, position, known.priority);
        }
    }

    /// Whether the settings allow this node to lead.
    #[cfg(any(feature = "sim", feature = "replicated"))]
    pub(crate) fn can_lead(&self) -> bool {
        self.settings.can_lead
    }

    /// Whether this node was elected and has not stepped down.
    pub(crate) fn leads(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }
}
