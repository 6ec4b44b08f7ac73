//! Before a planned handover, a leader lets its owner finish its work. The lease continues meanwhile.

use std::time::{Duration, Instant};

use super::peer::Peer;
use super::timer::Timer;
use super::timestamp::Timestamp;
use super::{Election, Role};
use crate::types::id::Id;

/// The step that a draining leader takes once its owner is done. A step further down replaces one further up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Then {
    /// Hands over to the node that the state names. If it names none, this leader is elected again.
    Transfer,
    Resign,
    /// Stops if the owner finishes. If the drain is cut short, the leader only resigns, and its owner stops the node later.
    Leave,
    Stop,
}

/// The part of a heartbeat interval by which a stopping leader's drain ends before its lease.
const LEASE_MARGIN: u64 = 4;

impl<I: Id> Election<I> {
    /// Starts draining, so that the owner can finish its work before the leader takes the step `then`. Returns `false`
    /// if there is nothing to wait for, or if the same step was requested a second time.
    pub(super) fn drain_first(&mut self, now: Timestamp, then: Then) -> bool {
        // A leader that is the only voter keeps its lease, even if it has missed its own heartbeats.
        let holds = |end| self.timestamp(end) > now;
        let has_lease = self.state.leads_alone() || self.state.lease.is_some_and(holds);
        let Role::Leader(lead) = &mut self.role else {
            return false;
        };
        if self.settings.drain_timeout == 0 || !has_lease || lead.drain == Some(then) {
            return false;
        }
        if lead.drain.is_none() {
            // No handover is running, since a leader that hands over has no lease.
            lead.drain_until = now + self.settings.drain_timeout;
            self.state.set_draining(true);
            self.outbox.state_changed = true;
        }
        lead.drain = lead.drain.max(Some(then));
        let due = lead.drain_until;
        let due = self.last_handover_at().map_or(due, |at| at.min(due));
        self.timers.set(Timer::Handover, due.max(now));
        true
    }

    /// Starts the drain of a stop, for an owner that takes requests meanwhile. Returns `false` if this node cannot drain.
    ///
    /// If the drain times out or loses its lease, the node hands over as it does after a `Stop`, but keeps running as a follower.
    /// Otherwise the owner could never learn the outcome of the requests that it has just accepted.
    #[doc(hidden)]
    pub fn drain_before_stop(&mut self, now: Instant) -> bool {
        self.drain_first(self.timestamp(now), Then::Leave)
    }

    /// Whether the drain of [`drain_before_stop`](Self::drain_before_stop) is running.
    pub(crate) fn drains_before_stop(&self) -> bool {
        matches!(&self.role, Role::Leader(lead) if lead.drain == Some(Then::Leave))
    }

    /// When a stopping leader gives up its drain and hands over, unless its lease is renewed by then.
    ///
    /// A leader whose input has ended gets no more renewals. If it drained until it lost the quorum, it would exit without naming a
    /// successor, and the others would have to wait for their timeouts.
    fn last_handover_at(&self) -> Option<Timestamp> {
        let Role::Leader(lead) = &self.role else {
            return None;
        };
        if lead.drain < Some(Then::Leave) || self.is_alone() {
            return None;
        }
        let renewed_at = lead.last_quorum_contact();
        let lease = self.lease_end(renewed_at).since(renewed_at);
        Some(renewed_at + lease.saturating_sub(self.settings.heartbeat_interval / LEASE_MARGIN))
    }

    /// Ends the drain if its time is over, or its lease nearly is. Otherwise the lease was renewed since the timer was set.
    pub(super) fn on_drain_due(&mut self, now: Timestamp) {
        let Role::Leader(lead) = &self.role else {
            return;
        };
        let (node, until) = (&self.settings.me, lead.drain_until);
        let due = self.last_handover_at().map_or(until, |at| at.min(until));
        if now < due {
            return self.timers.set(Timer::Handover, due);
        } else if until <= now {
            tracing::warn!(
                ?node,
                "the leader's work has not finished within drain_timeout"
            );
        } else {
            tracing::warn!(
                ?node,
                "the job is cancelled before it has drained, because no quorum renews the lease, so this node hands over now: if the \
                 node's input was closed, stop it with `stop_on` instead"
            );
        }
        self.on_drained(now);
    }

    /// Gets this leader re-elected, so that it has a new fencing token. The owner can finish its work first.
    pub(super) fn replace_lease(&mut self, now: Timestamp) {
        if self.state.lease.is_some()
            && !self.is_draining()
            && !self.drain_first(now, Then::Transfer)
        {
            self.take_next_term(now);
        }
    }

    /// Gives up the lease and starts an election, so that the owner's work restarts with a new token.
    fn take_next_term(&mut self, now: Timestamp) {
        self.give_up_lease();
        self.become_candidate(now, true);
    }

    /// How long this node waits for its owner before it hands over.
    pub(crate) fn drain_timeout(&self) -> Duration {
        Duration::from_nanos(self.settings.drain_timeout)
    }

    /// Whether this leader waits for its owner to finish.
    pub(crate) fn is_draining(&self) -> bool {
        matches!(&self.role, Role::Leader(lead) if lead.drain.is_some())
    }

    /// Handles the loss of leadership during a drain. The owner's unfinished work is cancelled, and a node that was
    /// told to stop does so now.
    pub(super) fn abandon_drain(&mut self) {
        if let Role::Leader(lead) = &self.role
            && let Some(then) = lead.drain
        {
            tracing::warn!(
                node = ?self.settings.me,
                "leadership ended before the leader's work had finished"
            );
            self.stopped |= then == Then::Stop;
        }
    }

    /// The owner has finished its work. No effect on a node that does not wait for that.
    #[cold]
    pub(crate) fn end_drain(&mut self, now: Instant) {
        let now = self.timestamp(now);
        if self.drains_before_stop() {
            self.drain_first(now, Then::Stop);
        }
        self.check_quorum(now);
        self.on_drained(now);
    }

    /// Resigns without waiting for the owner to finish, because this node cannot lead any more.
    #[cfg(feature = "raft")]
    pub(crate) fn resign_at_once(&mut self, now: Instant) {
        let now = self.timestamp(now);
        self.check_quorum(now);
        self.resign(now);
    }

    pub(super) fn on_drained(&mut self, now: Timestamp) {
        let Role::Leader(lead) = &mut self.role else {
            return;
        };
        let Some(then) = lead.drain.take() else {
            return;
        };
        self.timers.stop(Timer::Handover);
        self.state.set_draining(false);
        self.outbox.state_changed = true;
        match then {
            Then::Transfer => {
                self.review_transfer(now);
                let successor = self.state.transferring_to().cloned();
                self.state.set_transferring_to(None);
                let index = successor.as_ref().and_then(|id| self.index_of(id));
                let peer = index.and_then(|index| self.peers.get(index));
                match successor {
                    Some(to) if peer.is_some_and(Peer::is_live_voter) => self.hand_over(now, to),
                    Some(to) => {
                        self.warn_of_failed_transfer(&to, "that node is no longer a voter");
                        self.take_next_term(now);
                    }
                    None => self.take_next_term(now),
                }
            }
            Then::Resign => self.resign(now),
            Then::Leave => self.step_aside(now, true),
            Then::Stop => self.shut_down(now),
        }
        self.release_all();
    }
}
