//! A voter that may not lead can still have the newest log. It then refuses every candidate, so it must pass that log on itself.
//!
//! After a long time without a leader, such a voter is elected like any other node, but only *stands in*: it takes no lease, accepts no
//! requests, and shows itself as a candidate. It orders a voter to take over as soon as that voter has caught up. The rules for granting
//! votes and for committing entries apply unchanged.
//!
//! A voter does not wait until it has refused a candidate, because the other nodes may be learners, as they are during a recovery.

use super::Election;
#[cfg(feature = "raft")]
use super::peer::{Delivery, Peer, Request};
use super::timer::Timer;
use super::timestamp::Timestamp;
use crate::diagnostics::no_leader::NoLeader;
use crate::types::id::Id;
#[cfg(feature = "raft")]
use crate::types::message::MessageKind;
use crate::types::state::NodeType;

/// How many of its turns to campaign a voter leaves to the nodes that may lead.
const TURNS_TO_SKIP: u8 = 2;

impl<I: Id> Election<I> {
    /// Allows this node to [stand in](Self::stands_in). The log above it must refuse requests meanwhile.
    #[cfg(feature = "raft")]
    pub(crate) fn allow_stand_in(&mut self) {
        let settings = std::sync::Arc::make_mut(&mut self.settings);
        settings.can_stand_in = !settings.can_lead;
    }

    /// Whether this node was elected only to pass on its log.
    pub(crate) fn stands_in(&self) -> bool {
        self.settings.can_stand_in && self.leads()
    }

    pub(super) fn is_stand_in_due(&self) -> bool {
        self.skipped_turns >= TURNS_TO_SKIP
    }

    /// Counts a turn in which this node was not allowed to campaign, and waits for the next one.
    pub(super) fn skip_turn(&mut self, now: Timestamp) {
        let has_log = self.position.index > 0 && self.is_settled();
        if self.settings.can_stand_in && has_log && self.is_voter() && !self.is_stand_in_due() {
            self.skipped_turns += 1;
            let wait = self.campaign_delay + self.patience();
            self.timers.set(Timer::Campaign, now + wait);
        }
    }

    /// Restarts the wait, because another node leads or is about to.
    pub(super) fn postpone_stand_in(&mut self) {
        self.skipped_turns = 0;
    }

    /// Shows this elected node as a candidate without a leader, so that its owner starts no work and keeps warning of the outage.
    #[cold]
    pub(super) fn show_as_stand_in(&mut self, now: Timestamp) {
        self.state.node_type = NodeType::Candidate;
        self.state.set_standing_in();
        if let Some(omitted) = self.allow_warning(now) {
            let omitted = (omitted > 0).then_some(omitted);
            tracing::warn!(node = ?self.settings.me, omitted, "no leader: {}", NoLeader::StandingIn);
        }
    }

    /// Orders the sender of a heartbeat response to campaign, if it is the best voter that has caught up.
    ///
    /// A stand-in's log calls this before the response updates the peer's position. Otherwise, two voters that catch up in the same
    /// heartbeat round could both get the order, and split the votes.
    ///
    /// An unfit voter responds like one that never leads. So both get the order if no fit voter is ready, and the latter ignores it.
    #[cold]
    #[cfg(feature = "raft")]
    pub(crate) fn order_takeover(&mut self, from: &I, kind: &MessageKind<I>) {
        let (Some(index), MessageKind::HeartbeatResponse { .. }) = (self.index_of(from), kind)
        else {
            return;
        };
        let is_ready = |peer: &Peer<I>| {
            peer.is_live_voter()
                && peer.membership == Delivery::Confirmed
                && peer.has_caught_up(self.position)
        };
        let peers = self.peers.iter().enumerate();
        let fit = peers.filter(|(_, peer)| peer.may_succeed() && is_ready(peer));
        let best = fit.min_by_key(|(_, peer)| peer.progress.rank);
        if best.is_none_or(|(best, _)| best == index)
            && !self.is_handing_over()
            && let Some(peer) = self.peers.get_mut(index)
            && is_ready(peer)
            && peer.request.is_none()
        {
            self.outbox.request(peer, Request::TimeoutNow);
        }
    }
}
