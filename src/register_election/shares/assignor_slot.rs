//! [`AssignorSlot`]: keeps a leader's [`Assignor`] during a lease, and between two leases.

use std::time::Duration;

use super::AssignmentAck;
use super::assignor::Assignor;
use super::share::Gaps;
use crate::election::timestamp::Timestamp;
use crate::types::id::Id;

/// The leader's table of owners. It is either active or paused, and only an active table receives acks and answers queries.
#[derive(Clone, Debug)]
pub(super) struct AssignorSlot<I> {
    active: Option<Assignor<I>>,
    /// The table of a leader that has lost its lease, and may get another one under the same record (case 23).
    paused: Option<Assignor<I>>,
    /// How long shares had no owner, until the metrics take it. It outlives the table that has measured it.
    gaps: Gaps,
}

impl<I: Id> AssignorSlot<I> {
    pub(super) fn new() -> Self {
        Self {
            active: None,
            paused: None,
            gaps: Gaps::default(),
        }
    }

    /// The table, if this replica had the leader's lease at the last step.
    pub(super) fn active(&self) -> Option<&Assignor<I>> {
        self.active.as_ref()
    }

    /// Removes the table, whether it is active or paused.
    pub(super) fn take(&mut self) -> Option<Assignor<I>> {
        self.active.take().or(self.paused.take())
    }

    /// Stores the table of the current lease. Call [`take`](Self::take) first.
    pub(super) fn activate(&mut self, assignor: Assignor<I>) {
        self.active = Some(assignor);
    }

    /// This replica has no lease, and no other leader has sent it an assignment.
    pub(super) fn pause(&mut self) {
        self.paused = self.take();
    }

    /// Another leader has sent an assignment, so the table is outdated.
    pub(super) fn discard(&mut self) {
        (self.active, self.paused) = (None, None);
    }

    pub(super) fn on_ack(&mut self, now: Timestamp, from: &I, ack: &AssignmentAck) {
        if let Some(assignor) = &mut self.active {
            assignor.accept(now, from, ack, &mut self.gaps);
        }
    }

    pub(super) fn on_exited(&mut self, now: Timestamp, id: &I) {
        if let Some(assignor) = &mut self.active {
            assignor.on_exited(now, id);
        }
    }

    /// Where a table that was [taken](Self::take) out records its gaps.
    pub(super) fn gaps_mut(&mut self) -> &mut Gaps {
        &mut self.gaps
    }

    pub(super) fn take_gaps(&mut self) -> Vec<(Duration, bool)> {
        self.gaps.take()
    }
}
