//! [`Peers`]: the leader's view of its followers. It knows which heartbeat each has answered, and how far away each is.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem;

use super::Standing;
use super::settings::{MAX_MISSED_HEARTBEATS, Settings};
use super::write_check::WriteEvidence;
use crate::election::timestamp::{Nanos, Timestamp};
use crate::types::id::Id;

/// The round-trip time of a peer is the minimum of at least this many answers, so that one late answer is not mistaken for distance.
pub(super) const RTT_SAMPLES: u64 = 16;

/// How many heartbeats a leader remembers. Answers to older ones are ignored.
const MAX_HEARTBEATS: usize = 80;

/// A leader forgets a peer that misses this many heartbeats, unless the peer may be a standby. This also limits the round-trip time.
const FORGET_AFTER: u64 = 30;

/// A heartbeat, sent to all peers at once.
#[derive(Clone, Copy, Debug)]
pub(super) struct Heartbeat {
    pub(super) round: u64,
    pub(super) sent_at: Timestamp,
    /// A peer that answers does not take over for this long.
    pub(super) promise: Nanos,
}

impl Heartbeat {
    /// The time until which the leader can rely on an answer to this heartbeat (case 1). It counts from the sending, because the peer's
    /// promise began at some unknown time after that. It also allows for the peer's clock running fast.
    pub(super) fn safe_until(self, settings: &Settings) -> Timestamp {
        self.sent_at + settings.minus_drift(self.promise)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Peer {
    /// The newest heartbeat that the peer has answered. Before its first answer, the last heartbeat before it became known.
    answered: Heartbeat,
    /// Since when the peer has answered without a gap. `None`: it has not answered yet.
    answering_since: Option<Timestamp>,
    standing: Standing,
    /// Its process exited while its promise ran, so it can never take over (case 7).
    is_dead: bool,
    machine: Option<u64>,
    write_evidence: WriteEvidence,
    answers: u64,
    rtt: Nanos,
    /// The minimum of the current window of samples. It replaces `rtt` when the window is full.
    next_rtt: Nanos,
}

impl Peer {
    fn new(answered: Heartbeat, answering_since: Option<Timestamp>) -> Self {
        let standing = Standing {
            is_fit: true,
            ..Standing::default()
        };
        Self {
            answered,
            answering_since,
            standing,
            is_dead: false,
            machine: None,
            write_evidence: WriteEvidence::default(),
            answers: 0,
            rtt: 0,
            next_rtt: Nanos::MAX,
        }
    }

    fn add_rtt_sample(&mut self, sample: Nanos) {
        if self.answers.is_multiple_of(RTT_SAMPLES) {
            self.rtt = mem::replace(&mut self.next_rtt, sample);
        }
        (self.rtt, self.next_rtt) = (self.rtt.min(sample), self.next_rtt.min(sample));
        self.answers += 1;
    }

    pub(super) fn answered(&self) -> Heartbeat {
        self.answered
    }

    pub(super) fn answers(&self) -> u64 {
        self.answers
    }

    pub(super) fn standing(&self) -> Standing {
        self.standing
    }

    pub(super) fn machine(&self) -> Option<u64> {
        self.machine
    }

    pub(super) fn write_evidence(&self) -> WriteEvidence {
        self.write_evidence
    }

    pub(super) fn rtt(&self) -> Nanos {
        self.rtt
    }

    /// Whether the peer has answered for a while without a gap. A flapping peer would cost a write each time it came and went.
    pub(super) fn is_steady(&self, now: Timestamp, settings: &Settings) -> bool {
        let trial = settings.promise() * 2;
        self.answering_since
            .is_some_and(|since| since + trial <= now)
    }

    /// Whether the peer's answers arrive in time to extend a lease under this promise, with a heartbeat to spare.
    pub(super) fn is_in_reach(&self, settings: &Settings, promise: Nanos) -> bool {
        self.rtt == 0 || self.rtt + settings.heartbeat() * 2 < settings.minus_drift(promise)
    }
}

/// The best of these peers to lead next. A deployment stops the oldest replicas first, so the youngest wins a tie.
/// `preference` outweighs all else.
pub(super) fn successor<I, K: Ord>(
    live: &[(I, Peer)],
    preference: impl Fn(&I, &Peer) -> K,
) -> Option<&(I, Peer)> {
    let answering = live.iter().filter(|(_, it)| it.answering_since.is_some());
    answering.max_by_key(|(id, it)| {
        (
            preference(id, it),
            it.standing.merit(),
            Reverse(it.standing.age),
        )
    })
}

#[derive(Clone, Debug)]
pub(super) struct Peers<I> {
    by_id: BTreeMap<I, Peer>,
    /// The last heartbeats, the newest first. Rounds continue across leaderships, so that a late answer never matches a new round.
    heartbeats: Vec<Heartbeat>,
    next_heartbeat: Timestamp,
}

impl<I: Id> Peers<I> {
    pub(super) const fn new(now: Timestamp) -> Self {
        Self {
            by_id: BTreeMap::new(),
            heartbeats: Vec::new(),
            next_heartbeat: now,
        }
    }

    /// A newer record, which does not continue this replica's leadership, names these standbys. `own_write` is when this replica first sent that record.
    ///
    /// A standby can learn of the new leader only after that write was sent, and then waits for a whole promise. So the write counts
    /// like a heartbeat that all standbys have answered (case 2).
    pub(super) fn reset(
        &mut self,
        now: Timestamp,
        standbys: &[I],
        promise: Nanos,
        own_write: Option<Timestamp>,
    ) {
        let (round, sent_at) = (self.last_heartbeat().round, own_write.unwrap_or(now));
        let peer = Peer::new(
            Heartbeat {
                round,
                sent_at,
                promise,
            },
            own_write,
        );
        self.by_id = standbys
            .iter()
            .map(|id| (id.clone(), peer.clone()))
            .collect();
        self.next_heartbeat = now;
    }

    pub(super) fn on_hello(&mut self, from: I) {
        let peer = Peer::new(self.last_heartbeat(), None);
        self.by_id.entry(from).or_insert(peer);
    }

    /// Records an answer. Returns its delay and the peer's usual round-trip time, unless the answer is old or the peer's first, which may
    /// have waited for a connection.
    pub(super) fn on_answer(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        is_leaving: bool,
        from: &I,
        round: u64,
        standing: Standing,
    ) -> Option<(Nanos, Nanos)> {
        let (heartbeat, last) = (self.heartbeat(round)?, self.last_heartbeat());
        let had_gap = self.is_silent(self.by_id.get(from)?, last.round, settings, is_leaving);
        let peer = self.by_id.get_mut(from)?;
        peer.standing = standing;
        if round <= peer.answered.round {
            return None;
        }
        let delay = now.since(heartbeat.sent_at);
        let measured = (peer.answers > 0).then_some((delay, peer.rtt));
        // Rounded down, so that the round-trip time within one region counts as 0.
        peer.add_rtt_sample(delay - delay % (settings.heartbeat() / 4));
        peer.answering_since = peer
            .answering_since
            .filter(|_| !had_gap)
            .or(Some(last.sent_at));
        peer.answered = heartbeat;
        measured
    }

    pub(super) fn set_machine(&mut self, id: &I, machine: u64) {
        if let Some(peer) = self.by_id.get_mut(id) {
            peer.machine = Some(machine);
        }
    }

    /// The peer's last write succeeded in this round. The leader's own operations have failed since `failing_since`.
    pub(super) fn on_register_checked(
        &mut self,
        id: &I,
        round: Option<u64>,
        failing_since: Timestamp,
    ) {
        let written_at = round
            .and_then(|round| self.heartbeat(round))
            .map(|it| it.sent_at);
        if let Some(peer) = self.by_id.get_mut(id) {
            peer.write_evidence.on_reply(failing_since, written_at);
        }
    }

    /// The peer's process has certainly exited. If its promise had run out, it may have sent a takeover before it died, and that write
    /// can still arrive. So a peer stops limiting the lease only if this leader learns of its exit while the promise still runs (case 7).
    pub(super) fn on_exited(&mut self, now: Timestamp, settings: &Settings, id: &I) {
        if let Some(peer) = self.by_id.get_mut(id) {
            peer.standing.is_leaving = true;
            peer.is_dead |=
                peer.answering_since.is_some() && now < peer.answered.safe_until(settings);
        }
    }

    /// Makes the next heartbeat due at once, to announce a handover or a released lease.
    pub(super) fn heartbeat_now(&mut self, now: Timestamp) {
        self.next_heartbeat = now;
    }

    /// Begins the next round of heartbeats, and returns its number.
    pub(super) fn begin_round(
        &mut self,
        now: Timestamp,
        settings: &Settings,
        promise: Nanos,
        may_be_standby: impl Fn(&I) -> bool,
    ) -> u64 {
        let round = self.last_heartbeat().round + 1;
        self.by_id
            .retain(|id, peer| may_be_standby(id) || round <= peer.answered.round + FORGET_AFTER);
        self.heartbeats.insert(
            0,
            Heartbeat {
                round,
                sent_at: now,
                promise,
            },
        );
        self.heartbeats.truncate(MAX_HEARTBEATS);
        self.next_heartbeat = now + settings.heartbeat();
        round
    }

    pub(super) fn next_heartbeat(&self) -> Timestamp {
        self.next_heartbeat
    }

    pub(super) fn last_heartbeat(&self) -> Heartbeat {
        let (round, sent_at, promise) = (0, self.next_heartbeat, 0);
        self.heartbeats.first().copied().unwrap_or(Heartbeat {
            round,
            sent_at,
            promise,
        })
    }

    fn heartbeat(&self, round: u64) -> Option<Heartbeat> {
        let age = usize::try_from(self.last_heartbeat().round.checked_sub(round)?).ok()?;
        self.heartbeats.get(age).copied()
    }

    /// When the answers to the last heartbeat should have arrived.
    pub(super) fn answers_due_at(&self, settings: &Settings) -> Timestamp {
        self.last_heartbeat().sent_at + settings.heartbeat() / 4
    }

    /// Until when none of `standbys` can take over (case 1). `None`: one of them has promised nothing.
    pub(super) fn safe_until<'a>(
        &self,
        settings: &Settings,
        standbys: impl Iterator<Item = &'a I>,
    ) -> Option<Timestamp> {
        let mut end = self.last_heartbeat().safe_until(settings);
        for id in standbys {
            let peer = self
                .by_id
                .get(id)
                .filter(|it| it.answering_since.is_some())?;
            if !peer.is_dead {
                end = end.min(peer.answered.safe_until(settings));
            }
        }
        Some(end)
    }

    /// Whether this peer has missed too many heartbeats, up to the one of `round`. Half of its promise is then left to remove it.
    ///
    /// Silence is counted in heartbeats that were sent, not in time. Otherwise a leader that had stalled would take all peers for dead.
    fn is_silent(&self, peer: &Peer, round: u64, settings: &Settings, is_leaving: bool) -> bool {
        let answered = peer.answered.round;
        // A handover must not wait out the lengthened promise of a dead replica.
        let promise = if is_leaving {
            settings.promise()
        } else {
            peer.answered.promise
        };
        let has_time = |(first, last): (Heartbeat, Heartbeat)| {
            last.sent_at + settings.heartbeat() < first.sent_at + promise / 2 + peer.rtt
        };
        let missed = || self.heartbeat(answered + 1).zip(self.heartbeat(round));
        round >= answered + MAX_MISSED_HEARTBEATS && !missed().is_some_and(has_time)
    }

    /// The newest round that a peer can have missed. The last heartbeat is not missed before its answers can have arrived.
    fn due_round(&self, now: Timestamp, settings: &Settings) -> u64 {
        let is_recent = now < self.answers_due_at(settings);
        self.last_heartbeat().round.saturating_sub(is_recent.into())
    }

    /// Whether this peer would count as live without a lengthened promise.
    pub(super) fn is_prompt(&self, now: Timestamp, settings: &Settings, peer: &Peer) -> bool {
        !self.is_silent(peer, self.due_round(now, settings), settings, true)
    }

    /// The peers that are neither silent nor leaving. `is_leaving` says whether this leader is.
    pub(super) fn live(
        &self,
        now: Timestamp,
        settings: &Settings,
        is_leaving: bool,
    ) -> Vec<(I, Peer)> {
        let round = self.due_round(now, settings);
        let live = self.iter().filter(|(_, it)| {
            !it.standing.is_leaving && !self.is_silent(it, round, settings, is_leaving)
        });
        live.map(|(id, peer)| (id.clone(), peer.clone())).collect()
    }

    /// The peers that answer, including those that are leaving.
    pub(super) fn answering(
        &self,
        settings: &Settings,
        is_leaving: bool,
    ) -> impl Iterator<Item = &I> {
        let round = self.last_heartbeat().round;
        let answering = self.iter().filter(move |(_, it)| {
            it.answering_since.is_some() && !self.is_silent(it, round, settings, is_leaving)
        });
        answering.map(|(id, _)| id)
    }

    /// Whether the lease cannot be extended beyond this standby's last promise, because it has stopped answering and may still take over.
    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(super) fn is_missing(&self, id: &I, settings: &Settings) -> bool {
        let round = self.last_heartbeat().round;
        self.get(id)
            .is_none_or(|it| !it.is_dead && self.is_silent(it, round, settings, false))
    }

    pub(super) fn get(&self, id: &I) -> Option<&Peer> {
        self.by_id.get(id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&I, &Peer)> {
        self.by_id.iter()
    }
}
