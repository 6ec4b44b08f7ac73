//! How long a promise a leader asks for: longer on a busy machine or a slow network, and as set otherwise.
//!
//! Only [`Election::ask`] matters for safety. The rest decides how often a lease runs out, and how long a failover takes.

use std::time::Duration;

use super::election::Election;
use crate::election::timestamp::{MILLISECOND, Nanos, Timestamp, nanos};
use crate::id::Id;

/// A promise gets at most this many times as long as its setting. Pauses vary widely, so it also gets this many times as long as a pause.
const LONGER: Nanos = 16;

/// A promise has room for this many round trips: one for the answer, one for a lost packet, and one to spare.
const TRIPS: Nanos = 3;

/// The promise is halved after this many times its setting without a need for it.
const CALM: Nanos = 60;

/// The reasons for a longer promise. Each also looks like those before it, so the last one is the best explanation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Distance,
    Others,
    Pause,
}

#[derive(Clone, Debug)]
pub(super) struct Pace<I> {
    /// The least promise. Unlike the setting, it slows down neither heartbeats nor handovers.
    pub(super) least: Nanos,
    /// The promise that the delays of late call for, and when it is halved.
    learned: Nanos,
    calm_at: Timestamp,
    /// The round trip to the farthest replica that is or will be a member.
    distance: Nanos,
    /// The end of all promises that this replica has asked for.
    asked_until: Timestamp,
    /// The last heartbeat of the leader that this replica has followed: its sender, its arrival and its promise.
    pub(super) heard: Option<(I, Timestamp, Nanos)>,
    /// The cause that the log has named.
    cause: Option<Cause>,
}

impl<I> Pace<I> {
    pub(super) const fn new(now: Timestamp) -> Self {
        Self {
            least: 0,
            learned: 0,
            calm_at: now,
            distance: 0,
            asked_until: now,
            heard: None,
            cause: None,
        }
    }
}

impl<I: Id> Election<I> {
    /// How long the next leader would wait if the present one fell silent now. It is longer than [the setting](super::Settings) on
    /// a slow network, and for a while after replicas stood still.
    #[must_use]
    pub fn promise(&self) -> Duration {
        Duration::from_nanos(match &self.pace.heard {
            _ if self.leads() => self.beat().promise,
            Some((.., promise)) => *promise,
            None => self.least_promise(),
        })
    }

    /// Makes this replica, as leader, ask for a promise of at least `min`. Unlike a longer [`Settings::promise`](super::Settings::promise), this slows down
    /// neither heartbeats nor handovers.
    pub fn set_min_promise(&mut self, min: Duration) {
        self.pace.least = nanos(min);
    }

    pub(super) fn least_promise(&self) -> Nanos {
        self.pace.least.max(self.settings.promise())
    }

    /// The promise that a need of this length gets. Records and heartbeats hold whole milliseconds.
    fn bounded(&self, need: Nanos) -> Nanos {
        let most = (self.settings.promise() * LONGER).min(nanos(self.settings.longest_promise()));
        (need.min(most) / MILLISECOND * MILLISECOND).max(self.least_promise())
    }

    /// The promise that a member with this round trip needs.
    pub(super) fn promise_for(&self, trip: Nanos) -> Nanos {
        self.bounded(self.settings.promise() + trip * TRIPS)
    }

    pub(super) fn wanted_promise(&self) -> Nanos {
        let far = self.promise_for(self.pace.distance);
        self.bounded(self.pace.learned).max(far)
    }

    /// The promise for a heartbeat or a write that leaves now.
    ///
    /// A member forgets its last promise when it hears the next heartbeat. So no promise ends before an earlier one.
    pub(super) fn ask(&mut self, now: Timestamp) -> Nanos {
        let (wanted, left) = (self.wanted_promise(), self.pace.asked_until.since(now));
        let promise = match left > wanted {
            true => left.next_multiple_of(MILLISECOND),
            false => wanted,
        };
        self.pace.asked_until = now + promise;
        promise
    }

    /// Halves the promise when that is due.
    pub(super) fn calm_down(&mut self, now: Timestamp) {
        while self.pace.learned > 0 && self.pace.calm_at <= now {
            self.pace.learned /= 2;
            self.pace.calm_at = self.pace.calm_at + self.settings.promise() * CALM;
        }
        // A distance is named once: it may vary around the least one that counts.
        if self.pace.cause > Some(Cause::Distance) && self.wanted_promise() == self.least_promise()
        {
            self.pace.cause = None;
            let promise = Duration::from_nanos(self.least_promise());
            tracing::info!(node = ?self.me, "calm again: this replica needs a lease of only {promise:?}");
        }
    }

    /// The owner has called this replica so much too late.
    pub(super) fn on_pause(&mut self, now: Timestamp, pause: Nanos) {
        // No promise is long enough for a machine that was asleep.
        let is_long = pause > self.settings.promise() / 2 && pause < self.settings.lifetime();
        if is_long && self.is_leader_or_standby() {
            // If one pause has cost the lease, the second one must not.
            let has_lapsed = self.lease.is_some_and(|end| end <= now);
            let need = if has_lapsed {
                Nanos::MAX
            } else {
                pause * LONGER
            };
            self.need(now, need, Some(Cause::Pause));
        }
    }

    /// An answer has taken `time`, and usually takes `trip`. A lost packet costs 200 ms and a round trip, and changes nothing.
    pub(super) fn on_answer(&mut self, now: Timestamp, time: Nanos, trip: Nanos) {
        if time > self.settings.promise() / 2 + trip * 2 {
            self.need(now, time * TRIPS, Some(Cause::Others));
        }
    }

    /// Notices a heartbeat of a leader that this replica has replaced, although it only stood still.
    pub(super) fn on_heartbeat(&mut self, now: Timestamp, from: &I) {
        let Some((_, at, promise)) = self.pace.heard.as_mut().filter(|it| it.0 == *from) else {
            return;
        };
        let silence = now.since(std::mem::replace(at, now));
        if silence > *promise && silence < self.settings.promise() * LONGER && self.leads() {
            self.need(now, silence * LONGER, Some(Cause::Others));
        }
    }

    /// A replica that takes over goes on with the promise of the last leader, until it has measured its own need.
    pub(super) fn inherit_promise(&mut self, now: Timestamp, last: &I) {
        let heard = self.pace.heard.as_ref().filter(|it| it.0 == *last);
        self.need(now, heard.map_or(0, |it| it.2), None);
    }

    pub(super) fn set_distance(&mut self, trip: Nanos) {
        self.pace.distance = trip;
        if self.promise_for(trip) > self.least_promise() {
            self.explain(Cause::Distance);
        }
    }

    fn need(&mut self, now: Timestamp, need: Nanos, cause: Option<Cause>) {
        let need = self.bounded(need);
        if need > self.least_promise() && need > self.pace.learned / 2 {
            self.pace.learned = self.pace.learned.max(need);
            self.pace.calm_at = now + self.settings.promise() * CALM;
            cause.into_iter().for_each(|cause| self.explain(cause));
        }
    }

    fn explain(&mut self, cause: Cause) {
        if Some(cause) <= self.pace.cause {
            return;
        }
        self.pace.cause = Some(cause);
        let (node, promise) = (&self.me, Duration::from_nanos(self.wanted_promise()));
        let trip = Duration::from_nanos(self.pace.distance);
        match cause {
            Cause::Distance => tracing::info!(
                ?node,
                "a round trip to other replicas takes {trip:?}, so a failover takes {promise:?}"
            ),
            Cause::Others => tracing::warn!(
                ?node,
                "other replicas are heard late, so leases and failovers may take longer for some minutes: give them a CPU request, and check the network"
            ),
            Cause::Pause => tracing::warn!(
                ?node,
                "this node was not run in time, so leases and failovers may take longer for some minutes: give it a CPU request, and do not block its thread"
            ),
        }
    }
}
