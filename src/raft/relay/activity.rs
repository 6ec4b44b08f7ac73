//! [`Activity`]: what a caller needs to know about its node to explain a timeout, or to answer a readiness probe.

use std::time::{Duration, Instant};

use crate::types::id::Id;
use crate::types::state::{NodeState, NodeType};

/// A node or a state machine that is late by this much, or by half of the request's timeout, is the cause of that timeout.
const MAX_LATENESS: Duration = Duration::from_secs(1);

/// How long a node stays ready without a leader or without progress. An ordinary failover takes less than half as long.
const MAX_OUTAGE: Duration = Duration::from_secs(4);

/// The state of a node at its last poll.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Activity {
    polled_at: Option<Instant>,
    /// Whether a new request wakes the node. It does not while the node has no room for it.
    is_listening: bool,
    /// When the node's timer wakes it next.
    due_at: Option<Instant>,
    /// The applied index, and since when committed entries have been waiting behind it.
    backlog: Option<(u64, Instant)>,
    leaderless_since: Option<Instant>,
    /// The node knows that it is not a member of its cluster.
    pub(crate) is_removed: bool,
}

impl Activity {
    pub(super) fn record(
        &mut self,
        now: Instant,
        is_listening: bool,
        due_at: Option<Instant>,
        applied: u64,
        commit: u64,
    ) {
        let unchanged = self.backlog.filter(|(index, _)| *index == applied);
        *self = Self {
            polled_at: Some(now),
            is_listening,
            due_at,
            backlog: (applied < commit).then(|| unchanged.unwrap_or((applied, now))),
            ..*self
        };
    }

    pub(super) fn record_role<I: Id>(&mut self, now: Instant, state: &NodeState<I>, me: &I) {
        // A candidate names the leader that a voter has reported, although it cannot reach that leader itself.
        let has_leader = state.leader().is_some() && state.node_type() != NodeType::Candidate;
        self.leaderless_since = (!has_leader).then(|| self.leaderless_since.unwrap_or(now));
        self.is_removed = !state.hard_state().membership().contains(me);
    }

    /// Whether the node has been without a leader, unpolled, or stuck at one command for longer than a failover takes.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        let stuck_since = self.backlog.map(|(_, since)| since);
        let mut outages = [self.leaderless_since, self.due_at, stuck_since]
            .into_iter()
            .flatten();
        outages.any(|since| now.saturating_duration_since(since) > MAX_OUTAGE)
    }

    /// Whether the node has ignored a request that woke it at `began`, or its own timer.
    pub(crate) fn is_unpolled(&self, began: Instant, now: Instant) -> bool {
        self.polled_at
            .is_none_or(|at| at < began && self.is_listening)
            || self.due_at.is_some_and(|at| is_overdue(at, began, now))
    }

    /// Whether the state machine has stopped applying committed entries.
    pub(crate) fn is_unapplied(&self, began: Instant, now: Instant) -> bool {
        (self.backlog).is_some_and(|(_, since)| is_overdue(since, began, now))
    }
}

fn is_overdue(since: Instant, began: Instant, now: Instant) -> bool {
    now.saturating_duration_since(since) > MAX_LATENESS.min((now - began) / 2)
}
