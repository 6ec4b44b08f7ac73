//! Tells the operator who leads, why the voters change, and periodically what a node without a leader waits for.

use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

use crate::diagnostics::no_leader::NoLeader;
use crate::diagnostics::outage_log::{DEFAULT_GRACE, OutageLog};
use crate::runtime::clock::{Alarm, now};
use crate::types::id::{Id, NodeId};
use crate::types::membership::SharedMembership;
use crate::types::state::{NodeState, NodeType};

const LOG_TARGET: &str = "streamraft::status_log";

#[derive(Debug)]
pub(crate) struct StatusLog<I = NodeId> {
    /// The leader and its term, as logged last.
    leader: Option<(I, u64)>,
    /// The membership whose voters were logged last.
    membership: Option<SharedMembership<I>>,
    outage: OutageLog,
    alarm: Alarm,
}

impl<I: Id> Default for StatusLog<I> {
    fn default() -> Self {
        Self::with_grace(DEFAULT_GRACE)
    }
}

impl<I: Id> StatusLog<I> {
    pub(crate) fn with_grace(grace: Duration) -> Self {
        Self {
            leader: None,
            membership: None,
            outage: OutageLog::with_grace(grace),
            alarm: Alarm::default(),
        }
    }

    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(crate) fn grace(&self) -> Duration {
        self.outage.grace()
    }

    /// There is a sign of a leader that this node does not hear. It counts until then.
    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(crate) fn postpone_warning(&mut self, until: Instant) {
        self.outage.postpone(until);
    }

    /// Calls [`update`](Self::update), and wakes the task of `cx` for the next line.
    pub(crate) fn poll(
        &mut self,
        state: &NodeState<I>,
        me: &I,
        cx: &mut Context<'_>,
        explain: impl Fn() -> Option<NoLeader>,
    ) {
        while let Some(due) = self.update(state, me, &explain)
            && self.alarm.poll(due, cx).is_ready()
        {}
    }

    /// Logs what has changed, and returns when the next warning is due. `explain` says what the node waits for, if that is known.
    pub(crate) fn update(
        &mut self,
        state: &NodeState<I>,
        me: &I,
        explain: impl Fn() -> Option<NoLeader>,
    ) -> Option<Instant> {
        self.log_voters(state.hard_state().membership());
        if let Some(leader) = state.leader() {
            if self.outage.end().is_some() {
                // After a warning, the operator needs to see the recovery, even if the same leader returns.
                self.leader = None;
            }
            self.log_leader(leader, state.term(), me);
            return None;
        }
        if self.leader.take_if(|(logged, _)| logged == me).is_some() {
            tracing::info!(target: LOG_TARGET, "this replica no longer leads");
        }
        let (now, is_candidate) = (now(), state.node_type() == NodeType::Candidate);
        Some(self.outage.update(now, now, is_candidate, explain))
    }

    /// Logs who has gained or lost a vote, and why.
    fn log_voters(&mut self, membership: &SharedMembership<I>) {
        let logged = self.membership.as_ref();
        if logged.is_some_and(|logged| Arc::ptr_eq(logged, membership)) {
            return;
        }
        let before = self.membership.replace(Arc::clone(membership));
        let Some(before) = before.filter(|before| !before.voters.is_empty()) else {
            return;
        };
        for id in before.voters.iter().filter(|id| !membership.is_voter(id)) {
            if membership.target.contains(id) {
                tracing::info!(
                    target: LOG_TARGET,
                    "{id:?} is not a voter until it has caught up, because its disk is new to the cluster"
                );
            } else {
                tracing::info!(
                    target: LOG_TARGET,
                    "{id:?} is no longer a voter: it was removed from the list, or left out by a recovery"
                );
            }
        }
        for id in membership.voters.iter().filter(|id| !before.is_voter(id)) {
            tracing::info!(target: LOG_TARGET, "{id:?} is now a voter: it is in the list and has caught up");
        }
    }

    fn log_leader(&mut self, leader: &I, term: u64, me: &I) {
        let is_same = |(logged, of): &(I, u64)| logged == leader && *of == term;
        if self.leader.as_ref().is_some_and(is_same) {
            return;
        }
        let before = self.leader.replace((leader.clone(), term));
        if leader == me {
            tracing::info!(target: LOG_TARGET, token = term, "this replica leads");
        } else if before.is_some_and(|(before, _)| before == *me) {
            tracing::info!(target: LOG_TARGET, token = term, "{leader:?} leads, in place of this replica");
        } else {
            tracing::info!(target: LOG_TARGET, token = term, "{leader:?} leads");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::types::membership::Membership;
    use crate::types::state::HardState;

    #[tokio::test(start_paused = true)]
    async fn only_an_outage_with_a_warning_needs_a_line_about_its_end() {
        let (mut log, mut cx) = (StatusLog::default(), Context::from_waker(Waker::noop()));
        let without = NodeState::new(HardState::new(7, None, Membership::initial([1, 2])));
        log.log_leader(&2, 7, &1);
        log.poll(&without, &1, &mut cx, || None);
        assert_eq!(log.outage.end(), None);
        log.poll(&without, &1, &mut cx, || None);
        tokio::time::advance(DEFAULT_GRACE).await;
        log.poll(&without, &1, &mut cx, || None);
        assert_eq!(log.leader, Some((2, 7)));
        assert!(log.outage.end().is_some());
    }
}
