//! Messages in flight, and which of them can no longer have any effect.
//!
//! Every letter carries its sender's membership, even if the sender has left it out. A sender leaves it out only if the
//! receiver has reported the same or a newer one. A property checks this for every message sent. Such a receiver learns
//! nothing from a repeated membership.

use streamraft::{MembershipVersion, Message, MessageKind};

use crate::node::Node;
use crate::view::Round;

pub(crate) type Letter = crate::post::Letter<Message<u8>>;

/// The part of a node's state that decides which letters are spent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Standing {
    pub(crate) term: u64,
    pub(crate) membership_version: MembershipVersion,
    pub(crate) leads: bool,
    /// Whether the node must know which peers hold its membership.
    pub(crate) tracks_membership: bool,
    pub(crate) campaign: Option<Round>,
}

impl Letter {
    pub(crate) fn is_heartbeat(&self) -> bool {
        matches!(self.message.kind, MessageKind::Heartbeat { .. })
    }

    /// Whether the receiver, `node`, has no use for the letter in this or any later state, even after a restart. Terms
    /// and versions only grow, a finished campaign never resumes, and no node leads or campaigns twice in a term. `tables.rs`
    /// checks, for node states that were met, that a spent letter changes nothing and gets no response.
    pub(crate) fn is_spent(&self, node: &Node) -> bool {
        self.is_spent_at(&node.standing())
    }

    pub(crate) fn is_spent_at(&self, node: &Standing) -> bool {
        let Message {
            term,
            membership_version,
            kind,
            ..
        } = &self.message;
        if *membership_version > node.membership_version || *term > node.term {
            return false;
        }
        // Without a store, the list from the settings yields to other voters, even if those have an older term.
        if node.membership_version.number <= 1 && membership_version.number > 2 {
            return false;
        }
        // Any message from a peer tells a node that is changing its voters that the peer holds the current membership.
        if node.tracks_membership
            && (*membership_version, *term) == (node.membership_version, node.term)
        {
            return false;
        }
        let is_past = *term < node.term;
        match kind {
            MessageKind::PreVoteResponse { round, .. } => node
                .campaign
                .is_none_or(|campaign| campaign.number != *round),
            // A granted vote stays in flight, so that a second vote in the same term is detected.
            MessageKind::VoteResponse { granted, .. } => {
                let asks = node
                    .campaign
                    .is_some_and(|campaign| campaign.asks_for_votes);
                !granted && (is_past || !asks)
            }
            MessageKind::HeartbeatResponse { .. } => is_past || !node.leads,
            MessageKind::TimeoutNow => is_past,
            _ => false,
        }
    }
}
