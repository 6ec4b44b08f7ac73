//! Decides whether a node that has just started lets a rollout go on to the next node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::raft::history::Standing;
use crate::raft::replication::Replication;
use crate::types::id::Id;

/// When a node first says why it is not ready, and how often it repeats that.
const FIRST_WARNING: Duration = Duration::from_secs(30);
const REMINDER: Duration = Duration::from_secs(600);

/// After how many leadership timeouts a leader has removed the leaving voters that are down.
const REMOVAL_TIMEOUTS: u32 = 4;

const UNCONFIRMED: &str = "it has started with an empty log, and no majority has the same state yet. If it runs a new release, roll \
    that back, and raise `RULES` for any change of `apply`. Otherwise start the members that are down, and look for replicas that \
    differ or cannot be compared in the logs. To trust this node anyway, stop it, and move the file `commit` out of its directory";

const CHANGING: &str = "voters are being removed, and a restart of another node could leave too few for that. The leader logs \
    which nodes it is waiting for";

#[derive(Debug, Default)]
pub(super) struct Clearance {
    pub(super) is_granted: Arc<AtomicBool>,
    /// No removal has been pending at some time since the start. A later one must not take all nodes out of their load balancer at once.
    has_settled: bool,
    /// Since when this node has seen a pending removal.
    removing_since: Option<Instant>,
    warn_at: Option<Instant>,
}

impl Clearance {
    /// Call it only once the node has caught up, so that it knows the present voters.
    #[inline]
    pub(super) fn update<I: Id>(&mut self, now: Instant, log: &Replication<I>, standing: Standing) {
        let is_unconfirmed = standing == Standing::Unconfirmed;
        if is_unconfirmed || !self.is_granted.load(Ordering::Relaxed) {
            self.decide(now, log, is_unconfirmed);
        }
    }

    #[cold]
    fn decide<I: Id>(&mut self, now: Instant, log: &Replication<I>, is_unconfirmed: bool) {
        let (node, hard_state) = (log.election().node_id(), log.state().hard_state());
        if !hard_state.membership().has_vote(node, hard_state.disk()) {
            return;
        }
        self.has_settled = self.has_settled || !self.is_removing(now, log);
        let is_granted = self.has_settled && !is_unconfirmed;
        self.is_granted.store(is_granted, Ordering::Relaxed);
        if !is_granted && *self.warn_at.get_or_insert(now + FIRST_WARNING) <= now {
            self.warn_at = Some(now + REMINDER);
            let cause = if is_unconfirmed {
                UNCONFIRMED
            } else {
                CHANGING
            };
            tracing::warn!(?node, "this node is not ready, because {cause}");
        }
    }

    /// A leaving voter may be down for good, so until it is removed, the cluster may need all others.
    fn is_removing<I: Id>(&mut self, now: Instant, log: &Replication<I>) -> bool {
        let state = log.state();
        if state.voters().iter().all(|id| state.target().contains(id)) {
            return self.removing_since.is_some() && !log.is_membership_safe();
        }
        // The leader keeps the leaving voters that are up until all new nodes have joined, and those may start only after this rollout.
        let since = *self.removing_since.get_or_insert(now);
        let waits_for_joiners =
            !state.learners().is_empty() && state.hard_state().open_request().is_none();
        !waits_for_joiners || now < since + log.leadership_timeout() * REMOVAL_TIMEOUTS
    }
}
