//! A leader waits for a successor that is silent, or whose log is far behind, instead of handing over to it.
//!
//! A handover ends the lease, and stops all writes until the successor has the complete log. If that takes an election timeout, the
//! handover fails, and the clients have waited in vain. So the leader keeps its lease and accepts writes until the successor is ready.

use super::peer::Peer;
use super::timestamp::Timestamp;
use super::{Election, Role};
use crate::types::id::Id;
use crate::types::membership::Step;

/// How far a follower is behind its leader, as the replicated log judges it.
#[cfg_attr(
    not(feature = "raft"),
    expect(dead_code, reason = "only a log reports it")
)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Lag {
    /// The follower lacks only the newest entries, if any. Under load, no follower gets closer.
    Close,
    /// The follower keeps up with the quorum, which may be slow itself.
    Moderate,
    /// The follower does not keep up with the quorum.
    Far,
}

impl<I: Id> Peer<I> {
    /// Whether a handover to this peer would stop the writes to a log for long.
    pub(super) fn is_far_behind(&self) -> bool {
        let lag = self.extra().lag;
        lag.is_some_and(|lag| lag == Lag::Far || !self.progress.live)
    }

    /// Whether this peer must catch up with a log before it gets a vote.
    pub(super) fn is_lagging_learner(&self) -> bool {
        !self.voter && self.extra().lag == Some(Lag::Far)
    }
}

impl<I: Id> Election<I> {
    /// Tells the leader how far a member is behind.
    #[cfg(feature = "raft")]
    pub(crate) fn mark_lag(&mut self, of: &I, lag: Lag) {
        let index = self.index_of(of);
        if let Some(peer) = index.and_then(|index| self.peers.get_mut(index))
            && peer.extra().lag != Some(lag)
        {
            peer.update_extra(|extra| extra.lag = Some(lag));
        }
    }

    /// Whether the receiver of the running transfer is silent or far behind.
    pub(super) fn is_successor_unready(&self) -> bool {
        self.successor().is_some_and(|peer| {
            !peer.progress.live || self.is_overdue(peer) || peer.is_far_behind()
        })
    }

    /// Continues a transfer that has waited for its successor, if that node is now ready.
    #[inline(always)]
    pub(super) fn resume_transfer(&mut self, now: Timestamp) {
        if self.awaits_successor()
            && !self.is_successor_unready()
            && let Some(peer) = self.successor().filter(|peer| peer.may_succeed())
        {
            let to = peer.id.clone();
            self.state.set_transferring_to(None);
            self.start_transfer(now, to);
        }
    }

    /// Whether this leader has given up its lease for a successor.
    pub(crate) fn is_handing_over(&self) -> bool {
        matches!(&self.role, Role::Leader(lead) if lead.is_handing_over)
    }

    /// Whether a transfer waits until its successor is ready.
    pub(super) fn awaits_successor(&self) -> bool {
        self.state.transferring_to().is_some() && !self.is_handing_over() && !self.is_draining()
    }

    /// The receiver of the running transfer.
    pub(super) fn successor(&self) -> Option<&Peer<I>> {
        let index = self.index_of(self.state.transferring_to()?)?;
        self.peers.get(index)
    }

    /// Ends a transfer whose successor has not become ready.
    pub(super) fn cancel_transfer(&mut self) {
        if let Some(to) = self.state.transferring_to() {
            self.warn_of_command(format!(
                "leadership transfer cancelled because {to:?} is unreachable or too far behind: this node remains the leader; \
                 try again when {to:?} has caught up"
            ));
        }
        self.state.set_transferring_to(None);
        self.outbox.state_changed = true;
    }

    /// Turns a step of a membership change into a wait for the nodes that must catch up first, if the log holds it back.
    pub(super) fn wait_for_logs(&self, step: Step<I>) -> Step<I> {
        let target = &self.membership().target;
        let staying = || self.peers.iter().filter(|peer| target.contains(&peer.id));
        let voters = || staying().filter(|peer| peer.voter);
        let is_held_back = match step {
            Step::Done | Step::Wait(_) => false,
            Step::Install { .. } => !self.change_allowed,
            Step::HandOver => !self.change_allowed || voters().all(Peer::is_far_behind),
        };
        if !is_held_back {
            return step;
        }
        // The removal of a voter waits for neither a learner nor a lost disk.
        let before = self.membership().voters.len();
        let is_removal = matches!(&step, Step::Install { voters, .. } if voters.len() < before);
        let learners =
            staying().filter(|peer| !is_removal && !peer.voter && !peer.keeps_up(self.position));
        let mut nodes: Vec<I> = learners.map(|peer| peer.id.clone()).collect();
        if nodes.is_empty() {
            let behind =
                voters().filter(|peer| peer.is_far_behind() && peer.extra().lost_disk.is_none());
            nodes.extend(behind.map(|peer| peer.id.clone()));
        }
        Step::Wait(nodes)
    }
}
