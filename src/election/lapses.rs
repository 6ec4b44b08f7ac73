//! Notices a failover that has waited for an extended lease, and a lease that a dropout has expired. Only the log depends on this file.
//!
//! A group notices neither, because thousands of them would log the same event.

use std::time::Duration;

use super::timer::Timer;
use super::timestamp::{MILLISECOND, Nanos, Timestamp};
use super::{Election, Role};
use crate::diagnostics::lease_log::{Dropout, DropoutLog, warn_of_long_wait};
use crate::types::id::Id;

#[derive(Clone, Default)]
pub(super) struct Lapses {
    /// The peer, by index, whose lease this node has waited out, and when this node began to campaign against it.
    replaced: Option<(usize, Timestamp)>,
    /// The length of that lease if it was extended, until the campaign is over.
    long_lease: Option<Nanos>,
    /// When this node's lease was last renewed, from its expiry until there is a leader again.
    renewed_at: Option<Timestamp>,
    /// The term in which this node has explained why it refuses its own leader.
    explained_term: Option<u64>,
    dropouts: DropoutLog,
    /// The gap that the owner has yet to warn of.
    unlogged_gap: Option<Duration>,
}

impl<I: Id> Election<I> {
    /// Call it before a campaign, while this node still knows its leader.
    #[cold]
    pub(super) fn note_awaited_lease(&mut self, now: Timestamp) {
        // After a proven exit, no vote is withheld.
        let has_waited = matches!(self.role, Role::Follower) && self.withhold_until.is_some();
        let leader = self.state.leader.as_ref().and_then(|id| self.index_of(id));
        if let Some(leader) = leader.filter(|_| has_waited && !self.settings.has_groups) {
            let long_lease = (self.asked() > 0).then(|| self.withhold_span());
            let lapses = self.warnings.lapses();
            (lapses.replaced, lapses.long_lease) = (Some((leader, now)), long_lease);
        }
    }

    /// This node withholds its vote from this peer. If that is its leader, the peer has restarted, and does not know of its extended
    /// lease. It may well win the election, so no winner would report the wait.
    #[cold]
    pub(super) fn note_refused_candidate(&mut self, now: Timestamp, index: usize) {
        if !self.is_leader(index) || self.asked() == 0 || self.settings.has_groups {
            return;
        }
        let term = Some(self.term());
        if std::mem::replace(&mut self.warnings.lapses().explained_term, term) != term
            && self.allow_warning(now).is_some()
        {
            let [lease, left] =
                [self.withhold_span(), self.free_at(now).since(now)].map(Duration::from_nanos);
            tracing::warn!(
                node = ?self.settings.me,
                "the leader has restarted or stepped down, but delays had extended its lease to {lease:?}, so the election waits for \
                 another {left:.1?}"
            );
        }
    }

    /// The longest lease for which a failover can have to wait.
    #[cfg(feature = "replicated")]
    pub(crate) fn max_lease(&self) -> Duration {
        Duration::from_nanos(
            self.settings
                .lease()
                .saturating_add(self.settings.max_extra),
        )
    }

    /// Call it before this leader gives up an expired lease. A stall and a slow store have their own warnings and remedies.
    #[cold]
    pub(super) fn note_expiry(&mut self, now: Timestamp) {
        let Role::Leader(lead) = &self.role else {
            return;
        };
        // A view can report the expiry before the late timer has revealed the stall.
        let late = self.timers.get(Timer::Heartbeat).map(|due| now.since(due));
        let is_own_fault = lead.pause.is_some()
            || late >= Some(self.settings.lease_span / 2)
            || self.store_wait(Some(now)).is_some();
        if self.state.lease.is_some() && !is_own_fault && !self.settings.has_groups {
            self.warnings.lapses().renewed_at = lead.quorum_acked;
        }
    }

    /// This node has been elected, or follows a leader again.
    #[cold]
    pub(super) fn note_recovery(&mut self, now: Timestamp) {
        let (leads, origin) = (self.leads(), self.settings.origin);
        let Some(lapses) = self.warnings.known_lapses() else {
            return;
        };
        if let Some(renewed_at) = lapses.renewed_at.take() {
            let gap = Duration::from_nanos(now.since(renewed_at));
            if lapses.dropouts.on_expiry(now.instant(origin), gap) {
                lapses.unlogged_gap = Some(gap);
            }
        }
        lapses.replaced.take_if(|_| !leads);
        let long_lease = lapses.long_lease.take().filter(|_| leads);
        if let Some(lease) = long_lease.filter(|_| self.allow_warning(now).is_some()) {
            let [lease, configured] = [lease, self.settings.lease()].map(Duration::from_nanos);
            let limit =
                "`max_lease_duration` limits that wait, but longer stalls then end the lease";
            warn_of_long_wait(&self.settings.me, lease, configured, limit);
        }
    }

    /// The followers of this leader have changed. If its predecessor is among them, that node had not crashed.
    #[cold]
    pub(super) fn note_followers(&mut self, now: Timestamp) {
        let Some(lapses) = self.warnings.known_lapses() else {
            return;
        };
        let is_live = |index: usize| self.peers.get(index).is_some_and(|it| it.progress.live);
        if let Some((_, since)) = lapses.replaced.take_if(|(index, _)| is_live(*index)) {
            let gap = Duration::from_nanos(now.since(since));
            (lapses.dropouts).on_leader_returned(now.instant(self.settings.origin), gap);
        }
    }

    /// Warns of a repeated dropout, if one has just ended. The owner calls this after a new state, because only the owner knows whether
    /// a replica's `promise_setting` controls the lease.
    #[cold]
    pub(crate) fn warn_of_dropout(&mut self, promise_setting: Option<&str>) {
        let lapses = self.warnings.known_lapses();
        let Some(gap) = lapses.and_then(|it| it.unlogged_gap.take()) else {
            return;
        };
        let settings = &self.settings;
        let dropout = Dropout {
            gap,
            heartbeat_interval: Duration::from_nanos(settings.heartbeat_interval),
            usable: settings.sure_millisecond as f64 / MILLISECOND as f64,
        };
        let timeout = settings.election_timeout.min(settings.leadership_timeout);
        let max_lease = Duration::from_nanos(settings.lease().saturating_add(settings.max_extra));
        let change = dropout.promise(Duration::MAX).map(|promise| {
            let millis = promise.as_millis();
            // A lease with a custom duration grows only if its limit is set too.
            let limit = match promise < max_lease && settings.max_extra > 0 {
                true => format!(" with `max_lease_duration` at {}ms", max_lease.as_millis()),
                false => String::new(),
            };
            match promise_setting {
                Some(name) => format!("{name}={millis}ms"),
                None if promise <= Duration::from_nanos(timeout) => {
                    format!("`lease_duration` to {millis}ms{limit}")
                }
                None => format!(
                    "`lease_duration` to {millis}ms{limit}, and `election_timeout` and `leadership_timeout` to at least {millis}ms"
                ),
            }
        });
        dropout.warn(&settings.me, change);
    }
}
