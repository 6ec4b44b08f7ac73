//! A voter that may not lead can still have the newest log. It then refuses every candidate, so it must pass that log on itself.
//!
//! After a long time without a leader, such a voter is elected like any other node, but only *stands in*: it takes no lease, accepts no
//! requests, and shows itself as a candidate. It orders a voter to take over as soon as that voter has caught up. The rules for granting
//! votes and for committing entries apply unchanged.
//!
//! A stand-in blocks the election of every voter that it cannot reach, because its followers withhold their votes. So among more than
//! three voters, a voter campaigns only while it hears a node that needs it, or while the voters must change, as they do during a recovery.

#[cfg(feature = "raft")]
use super::peer::Peer;
use super::peer::{Delivery, Reply, Request};
use super::timer::Timer;
use super::timestamp::Timestamp;
use super::{Election, Role};
use crate::diagnostics::no_leader::NoLeader;
use crate::types::id::Id;
#[cfg(feature = "raft")]
use crate::types::message::MessageKind;
use crate::types::state::NodeType;

/// How many of its turns to campaign a voter leaves to the nodes that may lead.
const TURNS_TO_SKIP: u8 = 2;

/// Up to this many voters, a voter stands in without waiting until a node needs it.
///
/// Two replicas with a tie-breaker are the common layout. If the lagging replica restarts some seconds after the leader was lost, that
/// wait would delay the next write from 0.8 s to 2.1 s (medians with default timeouts).
const MAX_EAGER_VOTERS: usize = 3;

/// The stand-in state of a voter that may not lead. It is reset when the voter hears a leader or casts a vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct StandIn {
    /// How many turns it has skipped, up to one more than [`TURNS_TO_SKIP`]. Beyond those, it only waits until it is needed.
    skipped_turns: u8,
    /// Whether it has refused a member with an older log since its last turn.
    has_refused: bool,
    /// Why it was needed when its current turn began.
    need: Option<Need>,
}

/// A reason to stand in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Need {
    /// A member with an older log has asked for a vote.
    Log,
    /// The voters must change.
    Voters,
}

impl<I: Id> Election<I> {
    /// Notes that a log builds on this election. The log must refuse requests while this node [stands in](Self::stands_in).
    #[cfg(feature = "raft")]
    pub(crate) fn attach_log(&mut self) {
        let settings = std::sync::Arc::make_mut(&mut self.settings);
        (settings.has_log, settings.can_stand_in) = (true, !settings.can_lead);
    }

    /// Whether this node was elected only to pass on its log.
    pub(crate) fn stands_in(&self) -> bool {
        self.settings.can_stand_in && self.leads()
    }

    pub(super) fn is_stand_in_due(&self) -> bool {
        self.stand_in.skipped_turns >= TURNS_TO_SKIP
            && (self.stand_in.need.is_some() || !self.waits_for_need())
    }

    fn waits_for_need(&self) -> bool {
        self.membership().voters.len() > MAX_EAGER_VOTERS
    }

    /// Whether this node could stand in: it may not lead, but has a vote and a log.
    fn is_stand_in_eligible(&self) -> bool {
        let has_log = || self.position.index > 0 && self.is_settled();
        self.settings.can_stand_in && has_log() && self.is_voter()
    }

    /// Decides whether this node is needed as a stand-in during the turn that begins.
    ///
    /// A refusal counts only for one turn and its retries after a lost ballot, because a node that
    /// needs the log keeps asking. Otherwise, a voter that has lost its link to that node would
    /// campaign forever, and win the next failover.
    pub(super) fn decide_stand_in(&mut self) {
        if !self.is_stand_in_eligible() || !self.waits_for_need() {
            return;
        }
        // The nodes that need the log may be learners, or may not have started yet. Neither kind asks for a vote.
        let must_change_voters = self.has_request() || !self.membership().is_at_target();
        let has_refused = std::mem::take(&mut self.stand_in.has_refused);
        let need = if has_refused {
            Some(Need::Log)
        } else {
            must_change_voters.then_some(Need::Voters)
        };
        self.stand_in.need = need.filter(|_| self.stand_in.skipped_turns >= TURNS_TO_SKIP);
    }

    /// Carries the refusal that began this turn into the next one, which comes early because a
    /// ballot is lost, or ends with a newer membership.
    ///
    /// A blank node asks only once per election timeout, so the retry would find no need. The next
    /// request would then wake all stand-ins at once, and they would split the votes in every term.
    ///
    /// A change of the voters is not carried over, because the ballot may have ended with the news
    /// that the change is complete.
    pub(super) fn keep_stand_in_need(&mut self) {
        self.stand_in.has_refused |= self.stand_in.need == Some(Need::Log);
    }

    /// Counts a turn in which this node may not stand in, ends its campaign if it has one, and waits for the next turn.
    pub(super) fn skip_turn(&mut self, now: Timestamp) {
        if !self.is_stand_in_eligible() || self.is_stand_in_due() {
            return;
        }
        if matches!(self.role, Role::Candidate(_)) {
            self.reset(now);
        }
        let wait = self.campaign_delay + self.patience();
        self.timers.set(Timer::Campaign, now + wait);
        self.stand_in.skipped_turns = self.stand_in.skipped_turns.min(TURNS_TO_SKIP) + 1;
        if self.stand_in.skipped_turns > TURNS_TO_SKIP {
            self.remind_voters();
        }
    }

    /// Sends the membership to the other voters, because a node asks for votes only if it knows that it is one. It may have missed its
    /// promotion, or have restarted without its disk and without a peer list.
    ///
    /// The membership is attached to a refused vote. A candidate would mistake a refused pre-vote for a late response, and so for a
    /// slow network.
    fn remind_voters(&mut self) {
        for index in 0..self.peers.len() {
            if let Some(peer) = self.peers.get_mut(index).filter(|peer| peer.voter) {
                peer.membership = Delivery::Pending;
                self.reply(index, Reply::Vote { granted: false });
            }
        }
    }

    /// Responds to a [reminder](Self::remind_voters) if this node may lead, but runs on a disk that has a log and no vote. Only a leader
    /// or a stand-in can give that disk a vote, and this node never campaigns, so the sender would not know that it is needed.
    ///
    /// A blank node asks all members anyway.
    #[cold]
    pub(super) fn ask_for_stand_in(&mut self, index: usize) {
        let is_stranded = self.lacks_vote() && !self.is_blank() && self.state.leader.is_none();
        let may_lead = self.settings.can_lead && !self.stopped;
        if let Some(peer) = self
            .peers
            .get_mut(index)
            .filter(|_| is_stranded && may_lead)
        {
            self.outbox.request(peer, Request::StandIn);
        }
    }

    /// Records that this node has refused a member whose log is older. If this node has only been waiting for that, its next turn
    /// comes at once, so that a standby that starts late does not wait for another election timeout.
    #[cold]
    pub(super) fn note_lagging_candidate(&mut self, now: Timestamp) {
        if !self.is_stand_in_eligible() || !self.waits_for_need() || self.stand_in.has_refused {
            return;
        }
        self.stand_in.has_refused = true;
        if self.stand_in.skipped_turns > TURNS_TO_SKIP && self.stand_in.need.is_none() {
            let due = now + self.short_turn();
            self.timers.set(Timer::Campaign, due);
        }
    }

    /// Restarts the wait, because another node leads or is about to.
    pub(super) fn postpone_stand_in(&mut self) {
        self.stand_in = StandIn::default();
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
