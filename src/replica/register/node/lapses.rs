//! Notices a failover that has waited for an extended promise, and a lease that a dropout has expired.

use std::time::{Duration, Instant};

use super::{RegisterNode, ReplicaId};
use crate::diagnostics::lease_log::{Dropout, DropoutLog, MAX_DROPOUT, warn_of_long_wait};
use crate::register_election::Settings;
use crate::runtime::clock::now;

#[derive(Default)]
pub(super) struct Lapses {
    open: Option<Lapse>,
    dropouts: DropoutLog,
}

/// A lease that has expired, for a reason that is not known yet.
enum Lapse {
    /// This replica's own lease, which was last renewed at this time.
    Own(Instant),
    /// The lease of the leader that this replica replaced at this time.
    Replaced(ReplicaId, Instant),
}

impl Lapses {
    /// This leader's lease has expired, because a standby did not answer.
    pub(super) fn on_expiry(&mut self, at: Instant, promise: Duration, settings: &Settings) {
        let lease = promise.mul_f64(usable_part(settings));
        self.open = at.checked_sub(lease).map(Lapse::Own);
    }

    /// Another warning explains the last expiry.
    pub(super) fn dismiss(&mut self) {
        self.open = None;
    }
}

impl RegisterNode {
    /// This replica has replaced a leader that did not hand over.
    pub(super) fn explain_failover(&mut self, at: Instant, leader: ReplicaId) {
        if let Some((promise, configured)) = self.election.awaited_long_promise() {
            let name = self.config.name("promise");
            let limit = format!("a lease grows to at most 16 times {name}");
            warn_of_long_wait(&self.me, promise, configured, &limit);
        }
        self.log.lapses.open = Some(Lapse::Replaced(leader, at));
    }

    #[inline]
    pub(super) fn warn_of_dropout(&mut self) {
        if self.log.lapses.open.is_some() {
            self.check_lapse(now());
        }
    }

    #[cold]
    fn check_lapse(&mut self, time: Instant) {
        let lapses = &mut self.log.lapses;
        match &lapses.open {
            Some(Lapse::Own(renewed_at)) if self.state.leader.is_some() => {
                let dropout = Dropout {
                    gap: time - *renewed_at,
                    heartbeat_interval: self.settings.promise / 5,
                    usable: usable_part(&self.settings),
                };
                lapses.open = None;
                if lapses.dropouts.on_expiry(time, dropout.gap) {
                    let name = self.config.name("promise");
                    let change = |it: Duration| format!("{name}={}ms", it.as_millis());
                    let promise = dropout.promise(self.settings.longest_promise());
                    dropout.warn(&self.me, promise.map(change));
                }
            }
            Some(Lapse::Replaced(leader, at)) => {
                let gap = time - *at;
                if gap > MAX_DROPOUT || self.election.followers().any(|it| it == leader) {
                    lapses.dropouts.on_leader_returned(time, gap);
                    lapses.open = None;
                }
            }
            Some(Lapse::Own(_)) | None => {}
        }
    }
}

fn usable_part(settings: &Settings) -> f64 {
    1.0 - f64::from(settings.clock_drift) / 100.0
}
