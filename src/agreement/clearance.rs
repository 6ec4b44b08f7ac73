//! Decides whether a node that has just started lets a rollout go on to the next node.

use std::time::{Duration, Instant};

use super::{Cluster, Standing};
use crate::types::id::Id;
use crate::types::membership::MembershipVersion;

/// When a node first says why it is not ready, and how often it repeats that.
const FIRST_WARNING: Duration = Duration::from_secs(30);
const REMINDER: Duration = Duration::from_secs(600);

/// After how many leadership timeouts a leader has removed the leaving voters that are down.
const REMOVAL_TIMEOUTS: u32 = 4;

const UNCONFIRMED: &str = "it has started with an empty log, or with another release after a crash, and no majority has confirmed its \
    state yet. If it runs a new release, roll that back, and raise `RULES` for any change of `apply`. Otherwise start the members that \
    are down, and look for replicas that differ or cannot be compared in the logs. To trust this node anyway, stop it, and move the file \
    `commit` out of its directory";

const CHANGING: &str = "the voters are changing, and a restart of another node could leave too few for that. The leader logs \
    which nodes it is waiting for";

#[derive(Debug, Default)]
pub(super) struct Clearance {
    is_granted: bool,
    /// This node has started with an edited list.
    has_request: bool,
    voters: Voters,
    warn_at: Option<Instant>,
}

/// This node's observations of the voters since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Voters {
    #[default]
    Unseen,
    /// A leaving voter may be down for good, so until its successor votes, the cluster may need all others. A new node greets
    /// only once a leader has told it of its membership, so the wait for it begins again with each version.
    Changing {
        since: Instant,
        version: MembershipVersion,
    },
    /// No such change has been pending at some time. A later one must not take all nodes out of their load balancer at once.
    Settled,
}

impl Clearance {
    pub(super) fn new<I: Id>(cluster: &Cluster<'_, I>) -> Self {
        Self {
            has_request: cluster.state.hard_state().open_request().is_some(),
            ..Self::default()
        }
    }

    fn observe<I: Id>(
        &self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        (is_running, is_safe): (impl Fn(&I) -> bool, impl FnOnce() -> bool),
    ) -> Voters {
        let (state, version) = (
            cluster.state,
            cluster.state.hard_state().membership().version,
        );
        let since = match self.voters {
            Voters::Settled => return Voters::Settled,
            Voters::Changing {
                since,
                version: seen,
            } if seen == version => since,
            Voters::Unseen | Voters::Changing { .. } => now,
        };
        let is_shrinking = state.voters().iter().any(|id| !state.target().contains(id));
        // Only the node that has requested new voters waits for them. After a power failure, one slow learner would hold up all nodes.
        let is_growing = self.has_request && state.voters() != state.target();
        let is_settled = if is_shrinking || is_growing {
            // New nodes may start only after this rollout, and the leader keeps the leaving voters that are up until then.
            let is_stuck = !state.learners().is_empty()
                && state.leader().is_some()
                && state.hard_state().open_request().is_none()
                && !(is_growing && state.learners().iter().any(is_running));
            let timeouts = if is_shrinking { REMOVAL_TIMEOUTS } else { 1 };
            is_stuck && now >= since + cluster.leadership_timeout * timeouts
        } else {
            self.voters == Voters::Unseen && !self.has_request || is_safe()
        };
        match is_settled {
            true => Voters::Settled,
            false => Voters::Changing { since, version },
        }
    }

    /// `facts` say whether a member runs, and whether the membership is safe.
    #[inline]
    pub(super) fn update<I: Id>(
        &mut self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        standing: Standing,
        facts: (impl Fn(&I) -> bool, impl FnOnce() -> bool),
    ) -> bool {
        let is_unconfirmed = standing.awaits_confirmation();
        if (is_unconfirmed || !self.is_granted) && cluster.has_vote() {
            self.voters = self.observe(now, cluster, facts);
            self.is_granted = self.voters == Voters::Settled && !is_unconfirmed;
            if !self.is_granted && *self.warn_at.get_or_insert(now + FIRST_WARNING) <= now {
                self.warn_at = Some(now + REMINDER);
                let cause = if is_unconfirmed {
                    UNCONFIRMED
                } else {
                    CHANGING
                };
                tracing::warn!(node = ?cluster.me, "this node is not ready, because {cause}");
            }
        }
        debug_assert!(!self.is_granted || self.voters == Voters::Settled);
        self.is_granted
    }
}
