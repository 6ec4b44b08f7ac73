//! Tells [`HostHealth`](crate::register_election::host_health::HostHealth) of this replica's stalls, and asks it whether to hand over.

use super::Election;
use crate::election::timestamp::{Nanos, Timestamp};
use crate::register_election::handover::Reason;
use crate::register_election::host_health::StalledAs;
use crate::register_election::peers::Peer;
use crate::types::id::Id;

impl<I: Id> Election<I> {
    /// This call comes `stall` after its deadline.
    pub(super) fn update_health(&mut self, now: Timestamp, stall: Nanos) {
        let (settings, lease) = (&self.settings, &self.adaptive_lease);
        let heard = self.follower.last_heartbeat();
        let role = if self.leads() {
            StalledAs::Leader
        } else if heard.is_some_and(|it| !lease.is_long(settings, it.promise)) {
            StalledAs::FollowerOfStableLeader
        } else {
            StalledAs::Other
        };
        let promise = lease.min_promise(settings);
        if role == StalledAs::Leader && !lease.has_delays(settings) {
            self.health.on_short_lease(now, promise);
        }
        self.health.on_stall(now, stall, role, promise);
        self.health.expire(now, promise);
    }

    /// Whether this leader keeps stalling, and should hand over to this successor.
    ///
    /// With shares or a fixed promise, the promise stays short, so a standby replaces a stalled leader anyway.
    pub(super) fn should_leave_host(&self, now: Timestamp, successor: &Peer) -> bool {
        let (settings, lease) = (&self.settings, &self.adaptive_lease);
        self.health.wants_handover(now, lease.min_promise(settings))
            && self.shares.is_none()
            && lease.can_grow(settings)
            && self.can_relieve(now, successor)
    }

    /// Whether this leader leaves its host, and this peer runs on another one. A replica on the same machine would stall too, and
    /// would keep the job because it inherits a long promise.
    pub(super) fn escapes_host_with(&self, now: Timestamp, peer: &Peer) -> bool {
        // The drain can outlast the stalls that have caused it.
        let is_leaving = self.handover.reason() == Some(Reason::Stalls);
        (self.machine.is_none() || peer.machine() != self.machine)
            && (is_leaving && peer.standing().is_fit || self.should_leave_host(now, peer))
    }

    /// By how much stalls have lengthened the promise, while this leader hands over because of them. Otherwise 0.
    ///
    /// In an overload that all hosts share, the successor stalls too. A leader that gave up on it as quickly as usual would restart
    /// the job with each attempt, and no successor would inherit the long promise, which ends the attempts.
    pub(super) fn successors_stall_allowance(&self) -> Nanos {
        let applies =
            self.handover.reason() == Some(Reason::Stalls) && !self.shutdown.is_requested();
        if applies {
            self.adaptive_lease.extra(&self.settings)
        } else {
            0
        }
    }

    fn can_relieve(&self, now: Timestamp, successor: &Peer) -> bool {
        successor.standing().is_fit
            && successor.is_steady(now, &self.settings)
            && self.peers.is_prompt(now, &self.settings, successor)
    }
}
