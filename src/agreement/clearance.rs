//! Decides whether a node that has just started lets a rollout go on to the next node.

use std::time::{Duration, Instant};

use super::{Cluster, Standing};
use crate::types::id::Id;

/// When a node first says why it is not ready, and how often it repeats that.
const FIRST_WARNING: Duration = Duration::from_secs(30);
const REMINDER: Duration = Duration::from_secs(600);

/// After how many leadership timeouts a leader has removed the leaving voters that are down.
const REMOVAL_TIMEOUTS: u32 = 4;

const UNCONFIRMED: &str = "it has started with an empty log, or with another release after a crash, and no majority has confirmed its \
    state yet. If it runs a new release, roll that back, and raise `RULES` for any change of `apply`. Otherwise start the members that \
    are down, and look for replicas that differ or cannot be compared in the logs. To trust this node anyway, stop it, and move the file \
    `commit` out of its directory";

const CHANGING: &str = "voters are being removed, and a restart of another node could leave too few for that. The leader logs \
    which nodes it is waiting for";

#[derive(Debug, Default)]
pub(super) struct Clearance {
    is_granted: bool,
    voters: Voters,
    warn_at: Option<Instant>,
}

/// This node's observations of the voters since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Voters {
    #[default]
    Unseen,
    /// A leaving voter may be down for good, so until it is removed, the cluster may need all others.
    Shrinking { since: Instant },
    /// No removal has been pending at some time. A later one must not take all nodes out of their load balancer at once.
    Settled,
}

impl Voters {
    fn observe<I: Id>(
        self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        is_safe: impl FnOnce() -> bool,
    ) -> Self {
        let state = cluster.state;
        let since = match self {
            Self::Settled => return self,
            Self::Unseen => now,
            Self::Shrinking { since } => since,
        };
        let is_settled = if state.voters().iter().all(|id| state.target().contains(id)) {
            self == Self::Unseen || is_safe()
        } else {
            // The leader keeps the leaving voters that are up until all new nodes have joined, and those may start only after this rollout.
            let waits_for_joiners =
                !state.learners().is_empty() && state.hard_state().open_request().is_none();
            waits_for_joiners && now >= since + cluster.leadership_timeout * REMOVAL_TIMEOUTS
        };
        match is_settled {
            true => Self::Settled,
            false => Self::Shrinking { since },
        }
    }
}

impl Clearance {
    #[inline]
    pub(super) fn update<I: Id>(
        &mut self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        standing: Standing,
        is_safe: impl FnOnce() -> bool,
    ) -> bool {
        let is_unconfirmed = standing.awaits_confirmation();
        if (is_unconfirmed || !self.is_granted) && cluster.has_vote() {
            self.voters = self.voters.observe(now, cluster, is_safe);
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
