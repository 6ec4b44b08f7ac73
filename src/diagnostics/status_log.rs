//! Tells the operator who leads, why the voters change, and periodically what a change or a node without a leader waits for.

use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

use crate::diagnostics::no_leader::NoLeader;
use crate::diagnostics::notices::Notices;
use crate::diagnostics::outage_log::{DEFAULT_GRACE, OutageLog};
use crate::runtime::clock::{Alarm, now};
use crate::types::id::{Id, NodeId};
use crate::types::membership::{MembershipVersion, SharedMembership};
use crate::types::state::{NodeState, NodeType};

const LOG_TARGET: &str = "streamraft::status_log";

/// How long a step of a change of the voters may take before the leader says what it waits for.
const CHANGE_GRACE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct StatusLog<I = NodeId> {
    /// The leader and its term, as logged last.
    leader: Option<(I, u64)>,
    /// The membership whose voters were logged last.
    membership: Option<SharedMembership<I>>,
    /// The last step of the unfinished change of the voters, and when the wait for the next one is explained.
    change_due: Option<(MembershipVersion, Instant)>,
    notices: Notices,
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
            change_due: None,
            notices: Notices::default(),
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

    /// Logs changes of the voters, calls [`update`](Self::update), and wakes the task of `cx` for the next line.
    ///
    /// Operators stop nodes and replace disks as soon as they read about the voters. So those lines wait until the membership
    /// `is_safe`: on this node's disk, and on another one.
    pub(crate) fn poll(
        &mut self,
        state: &NodeState<I>,
        me: &I,
        is_safe: bool,
        cx: &mut Context<'_>,
        explain: impl Fn() -> Option<NoLeader>,
    ) {
        if is_safe || self.membership.is_none() {
            self.log_voters(state.hard_state().membership());
        }
        self.watch_change(state);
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
        // A new node has only its peer list, which says nothing about who was a voter.
        let Some(before) = before.filter(|before| before.cluster_id != 0) else {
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
        // A voter with a new disk can lose its vote and regain it between two calls.
        let is_new = |id: &&I| match membership.disk_of(id) {
            0 => !before.is_voter(id),
            disk => !before.has_vote(id, disk),
        };
        for id in membership.voters.iter().filter(is_new) {
            tracing::info!(target: LOG_TARGET, "{id:?} is now a voter: it is in the list and has caught up");
        }
    }

    /// Warns on the leader about a change that takes long. It needs no timer, because each heartbeat polls the leader.
    fn watch_change(&mut self, state: &NodeState<I>) {
        if !self.notices.is_empty() {
            self.notices.expire(now());
        }
        let membership = state.hard_state().membership();
        if membership.is_at_target() && state.waiting_for().is_empty() {
            self.change_due = None;
            return;
        }
        // Each step and each new leader makes a new version, which even healthy voters need a moment to store.
        let (now, version) = (now(), membership.version);
        self.change_due.take_if(|(step, _)| *step != version);
        let (_, due) = self.change_due.get_or_insert((version, now + CHANGE_GRACE));
        if now >= *due && state.node_type() == NodeType::Leader {
            *due = now + CHANGE_GRACE;
            let topic = "the change of the voters is waiting";
            self.notices.warn_of(topic, &explain_change(state), now);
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

fn explain_change<I: Id>(state: &NodeState<I>) -> String {
    let waiting_for = state.waiting_for().iter();
    let (slow, silent): (Vec<_>, Vec<_>) =
        waiting_for.partition(|id| state.followers().contains(id));
    if let Some(to) = state.transferring_to() {
        format!("this replica is handing over to {to:?}")
    } else if !silent.is_empty() {
        format!(
            "no answer from {silent:?}: start them with the new peer list and check their addresses, or remove them from the list"
        )
    } else if !slow.is_empty() {
        format!("{slow:?} must catch up: if this lasts, check their disks and their network")
    } else {
        "a majority of the voters must store the last step: check their disks".to_owned()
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
        log.poll(&without, &1, true, &mut cx, || None);
        assert_eq!(log.outage.end(), None);
        log.poll(&without, &1, true, &mut cx, || None);
        tokio::time::advance(DEFAULT_GRACE).await;
        log.poll(&without, &1, true, &mut cx, || None);
        assert_eq!(log.leader, Some((2, 7)));
        assert!(log.outage.end().is_some());
    }
}
