//! A stopping follower stays until its leader releases it. Nothing here matters for safety.
//!
//! The leader does that at once if a quorum remains. Otherwise its job is about to lose the lease, so it drains first. When all nodes are
//! told to stop, the order of their signals then does not matter.

use super::drain::Then;
use super::peer::{Peer, Reply};
use super::timer::Timer;
use super::timestamp::Timestamp;
use super::{Election, Role};
use crate::types::id::Id;

impl<I: Id> Election<I> {
    /// Asks the leader for a release. Returns `false` if this node can stop at once, or was told to stop a second time.
    pub(super) fn await_release(&mut self, now: Timestamp) -> bool {
        let follows = matches!(self.role, Role::Follower) && self.state.leader.is_some();
        let is_heard = self.withholds_vote(now) && !self.is_leader_disconnected;
        let may_wait = self.settings.drain_timeout > 0 && !self.condition.is_stopping;
        let waits = follows && is_heard && may_wait && self.leader_reads_profile && self.is_voter();
        if waits {
            tracing::info!(node = ?self.settings.me, "this node stops as soon as its leader can do without it");
            self.condition.is_stopping = true;
            (self.timers).set(Timer::Handover, now + self.settings.drain_timeout);
            self.repeat_response();
        }
        waits
    }

    /// Stops a follower that waits for its release. Returns whether this node is one.
    pub(super) fn end_wait(&mut self, now: Timestamp) -> bool {
        if self.condition.is_stopping {
            self.shut_down(now);
        }
        self.condition.is_stopping
    }

    /// No further message can arrive, so no release can. Returns whether that has stopped this node.
    pub(crate) fn end_input(&mut self, now: std::time::Instant) -> bool {
        !self.stopped && self.end_wait(self.timestamp(now))
    }

    /// How many other voters this leader can count on. The witness is asked only when it is needed, so it always counts.
    fn other_votes(&self) -> usize {
        let remains = |it: &&Peer<I>| {
            let runs =
                it.progress.live && !self.is_overdue(it) && !it.extra().condition.is_stopping;
            it.voter && (runs || self.settings.is_witness(&it.id))
        };
        self.peers.iter().filter(remains).count()
    }

    /// A follower has told this leader that it is stopping.
    #[cold]
    pub(super) fn on_stopping(&mut self, now: Timestamp, index: usize) {
        let votes = self.other_votes() + usize::from(self.is_voter());
        let is_needed = votes < self.membership().quorum();
        if is_needed && !self.is_draining() && self.drain_first(now, Then::Transfer) {
            tracing::info!(
                node = ?self.settings.me,
                "the leader's work must finish, because so many voters are stopping that no quorum remains"
            );
        }
        if !is_needed || !self.is_draining() {
            self.reply(index, Reply::Release);
        }
    }

    /// This leader's work has ended, and it has given up its term.
    pub(super) fn release_all(&mut self) {
        for index in 0..self.peers.len() {
            let waits = |it: &Peer<I>| it.extra().condition.is_stopping && it.progress.live;
            if self.peers.get(index).is_some_and(waits) {
                self.reply(index, Reply::Release);
            }
        }
    }
}
