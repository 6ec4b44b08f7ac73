//! How earlier handovers delay the next one to the same peer, and when they stop counting.
//!
//! Without a backoff, a preferred node that cannot win, or that crashes again and again, would disturb the cluster forever. But the peer
//! serves its backoff whether or not a handover is wanted, so an unfit leader does not wait for a peer that has long been healthy.

use super::Election;
use super::peer::{Extra, Peer};
use super::timestamp::{Nanos, Timestamp};
use crate::types::id::Id;

/// The wait before another transfer to a preferred node doubles up to this often.
const MAX_DOUBLINGS: u32 = 10;

/// A node that has resigned does not get leadership back for this many election timeouts: it was drained, or cannot do the work.
const RESIGNED_TIMEOUTS: Nanos = 32;

/// The time before a handover was wanted counts only if the peer has been healthy for this many election timeouts. A shorter period may
/// be part of a flapping health check.
const STEADY_TIMEOUTS: Nanos = 32;

/// A leader counts as stable once it has led for this multiple of the wait before a transfer to it.
const STABLE_WAITS: Nanos = 60;

/// A peer's failures are forgotten when its health has not changed for this many election timeouts. That is far longer than a
/// supervisor waits between two restarts, so a crash loop stays known.
const PROBATION_TIMEOUTS: Nanos = 3_600;

/// The health of a peer with which a transfer may have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Probation {
    /// The last transfer, failure or change of `is_healthy`.
    pub(super) since: Timestamp,
    /// Whether the peer is alive and fit.
    is_healthy: bool,
}

impl Probation {
    pub(super) fn new(since: Timestamp) -> Self {
        Self {
            since,
            is_healthy: false,
        }
    }
}

/// How long a peer must be healthy before the leader hands over to it unasked.
fn transfer_wait(timeout: Nanos, extra: &Extra) -> Nanos {
    // The first crash is free, because it can happen to any node.
    let crashes = extra.short_leaderships.saturating_sub(1);
    let doublings = extra.transfer_attempts.saturating_add(crashes);
    timeout << doublings.min(MAX_DOUBLINGS)
}

impl<I: Id> Peer<I> {
    pub(super) fn has_just_resigned(&self, now: Timestamp, timeout: Nanos) -> bool {
        let resigned_at = self.extra().resigned_at;
        resigned_at.is_some_and(|at| now.since(at) < timeout * RESIGNED_TIMEOUTS)
    }

    /// Whether earlier handovers still keep the leader from handing over to this peer unasked. The peer must have been healthy at
    /// the last `update_probation`.
    pub(super) fn is_backing_off(&self, now: Timestamp, timeout: Nanos) -> bool {
        let wait = transfer_wait(timeout, self.extra());
        let preferred_since = self.extra().preferred_since;
        let is_served = preferred_since.is_some_and(|since| now.since(since) >= wait);
        let steady = wait.max(timeout * STEADY_TIMEOUTS);
        let is_unproven = |it: Probation| !is_served && now.since(it.since) < steady;
        self.has_just_resigned(now, timeout) || self.extra().probation.is_some_and(is_unproven)
    }

    /// Restarts the backoff if the peer's health has changed, and forgets old failures.
    pub(super) fn update_probation(&mut self, now: Timestamp, timeout: Nanos) {
        let Some(probation) = self.extra().probation else {
            return;
        };
        let is_healthy = self.may_succeed();
        if now.since(probation.since) >= timeout.saturating_mul(PROBATION_TIMEOUTS) {
            self.update_extra(|extra| {
                (extra.transfer_attempts, extra.short_leaderships) = (0, 0);
                extra.probation = None;
            });
        } else if is_healthy != probation.is_healthy {
            let since = now;
            self.update_extra(|extra| extra.probation = Some(Probation { since, is_healthy }));
        }
    }
}

impl<I: Id> Election<I> {
    /// Assesses the previous leader once it is gone. If it led for a long time, it counts as stable, and the wait
    /// before the next transfer to it is reset.
    ///
    /// Without this, a preferred node that crashes twice a minute would cost 240 leader changes an hour (muninndb#531).
    pub(super) fn judge_last_leader(&mut self, now: Timestamp) {
        let timeout = self.settings.election_timeout;
        for peer in &mut self.peers {
            let extra = peer.extra();
            let Some(since) = extra.leads_since else {
                continue;
            };
            let is_stable = now.since(since) >= transfer_wait(timeout, extra) * STABLE_WAITS;
            peer.update_extra(|extra| {
                extra.leads_since = None;
                extra.short_leaderships = if is_stable {
                    0
                } else {
                    extra.short_leaderships.saturating_add(1)
                };
                extra.probation = (!is_stable).then(|| Probation::new(now));
            });
        }
    }
}
