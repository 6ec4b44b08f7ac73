//! Tells [`HostHealth`] of this node's stalls and roles, and hands over when it says so.

use super::Election;
use super::host_health::{HostHealth, StalledAs};
use super::ranking::Reason;
use super::timestamp::{Nanos, Timestamp};
use crate::types::id::Id;

impl<I: Id> Election<I> {
    /// `None`: the rule does not apply. A fixed lease keeps no job on a stalling host, and one stall would move thousands of groups.
    fn health_mut(&mut self) -> Option<&mut HostHealth> {
        let applies = self.settings.max_extra > 0 && !self.settings.has_groups;
        applies.then(|| &mut **self.health.get_or_insert_default())
    }

    pub(super) fn record_stall(&mut self, now: Timestamp, stall: Nanos) {
        let role = if self.leads() {
            StalledAs::Leader
        } else if self.rank.is_some() && self.asked() == 0 {
            StalledAs::FollowerOfStableLeader
        } else {
            StalledAs::Other
        };
        let lease = self.settings.lease();
        if let Some(health) = self.health_mut() {
            health.on_stall(now, stall, role, lease);
        }
    }

    /// This node succeeds another leader. Call it while the state still shows the lease that this leader asked for.
    pub(super) fn record_election(&mut self, now: Timestamp) {
        let (is_long, priority) = (self.inherited() > 0, self.priority);
        if (is_long || self.health.is_some())
            && let Some(health) = self.health_mut()
        {
            health.on_elected(now, is_long, priority);
        }
    }

    /// Called for each heartbeat that this node sends or receives, while it has something to remember.
    #[cold]
    pub(super) fn check_health(&mut self, now: Timestamp) {
        let (lease, leads, is_short) = (self.settings.lease(), self.leads(), self.asked() == 0);
        let Some(health) = &mut self.health else {
            return;
        };
        if !leads {
            health.on_following();
        } else if is_short {
            health.on_short_lease(now, lease);
        }
        health.expire(now, lease);
        if **health == HostHealth::default() {
            self.health = None;
        } else if leads && health.wants_handover(now, lease) {
            self.leave_stalling_host(now);
        }
    }

    fn leave_stalling_host(&mut self, now: Timestamp) {
        let has_lease = (self.state.lease).is_some_and(|end| self.timestamp(end) > now);
        if !has_lease || self.state.transferring_to().is_some() || self.is_draining() {
            return;
        }
        self.transfer_to_best(now, Reason::Stalls);
        if let (Some(health), Some(to)) = (&mut self.health, self.state.transferring_to()) {
            health.on_handover(now, &self.settings.me, to);
        }
    }
}
