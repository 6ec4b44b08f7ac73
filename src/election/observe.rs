//! Tells each peer's [`History`](super::history::History) what this node observes.

use super::Election;
use super::history::{End, Leader, NextLeader};
use super::peer::Peer;
use super::timestamp::Timestamp;
use crate::types::id::Id;

impl<I: Id> Election<I> {
    pub(super) fn as_leader(&self) -> Leader {
        Leader {
            is_fit: self.is_fit,
            is_removed: !self.membership().has_say(&self.settings.me),
        }
    }

    /// For a leader: reports the health of each peer.
    #[cold]
    pub(super) fn update_probations(&mut self, now: Timestamp, elected_at: Timestamp) {
        let (timeout, leader) = (self.settings.election_timeout, self.as_leader());
        for peer in &mut self.peers {
            // A new leader has not heard from all peers yet, which says nothing about their health.
            let is_known = peer.progress.live || now.since(elected_at) >= timeout;
            let is_healthy = is_known.then_some(peer.may_succeed());
            peer.record(|it| it.on_health(now, is_healthy, leader, timeout));
        }
    }

    /// Most nodes have none, and are spared the calls that change them.
    pub(super) fn has_probations(&self) -> bool {
        self.peers.iter().any(Peer::has_probation)
    }

    /// Reports when and how this node stops following its leader.
    #[cold]
    pub(super) fn end_tenure(&mut self, now: Timestamp) {
        // A leader that hands over or takes a new token was heard a moment ago.
        let end = match self.is_leader_disconnected || !self.withholds_vote(now) {
            true => End::Silence,
            false => End::Planned,
        };
        for peer in &mut self.peers {
            peer.record(|it| it.on_tenure_end(now, end));
        }
    }

    /// Reports that the peer with this index leads. `None`: this node leads. Call it before the new leader's heartbeat is recorded.
    #[cold]
    pub(super) fn begin_tenure(&mut self, now: Timestamp, leader: Option<usize>) {
        let (timeout, is_same_term) = (self.settings.election_timeout, self.heard.0 == self.term());
        for (index, peer) in self.peers.iter_mut().enumerate() {
            let next = match leader == Some(index) {
                true if is_same_term => NextLeader::SameTerm,
                true => NextLeader::SamePeer,
                false => NextLeader::Other,
            };
            peer.record(|it| it.on_tenure_start(now, next, timeout));
        }
    }
}
