//! [`Activity`]: what a caller needs to know about its node to explain a timeout, or to answer a readiness probe.

use std::time::{Duration, Instant};

use super::reads::PROBE_INTERVAL;
use super::remote_leader;
use crate::raft::replication::Replication;
use crate::runtime::request_queue::NOT_POLLED;
use crate::types::id::Id;
use crate::types::state::NodeType;

/// A node or a state machine that is late by this much, or by half of the request's timeout, is the cause of that timeout.
const MAX_LATENESS: Duration = Duration::from_secs(1);

/// How long a node stays ready without a leader or without progress. An ordinary failover takes less than half as long.
const MAX_OUTAGE: Duration = Duration::from_secs(4);

pub(crate) const UNCONFIRMED: &str = "this node has started with an empty log, or with another release after a crash, and no majority has confirmed its state yet";

/// The oldest read that a node has not completed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lag {
    /// When the newest completed read began.
    pub(super) fresh_at: Instant,
    pub(super) since: Instant,
    /// The entry that the read waits for, once the leader has named it.
    pub(super) index: Option<u64>,
}

/// The facts that distinguish a node's log from that of another cluster. A field is 0 if there is no such cluster or entry.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Roots {
    pub(crate) cluster_id: u32,
    /// The term of the first entry that the log still knows.
    pub(crate) first_term: u64,
    /// The term of the entry before that one.
    pub(crate) purged_term: u64,
}

/// The state of a node at its last poll.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    polled_at: Option<Instant>,
    /// Whether a new request wakes the node. It does not while the node has no room for it.
    is_listening: bool,
    /// When the node's timer wakes it next.
    due_at: Option<Instant>,
    /// The applied index, and since when committed entries have been waiting behind it.
    stuck: Option<(u64, Instant)>,
    pub(super) lag: Option<Lag>,
    /// The commit index of this node's own log.
    commit: u64,
    /// When the store was asked for a flush that has not succeeded yet.
    pub(super) unflushed_since: Option<Instant>,
    has_remote_leader: bool,
    is_leader: bool,
    /// The node knows that it is not a member of its cluster.
    pub(crate) is_removed: bool,
    /// The node was a member at some time since its start.
    was_member: bool,
    /// The node is removed and not about to join, or has found another cluster, so its requests cannot succeed.
    pub(crate) has_left: bool,
    /// A majority has another state, so this one must answer no request.
    pub(crate) is_outvoted: bool,
    /// No member has confirmed this node's state since its start, or vouched for its executable. Requests wait for that.
    pub(crate) is_unconfirmed: bool,
    /// The node votes from its present disk, and that fact would survive the loss of any other node.
    pub(crate) is_voter: bool,
    /// The node is listed as a voter, but with another disk, so the leader ignores its requests.
    has_new_disk: bool,
    pub(crate) roots: Roots,
    /// The last index of the log, and the last one that the state machine has reported as applied.
    last: u64,
    pub(super) applied: u64,
}

impl Activity {
    pub(super) fn record<I: Id>(
        &mut self,
        now: Instant,
        log: &Replication<I>,
        applied: u64,
        is_listening: bool,
        has_caught_up: bool,
    ) {
        (self.polled_at, self.due_at) = (Some(now), log.poll_timeout());
        (self.is_listening, self.commit) = (is_listening, log.commit());
        let unchanged = self.stuck.filter(|(index, _)| *index == applied);
        self.stuck = (applied < self.commit).then(|| unchanged.unwrap_or((applied, now)));
        let (state, me) = (log.state(), log.election().node_id());
        // A candidate names the leader that a voter has reported, although it cannot reach that leader itself.
        self.has_remote_leader =
            remote_leader(log).is_some() && state.node_type() != NodeType::Candidate;
        self.is_leader = state.node_type() == NodeType::Leader;
        let membership = state.hard_state().membership();
        let has_vote =
            log.election().is_settled() && membership.has_vote(me, state.hard_state().disk());
        self.is_removed = !membership.contains(me);
        self.has_new_disk = !has_vote && membership.is_founded() && membership.is_voter(me);
        self.was_member |= has_vote || state.learners().contains(me);
        // A voter with a new disk, or an old member of a recovered cluster, can pass through a removal on its way in.
        self.has_left =
            self.is_removed && (has_caught_up || self.was_member && !state.target().contains(me));
        // Each failover makes the membership unsafe for a moment, but a vote that was once safe stays so.
        self.is_voter = has_vote && (self.is_voter || log.is_membership_safe());
        self.last = log.last().index;
        // A log purges its very first entry as soon as rules are active, but keeps that entry's term.
        let purged = Some(log.purged()).filter(|it| it.index > 1);
        let purged = purged.unwrap_or_default();
        self.roots = Roots {
            cluster_id: membership.cluster_id,
            first_term: log.term_at(purged.index + 1).unwrap_or(0),
            purged_term: purged.term,
        };
    }

    /// How many entries of the log are missing from a state whose last command is at `index`.
    pub(crate) fn entries_after(&self, index: u64) -> u64 {
        self.last.saturating_sub(self.applied.max(index))
    }

    /// Whether the node has been unpolled, stuck at one command, or behind its cluster for longer than a failover takes. A node without a
    /// leader completes no read, so it counts as behind.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        // If all nodes lag under a load that is too high, one of them must still get the requests.
        let lag = self.lag.filter(|_| !self.is_leader);
        let behind_since = lag.map(|it| it.since.min(it.fresh_at + PROBE_INTERVAL));
        let stuck_since = self.stuck.map(|(_, since)| since);
        let mut outages = [self.due_at, stuck_since, behind_since]
            .into_iter()
            .flatten();
        outages.any(|since| now > since + MAX_OUTAGE)
    }

    /// Explains why a request that began at `began` has no result, if the cause lies in this node.
    pub(crate) fn obstacle(&self, began: Instant, now: Instant) -> Option<&'static str> {
        let is_overdue = |since: Instant| now > since + MAX_LATENESS.min((now - began) / 2);
        let has_ignored_request = self
            .polled_at
            .is_none_or(|at| at < began && self.is_listening);
        let awaited = self
            .lag
            .filter(|it| is_overdue(it.since))
            .map(|it| it.index);
        let cause = if has_ignored_request || self.due_at.is_some_and(is_overdue) {
            NOT_POLLED
        } else if self.is_removed {
            "this node is not a member of the cluster: it was removed, or has not joined yet"
        } else if self.stuck.is_some_and(|(_, since)| is_overdue(since)) {
            "this node's state machine is not applying commands: look for a slow command or read, and poll the future from \
             `Raft::replicate` if you use that"
        } else if awaited.flatten().is_some_and(|index| index <= self.commit) {
            "this node's state machine applies commands more slowly than the cluster commits them"
        } else if self.unflushed_since.is_some_and(is_overdue) {
            "this node cannot write its log: its disk is full or stalled, its files were deleted, or the process has too many open files"
        } else if self.has_new_disk && self.has_remote_leader {
            "this node has a new disk, and can only rejoin once a majority of the voters is up to date without it: check the other voters"
        } else if awaited.is_some() && self.has_remote_leader {
            "this node has fallen behind its leader: its link to the leader is slow or broken, or its disk is too slow"
        } else if self.is_unconfirmed && (self.has_remote_leader || self.is_leader) {
            UNCONFIRMED
        } else {
            return None;
        };
        Some(cause)
    }
}
