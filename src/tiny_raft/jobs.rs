//! Gives views to the jobs of a node, acts on their reports, and lets them drain before a handover.

use std::time::Instant;

use super::TinyRaft;
use crate::leadership::Leadership;
use crate::runtime::clock::now;
use crate::types::id::Id;
use crate::types::message::{Command, Inbound};

impl<I: Id> TinyRaft<I> {
    /// Returns a view of this node's leadership for the rest of the program. The view stays valid if the node is moved,
    /// and does not keep the node alive.
    pub fn leadership(&self) -> Leadership<I> {
        self.port.view_with_voters(&self.election)
    }

    /// How long this node waits for its owner's work before it hands over.
    #[cfg(all(feature = "tcp", feature = "file", feature = "register-election"))]
    pub(crate) fn drain_timeout(&self) -> std::time::Duration {
        self.election.drain_timeout()
    }

    /// Acts on what the node's jobs have reported since the last poll.
    #[inline]
    pub(super) fn check_jobs(&mut self) {
        if !self.port.has_view() {
            return;
        }
        let wants = self.port.poll(self.election.state(), self.sink.is_open());
        if let Some(why) = wants.end_lease {
            self.election.end_lease(now(), why);
        }
        self.election.set_condition(false, wants.dead_jobs);
        if let Some(command) = self.fitness.update(wants.is_fit) {
            self.report_fitness(command);
        }
    }

    #[cold]
    #[inline(never)]
    fn report_fitness(&mut self, command: Command<I>) {
        // Only a stopped node returns an error, and it does not lead.
        let _ = self.apply(Inbound::FromSelf(command));
    }

    /// A leader that waits for its owner's work stops waiting if there is none.
    pub(super) fn end_drain_if_idle(&mut self, now: Instant) {
        if self.election.is_draining() {
            self.advance_drain(now);
        }
    }

    #[cold]
    fn advance_drain(&mut self, now: Instant) {
        if self.port.wants(self.state()).end_drain {
            self.election.end_drain(now);
        }
    }

    pub(super) fn is_working(&self) -> bool {
        self.port.working_until(self.state()).is_some()
    }

    pub(super) fn watch_drain(&mut self) {
        if self.sink.is_closed() {
            let state = self.election.state();
            self.sink.watch_drain(self.port.working_until(state));
        }
    }
}
