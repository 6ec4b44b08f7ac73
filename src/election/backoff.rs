//! How earlier handovers delay the next one to the same peer, and when they stop counting.
//!
//! Without a backoff, a preferred node that cannot win, or that crashes again and again, would disturb the cluster forever. But the peer
//! serves its backoff whether or not a handover is wanted, so an unfit leader does not wait for a peer that has long been healthy.

use super::Election;
use super::peer::Peer;
use super::timestamp::{Nanos, Timestamp};
use crate::types::id::Id;

/// The wait before another transfer to a preferred node doubles up to this often.
const MAX_DOUBLINGS: u8 = 10;

/// The most short terms that count against a peer while this node's own work fails too, unless they
/// ended in a crash. The resulting wait is as long as a job's longest pause, so in an outage that
/// all nodes share, the handovers add few restarts to the retries.
const MAX_EXCUSED_TERMS: u8 = 6;

/// A node that has resigned does not get leadership back for this many election timeouts: it was drained, or cannot do the work.
const RESIGNED_TIMEOUTS: Nanos = 32;

/// The time before a handover was wanted counts only if the peer has been healthy for this many election timeouts. A shorter period may
/// be part of a flapping health check.
const STEADY_TIMEOUTS: Nanos = 32;

/// A leader counts as stable once it has led for this multiple of the wait before a transfer to it.
const STABLE_WAITS: Nanos = 60;

/// A peer's failures are forgotten when it has led, or its health has not changed, for this many
/// election timeouts. That is far longer than a supervisor waits between two restarts, so a crash
/// loop stays known.
const PROBATION_TIMEOUTS: Nanos = 3_600;

/// What a node remembers of a peer, from a transfer to that peer until the peer has proven itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Probation {
    /// The last transfer, failure or change of `is_healthy`.
    since: Timestamp,
    /// Whether the peer is alive and fit. Only a leader sees that.
    is_healthy: bool,
    /// The transfers to the peer since it last led.
    transfers: u8,
    /// The transfers to the peer since this leader was removed from the target.
    transfers_since_removal: u32,
    /// The peer's terms that ended before it had become stable. Each retry of a job ends a term.
    short_terms: u8,
    /// The short terms after which another node had to take over without a handover.
    crashes: u8,
    /// This node was unfit when it last led, so the peer may fail through no fault of its own.
    is_excused: bool,
    /// `Some` from the peer's election until another node is known to lead.
    tenure: Option<Tenure>,
}

/// The consecutive terms of one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Tenure {
    since: Timestamp,
    /// `Some` once this node has stopped following that leader.
    end: Option<End>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum End {
    /// The leader has handed over, or has begun an election for a new token.
    Planned,
    /// The leader has crashed, or one of the two nodes is cut off.
    Silence,
}

/// Who leads after a peer's term, as a follower learns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextLeader {
    SameTerm,
    SamePeer,
    Other,
}

impl Probation {
    const fn new(now: Timestamp) -> Self {
        Self {
            since: now,
            is_healthy: false,
            transfers: 0,
            transfers_since_removal: 0,
            short_terms: 0,
            crashes: 0,
            is_excused: false,
            tenure: None,
        }
    }

    /// How long the peer must be healthy before the leader hands over to it unasked.
    fn wait(&self, timeout: Nanos) -> Nanos {
        // The first short term is free, because it can happen to any node.
        let failures = self.short_terms.saturating_sub(1);
        timeout << self.transfers.saturating_add(failures).min(MAX_DOUBLINGS)
    }

    /// This node was elected after another node had led, so it has not seen the peer's health.
    pub(super) const fn on_new_leadership(mut self) -> Self {
        (self.is_healthy, self.transfers_since_removal) = (false, 0);
        self
    }

    /// Caps the backoff. Otherwise an outage of the job's database would look like a crash loop of
    /// every node, and later keep the job on a broken leader.
    fn apply_excuse(&mut self) {
        if self.is_excused {
            self.short_terms = self.short_terms.min(MAX_EXCUSED_TERMS.max(self.crashes));
        }
    }

    /// Assesses the peer's last term. Returns `None` if the peer has proven itself.
    ///
    /// Without this, a preferred node that crashes twice a minute would cost 240 leader changes an
    /// hour (muninndb#531).
    fn judge(mut self, next: NextLeader, timeout: Nanos) -> Option<Self> {
        let Some(Tenure { since, end }) = self.tenure.take() else {
            return Some(self);
        };
        let continued = Some(Tenure { since, end: None });
        // Only this node was cut off.
        if next == NextLeader::SameTerm {
            self.tenure = continued;
            return Some(self);
        }
        let proof = (self.wait(timeout) * STABLE_WAITS).min(timeout * PROBATION_TIMEOUTS);
        if self.since.since(since) >= proof {
            return None;
        }
        self.short_terms = self.short_terms.saturating_add(1);
        match (end == Some(End::Silence), next == NextLeader::SamePeer) {
            (true, false) => self.crashes = self.crashes.saturating_add(1),
            // A job that has an error now and then must not keep its node on probation forever.
            (false, true) => self.tenure = continued,
            // The peer has handed over, or this node was cut off while the peer took a new token.
            (false, false) | (true, true) => {}
        }
        self.apply_excuse();
        Some(self)
    }
}

impl<I: Id> Peer<I> {
    pub(super) fn has_just_resigned(&self, now: Timestamp, timeout: Nanos) -> bool {
        let resigned_at = self.extra().resigned_at;
        resigned_at.is_some_and(|at| now.since(at) < timeout * RESIGNED_TIMEOUTS)
    }

    /// Whether earlier handovers still keep the leader from handing over to this peer unasked. The peer must have been healthy at
    /// the last `update_probations`.
    pub(super) fn is_backing_off(&self, now: Timestamp, timeout: Nanos) -> bool {
        let is_unproven = |probation: Probation| {
            let wait = probation.wait(timeout);
            let preferred_since = self.extra().preferred_since;
            let is_served = preferred_since.is_some_and(|since| now.since(since) >= wait);
            !is_served && now.since(probation.since) < wait.max(timeout * STEADY_TIMEOUTS)
        };
        self.has_just_resigned(now, timeout) || self.extra().probation.is_some_and(is_unproven)
    }

    /// How often this leader has tried to hand over to the peer since its own removal. Older
    /// failures do not count, or one of them would rank the peer below a voter that never leads.
    pub(super) fn transfers_since_removal(&self) -> u32 {
        let probation = self.extra().probation;
        probation.map_or(0, |it| it.transfers_since_removal)
    }

    /// Counts a transfer, which has failed unless the peer is seen to lead next.
    pub(super) fn count_transfer(&mut self, now: Timestamp, is_fit: bool, is_removed: bool) {
        self.update_extra(|extra| {
            let it = extra.probation.get_or_insert(Probation::new(now));
            (it.since, it.is_healthy, it.is_excused) = (now, false, !is_fit);
            it.transfers = it.transfers.saturating_add(1);
            it.transfers_since_removal = match is_removed {
                true => it.transfers_since_removal.saturating_add(1),
                false => 0,
            };
        });
    }

    /// Replaces the peer's probation, if it has one.
    fn change_probation(&mut self, change: impl FnOnce(Probation) -> Option<Probation>) {
        if let Some(before) = self.extra().probation {
            let after = change(before);
            if after != Some(before) {
                self.update_extra(|extra| extra.probation = after);
            }
        }
    }
}

impl<I: Id> Election<I> {
    /// For a leader: restarts the backoff of each peer whose health has changed, and forgets old
    /// failures.
    #[cold]
    pub(super) fn update_probations(&mut self, now: Timestamp, elected_at: Timestamp) {
        let (timeout, is_fit) = (self.settings.election_timeout, self.is_fit);
        let is_removed = !self.membership().has_say(&self.settings.me);
        for peer in &mut self.peers {
            // A new leader has not heard from all peers yet, which says nothing about their health.
            let is_known = peer.progress.live || now.since(elected_at) >= timeout;
            let is_healthy = peer.may_succeed();
            peer.change_probation(|mut it| {
                if now.since(it.since) >= timeout.saturating_mul(PROBATION_TIMEOUTS) {
                    return None;
                }
                if is_known && is_healthy != it.is_healthy {
                    (it.since, it.is_healthy) = (now, is_healthy);
                }
                if !is_removed {
                    it.transfers_since_removal = 0;
                }
                it.is_excused = !is_fit;
                it.apply_excuse();
                Some(it)
            });
        }
    }

    /// Most nodes have none, and are spared the calls that change them.
    pub(super) fn has_probations(&self) -> bool {
        self.peers.iter().any(Peer::has_probation)
    }

    /// Notes when and how this node stops following its leader.
    #[cold]
    pub(super) fn end_tenure(&mut self, now: Timestamp) {
        // A leader that hands over or takes a new token was heard a moment ago.
        let end = match self.is_leader_disconnected || !self.withholds_vote(now) {
            true => End::Silence,
            false => End::Planned,
        };
        for peer in &mut self.peers {
            peer.change_probation(|mut it| {
                if let Some(tenure) = it.tenure.as_mut().filter(|it| it.end.is_none()) {
                    (tenure.end, it.since) = (Some(end), now);
                }
                Some(it)
            });
        }
    }

    /// Assesses the previous leader, now that the peer with this index leads. `None`: this node
    /// leads. Call it before the new leader's heartbeat is recorded.
    #[cold]
    pub(super) fn begin_tenure(&mut self, now: Timestamp, leader: Option<usize>) {
        let (timeout, is_same_term) = (self.settings.election_timeout, self.heard.0 == self.term());
        for (index, peer) in self.peers.iter_mut().enumerate() {
            let next = match leader == Some(index) {
                true if is_same_term => NextLeader::SameTerm,
                true => NextLeader::SamePeer,
                false => NextLeader::Other,
            };
            peer.change_probation(|it| {
                let mut it = it.judge(next, timeout)?;
                if next != NextLeader::Other {
                    let (since, end) = (now, None);
                    it.tenure.get_or_insert(Tenure { since, end });
                    it.transfers = 0;
                }
                Some(it)
            });
        }
    }
}
