//! A leader's followers: how far away each is, which ones answer, and which ones become members.

use std::time::Duration;

use super::Standing;
use super::election::Election;
use super::record::Record;
use super::settings::MISSES;
use crate::election::timestamp::{Nanos, Timestamp};
use crate::id::Id;

/// The round trip to a peer is the quickest of at least this many answers. So a late one is no distance.
const SAMPLES: u64 = 16;

/// A heartbeat, sent to all peers at once.
#[derive(Clone, Copy, Debug)]
pub(super) struct Beat {
    pub(super) round: u64,
    pub(super) at: Timestamp,
    /// A peer that answers keeps still for so long.
    pub(super) promise: Nanos,
}

#[derive(Clone, Debug)]
pub(super) struct Peer {
    /// The newest heartbeat that it has answered. Before its first answer: the last one when it became known.
    pub(super) answered: Beat,
    /// Since when it has answered without a gap. `None`: it has not answered yet.
    pub(super) since: Option<Timestamp>,
    pub(super) standing: Standing,
    /// Its process ended while its promise ran, so it never takes over.
    pub(super) is_dead: bool,
    answers: u64,
    /// The usual time for an answer, and the least one among the latest answers.
    pub(super) trip: Nanos,
    next_trip: Nanos,
}

impl Peer {
    pub(super) fn new(answered: Beat, since: Option<Timestamp>) -> Self {
        let standing = Standing {
            is_fit: true,
            ..Standing::default()
        };
        Self {
            answered,
            since,
            standing,
            is_dead: false,
            answers: 0,
            trip: 0,
            next_trip: Nanos::MAX,
        }
    }

    fn measure(&mut self, time: Nanos) {
        if self.answers.is_multiple_of(SAMPLES) {
            self.trip = std::mem::replace(&mut self.next_trip, time);
        }
        (self.trip, self.next_trip) = (self.trip.min(time), self.next_trip.min(time));
        self.answers += 1;
    }
}

impl<I: Id> Election<I> {
    /// For the leader: the replicas that answer.
    pub fn followers(&self) -> impl Iterator<Item = &I> {
        let round = self.beat().round;
        let peers = self.peers.iter();
        let live = peers.filter(move |(_, it)| it.since.is_some() && !self.is_silent(it, round));
        live.map(|(id, _)| id)
    }

    fn beat_of(&self, round: u64) -> Option<Beat> {
        let age = usize::try_from(self.beat().round.checked_sub(round)?).ok()?;
        self.beats.get(age).copied()
    }

    pub(super) fn receive_answer(
        &mut self,
        now: Timestamp,
        from: &I,
        round: u64,
        standing: Standing,
    ) {
        let (Some(beat), Some(mut peer)) = (self.beat_of(round), self.peers.get(from).cloned())
        else {
            return;
        };
        peer.standing = standing;
        if round > peer.answered.round {
            let (last, time) = (self.beat(), now.since(beat.at));
            let has_gap = self.is_silent(&peer, last.round);
            let members = self.record().map_or(&[][..], |record| &record.members);
            let is_needed = members.contains(from) || members.len() < self.settings.members;
            // The first answer may have waited for a connection.
            if is_needed && peer.answers > 0 && !standing.is_leaving {
                self.on_answer(now, time, peer.trip);
            }
            // Within one region, the round trip counts as 0.
            peer.measure(time - time % (self.settings.heartbeat() / 4));
            peer.since = peer.since.filter(|_| !has_gap).or(Some(last.at));
            peer.answered = beat;
        }
        self.peers.insert(from.clone(), peer);
    }

    /// Whether this peer has missed too many heartbeats, up to the one of `round`. Half of its promise is then left to remove it.
    ///
    /// The time since that heartbeat does not count. Otherwise a leader would take all for dead after a pause of its own.
    pub(super) fn is_silent(&self, peer: &Peer, round: u64) -> bool {
        let Beat {
            round: answered,
            promise,
            ..
        } = peer.answered;
        // A handover must not wait for a dead replica.
        let promise = match self.stop_until.or(self.exit_at) {
            Some(_) => self.settings.promise(),
            None => promise,
        };
        let has_time = |(first, last): (Beat, Beat)| {
            last.at + self.settings.heartbeat() < first.at + promise / 2 + peer.trip
        };
        let missed = || self.beat_of(answered + 1).zip(self.beat_of(round));
        round >= answered + MISSES && !missed().is_some_and(has_time)
    }

    /// The peers that answer, and could lead.
    pub(super) fn live_peers(&self, now: Timestamp) -> impl Iterator<Item = (&I, &Peer)> {
        // The last heartbeat needs some time for an answer.
        let is_young = now < self.settled_at();
        let round = self.beat().round.saturating_sub(is_young.into());
        let peers = self.peers.iter();
        peers.filter(move |(_, it)| !it.standing.is_leaving && !self.is_silent(it, round))
    }

    /// When the last heartbeat should have its answers.
    pub(super) fn settled_at(&self) -> Timestamp {
        self.beat().at + self.settings.heartbeat() / 4
    }

    /// Whether this peer has answered for a while without a gap. Others would come and go, which costs writes.
    pub(super) fn is_steady(&self, now: Timestamp, peer: &Peer) -> bool {
        let trial = self.settings.promise() * 2;
        peer.since.is_some_and(|since| since + trial <= now)
    }

    /// Whether the answers of this peer come in time for a lease, with a heartbeat to spare.
    fn is_in_reach(&self, peer: &Peer, promise: Nanos) -> bool {
        peer.trip == 0 || peer.trip + self.settings.heartbeat() * 2 < self.settings.surely(promise)
    }

    /// The members that answer, and newcomers for free places: the nearest first, and then the youngest.
    pub(super) fn choose_members(
        &mut self,
        now: Timestamp,
        record: &Record<I>,
        live: &[(I, Peer)],
    ) -> Vec<I> {
        let place = |id: &I| record.members.iter().position(|member| member == id);
        let may_join = |(id, peer): &&(I, Peer)| place(id).is_some() || self.is_steady(now, peer);
        let is_near = |(_, it): &&(I, Peer)| self.is_in_reach(it, self.promise_for(it.trip));
        let (mut wanted, far): (Vec<_>, Vec<_>) = live.iter().filter(may_join).partition(is_near);
        wanted.sort_by_key(|(id, it)| (place(id).unwrap_or(usize::MAX), it.trip, it.standing.age));
        if let Some((_, peer)) = far
            .first()
            .filter(|it| wanted.is_empty() && it.1.answers > SAMPLES)
            && !std::mem::replace(&mut self.has_told_of_distance, true)
        {
            let (trip, lifetime) = (Duration::from_nanos(peer.trip), record.lifetime);
            tracing::warn!(
                node = ?self.me,
                "a round trip to the other replicas takes {trip:?}, which is too long for a lease, so a failover takes {lifetime:?}: run one nearer to this one"
            );
        }
        wanted.truncate(self.settings.members);
        let measured = wanted.iter().filter(|(_, peer)| peer.answers > MISSES);
        self.set_distance(measured.map(|(_, peer)| peer.trip).max().unwrap_or(0));
        // A far newcomer must first have answered a heartbeat with a longer promise.
        wanted.retain(|(id, it)| place(id).is_some() || self.is_in_reach(it, it.answered.promise));
        wanted.into_iter().map(|(id, _)| id.clone()).collect()
    }
}
