//! Explains a slow or repeated failover, for peer lists and for registers: the wait for an extended lease, and the network dropouts that
//! keep expiring a lease.
//!
//! Absent here: how each election notices these events, and the clock.

use std::time::{Duration, Instant};

use crate::diagnostics::rate_limit::{CALM_PERIOD, FaultLog};
use crate::types::id::Id;

/// A longer silence is an outage. A lease that bridges it would slow down every failover too much.
pub(crate) const MAX_DROPOUT: Duration = Duration::from_secs(10);

/// Advice is rounded up to this step. It is also the longest heartbeat interval that a replica derives from its promise.
const STEP: Duration = Duration::from_millis(100);

/// Logs that this node has replaced a silent leader only after `lease`. `limit` names the setting that bounds this wait.
pub(crate) fn warn_of_long_wait<I: Id>(
    node: &I,
    lease: Duration,
    configured: Duration,
    limit: &str,
) {
    tracing::warn!(
        ?node,
        "the failover has waited for a lease of {lease:?} instead of {configured:?}, because delays had extended it: {limit}"
    );
}

/// Counts the leases that have expired although their leader kept running.
#[derive(Clone, Debug, Default)]
pub(crate) struct DropoutLog {
    expired_at: Option<Instant>,
    warnings: FaultLog,
}

impl DropoutLog {
    /// The leader that this node has replaced is back after `gap`. If only a leader's own expiries counted, dropouts that move the job
    /// would have to hit one node twice before any warning.
    pub(crate) fn on_leader_returned(&mut self, now: Instant, gap: Duration) {
        if gap <= MAX_DROPOUT {
            self.expired_at = Some(now);
        }
    }

    /// This node's lease has expired during a `gap` in the answers, which has just ended. Returns whether to warn.
    pub(crate) fn on_expiry(&mut self, now: Instant, gap: Duration) -> bool {
        gap <= MAX_DROPOUT
            && (self.expired_at.replace(now)).is_some_and(|at| now < at + CALM_PERIOD)
            && self.warnings.record_repeat(now).is_some()
    }
}

/// A gap in the answers that has cost a leader its lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dropout {
    /// From the last heartbeat that renewed the lease until the node had a leader again.
    pub(crate) gap: Duration,
    pub(crate) heartbeat_interval: Duration,
    /// The part of a promise that the leader can use, after the allowance for clock drift.
    pub(crate) usable: f64,
}

impl Dropout {
    /// The promise, up to `max`, that bridges this gap. The next dropout can fall less favorably between two heartbeats, at both of its ends.
    pub(crate) fn promise(self, max: Duration) -> Option<Duration> {
        let promise_for = |gap: Duration| {
            let steps = (gap.div_duration_f64(STEP) / self.usable).ceil();
            STEP.saturating_mul(steps as u32)
        };
        let margin = self.heartbeat_interval.max(STEP) * 2;
        (promise_for(self.gap) <= max).then(|| promise_for(self.gap + margin).min(max))
    }

    /// `change` says how to get the promise that bridges the gap. `None`: no setting allows one.
    pub(crate) fn warn<I: Id>(self, node: &I, change: Option<String>) {
        let remedy = match change {
            Some(change) => format!(
                "or set {change}, which would have bridged this gap but also slows down failover"
            ),
            None => "because no allowed promise would have bridged this gap".to_owned(),
        };
        let gap = self.gap.as_millis();
        tracing::warn!(
            ?node,
            "the lease has expired again, after {gap}ms without an answer from the other nodes: unless they have restarted, check the network for dropouts, {remedy}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn only_a_short_gap_within_15_minutes_of_the_last_one_warns() {
        for (gaps, pause, warns) in [
            ([800, 800], 899, true),
            ([800, 800], 900, false),
            ([800, 10_001], 40, false),
            ([10_001, 800], 40, false),
        ] {
            let (start, mut own) = (Instant::now(), DropoutLog::default());
            let mut successor = own.clone();
            assert!(!own.on_expiry(start, ms(gaps[0])));
            successor.on_leader_returned(start, ms(gaps[0]));
            for mut log in [own, successor] {
                let now = start + Duration::from_secs(pause);
                assert_eq!(log.on_expiry(now, ms(gaps[1])), warns, "{gaps:?}, {pause}");
            }
        }
    }

    #[test]
    fn an_hour_of_dropouts_does_not_flood_the_log() {
        let (start, mut log) = (Instant::now(), DropoutLog::default());
        let lines = (0..90).filter(|it| log.on_expiry(start + ms(40_000) * *it, ms(800)));
        assert_eq!(Vec::from_iter(lines), [1, 2, 4, 8, 16, 32, 55, 64, 87]);
    }

    #[test]
    fn the_advice_has_a_margin_unless_that_exceeds_the_limit() {
        for (gap, heartbeat, max, promise) in [
            (800, 100, 15_000, Some(1_200)),
            (800, 20, 15_000, Some(1_200)),
            (800, 400, 15_000, Some(1_800)),
            (800, 100, 1_000, Some(1_000)),
            (901, 100, 1_000, None),
        ] {
            let dropout = Dropout {
                gap: ms(gap),
                heartbeat_interval: ms(heartbeat),
                usable: 0.9,
            };
            assert_eq!(dropout.promise(ms(max)), promise.map(ms), "{dropout:?}");
        }
    }
}
