//! [`HostHealth`]: when a leader that keeps stalling hands over.
//!
//! Each stall lengthens the lease, so without this rule the job would stay on a host that swaps or is throttled. A leader cannot tell such
//! a host from a job that blocks its thread, or from an overload that all hosts share. So it tries one handover, and learns from what
//! follows. A node judges only itself, by its own late timers: silent peers may be the ones that stall. Nothing here matters for safety.
//!
//! The methods take the configured lease as `lease`.

use std::time::Duration;

use crate::election::timestamp::{MILLISECOND, Nanos, Timestamp};
use crate::types::id::Id;

/// A leader hands over once two or more stalls add up to this many leases.
const HANDOVER_LEASES: Nanos = 6;

/// A handover begins at most this many leases after a stall. If no successor was ready by then, it waits for the next stall.
const RECENT_LEASES: Nanos = 20;

/// The time between two stalls forgives this fraction of its length.
const FORGIVEN_PART: Nanos = 20;

/// A new leader may take the inherited lease for that of a single stall, and shorten it at once. So a short lease shows that the trouble
/// has ended only after this many leases.
const INHERITED_LEASES: Nanos = 60;

/// A node that has handed over claims no priority until it has not stalled for this many leases. By then, a long lease has shrunk.
const RECOVERY_LEASES: Nanos = 360;

/// The recovery doubles with each relapse, up to this often. Otherwise a preferred host with an hourly backup would keep taking the job back.
const MAX_DOUBLINGS: u8 = 8;

/// After the second attempt that no successor has completed, the leader waits for this many leases, and then for twice as many each time.
const RETRY_LEASES: Nanos = 60;

/// A *try* is a handover that a successor has completed. A node has one in this time. With more, a job that blocks its thread for part of each run would never finish.
const DAY: Nanos = 24 * 60 * 60 * 1_000 * MILLISECOND;

/// A node's role during a stall.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StalledAs {
    Leader,
    /// The node follows a leader that needs no long lease, so neither the job nor a shared overload explains the stall.
    FollowerOfStableLeader,
    Other,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct HostHealth {
    /// When the last stall ended. `None` once the node has recovered.
    stalled_at: Option<Timestamp>,
    /// The time that was lost and not forgiven at `stalled_at`, and whether it took more than one stall.
    lost: Nanos,
    is_repeated: bool,
    has_stalled_as_leader: bool,
    /// When this leader inherited a long lease, which shows that its predecessor had the same trouble. `None` once the lease has shrunk.
    inherited_at: Option<Timestamp>,
    /// When the last handover began. `None` after a day.
    tried_at: Option<Timestamp>,
    /// The handovers that this leader has begun, and those that this node has completed.
    attempts: u8,
    handovers: u8,
    has_used_try: bool,
    is_recovering: bool,
    /// The handover waits for a scheduled run, which can end long after the last stall.
    is_deferred: bool,
}

impl HostHealth {
    /// This node has stalled until now. Only a stall that the configured lease would not have survived counts.
    pub(super) fn on_stall(&mut self, now: Timestamp, stall: Nanos, role: StalledAs, lease: Nanos) {
        let since = self.stalled_at.map_or(Nanos::MAX, |at| now.since(at));
        // Each input that has waited reports the same stall again.
        if stall < lease * 4 / 5 || since < stall {
            return;
        }
        let before = self.lost.saturating_sub((since - stall) / FORGIVEN_PART);
        // Without a limit, a leader that had no successor during a bad hour would hand over at one stall many hours later.
        let limit = lease * RECOVERY_LEASES / FORGIVEN_PART;
        self.lost = before.saturating_add(stall).min(limit);
        (self.stalled_at, self.is_repeated) = (Some(now), before > 0);
        self.has_stalled_as_leader |= role == StalledAs::Leader;
        if role == StalledAs::FollowerOfStableLeader && self.keeps_stalling(now, lease) {
            // The host is to blame, so another handover would help again.
            self.has_used_try = false;
        }
    }

    /// This node succeeds another leader.
    pub(super) fn on_elected(&mut self, now: Timestamp, inherits_long_lease: bool, priority: u64) {
        // A preferred node that is replaced during a stall returns within seconds, and inherits the lease that its own stall has caused.
        let is_own_trouble = self.has_stalled_as_leader && priority > 0;
        self.inherited_at = (inherits_long_lease && !is_own_trouble).then_some(now);
        (self.lost, self.is_repeated, self.attempts) = (0, false, 0);
        self.is_deferred = false;
    }

    /// No delay lengthens this leader's lease at the moment.
    pub(super) fn on_short_lease(&mut self, now: Timestamp, lease: Nanos) {
        (self.inherited_at).take_if(|at| now.since(*at) >= lease * INHERITED_LEASES);
    }

    /// This leader puts off the handover that it [wants](Self::wants_handover), and keeps wanting it until the host has recovered.
    /// Otherwise runs that follow each other, and that each outlast the last stall, would keep the work on this host for good.
    pub(super) fn on_deferral(&mut self) {
        self.is_deferred = true;
    }

    /// This leader begins the handover that it [wants](Self::wants_handover).
    pub(super) fn on_handover<I: Id>(&mut self, now: Timestamp, node: &I, successor: &I) {
        (self.tried_at, self.attempts) = (Some(now), self.attempts.saturating_add(1));
        self.is_deferred = false;
        let lost = Duration::from_nanos(self.lost);
        tracing::warn!(
            ?node,
            "this node keeps stalling, so it hands over to {successor:?} after losing {lost:.1?} or more: check its host for swapping and CPU throttling, and its job for calls that block the thread"
        );
    }

    /// Another node leads, which completes a handover that has begun.
    pub(super) fn on_following(&mut self) {
        (self.inherited_at, self.is_deferred) = (None, false);
        // Once the stalls are over, the change of the leader has another cause.
        if std::mem::take(&mut self.attempts) > 0 && self.stalled_at.is_some() {
            self.handovers = self.handovers.saturating_add(1);
            (self.has_used_try, self.is_recovering) = (true, true);
            (self.lost, self.is_repeated) = (0, false);
        }
    }

    /// Forgets old stalls and tries. Call it in every role, or a leader would keep hiding its priority.
    pub(super) fn expire(&mut self, now: Timestamp, lease: Nanos) {
        if self.tried_at.take_if(|at| now.since(*at) >= DAY).is_some() {
            (self.attempts, self.handovers, self.has_used_try) = (0, 0, false);
        }
        let relapses = self.handovers.saturating_sub(1).min(MAX_DOUBLINGS);
        let recovery = (lease * RECOVERY_LEASES) << relapses;
        if self.stalled_at.is_none_or(|at| now.since(at) >= recovery) {
            (self.stalled_at, self.lost, self.is_repeated) = (None, 0, false);
            (self.has_stalled_as_leader, self.is_recovering) = (false, false);
            self.is_deferred = false;
        }
    }

    /// Whether this leader should hand over, if it has a successor.
    pub(super) fn wants_handover(&self, now: Timestamp, lease: Nanos) -> bool {
        // Each attempt restarts the job, even if nobody takes over.
        let doublings = self.attempts.checked_sub(2);
        let pause = doublings.map_or(0, |it| {
            (lease * RETRY_LEASES).saturating_mul(2_u64.saturating_pow(it.into()))
        });
        (self.is_deferred || self.keeps_stalling(now, lease))
            && self.inherited_at.is_none()
            && !self.has_used_try
            && self.tried_at.is_none_or(|at| now.since(at) >= pause)
    }

    fn keeps_stalling(&self, now: Timestamp, lease: Nanos) -> bool {
        let is_recent = |at| now.since(at) <= lease * RECENT_LEASES;
        self.is_repeated
            && self.lost >= lease * HANDOVER_LEASES
            && self.stalled_at.is_some_and(is_recent)
    }

    /// The priority that this node claims. With the configured one, a preferred node would take the job back at once.
    pub(super) fn priority(&self, configured: u64) -> u64 {
        if self.is_recovering { 0 } else { configured }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    const LEASE: Nanos = 500 * MILLISECOND;
    const MINUTE: u64 = 60_000;
    const HOUR: u64 = 60 * MINUTE;

    /// What happens to a node. Durations are in milliseconds.
    #[derive(Clone, Copy, Debug)]
    enum Event {
        Stalls(u64, StalledAs),
        /// The last stall is reported again, a millisecond later.
        Echoes(u64),
        Runs(u64),
        /// The node is elected with this priority, and inherits a long lease.
        Inherits(u64),
        Elected,
        LeaseShrinks,
        Defers,
        BeginsHandover,
        Follows,
    }
    use Event::*;
    use StalledAs::{FollowerOfStableLeader, Leader, Other};

    const SPELL: &[Event] = &[Stalls(1_500, Leader); 2];
    const LEAVES: &[Event] = &[SPELL[0], SPELL[1], BeginsHandover, Follows];
    const RELAPSES: &[Event] = &[Stalls(1_500, FollowerOfStableLeader); 2];

    fn after(events: &[&[Event]]) -> (HostHealth, Timestamp) {
        let origin = Instant::now();
        let (mut health, mut now) = (HostHealth::default(), Timestamp::new(origin, origin));
        for event in events.concat() {
            match event {
                Stalls(time, role) => {
                    now = now + time * MILLISECOND;
                    health.on_stall(now, time * MILLISECOND, role, LEASE);
                }
                Echoes(time) => {
                    now = now + MILLISECOND;
                    health.on_stall(now, (time + 1) * MILLISECOND, Leader, LEASE);
                }
                Runs(time) => now = now + time * MILLISECOND,
                Inherits(priority) => health.on_elected(now, true, priority),
                Elected => health.on_elected(now, false, 0),
                LeaseShrinks => health.on_short_lease(now, LEASE),
                BeginsHandover => health.on_handover(now, &1_u8, &2),
                Defers => health.on_deferral(),
                Follows => health.on_following(),
            }
            health.expire(now, LEASE);
        }
        (health, now)
    }

    fn assert_handovers(cases: &[(&[&[Event]], bool)]) {
        for (events, expected) in cases {
            let (health, now) = after(events);
            assert_eq!(health.wants_handover(now, LEASE), *expected, "{events:?}");
        }
    }

    #[test]
    fn a_leader_hands_over_once_its_stalls_add_up_to_six_leases() {
        let stall = |time| Stalls(time, Leader);
        assert_handovers(&[
            (&[SPELL], true),
            (&[&[stall(1_500), stall(1_499)]], false),
            (&[&[stall(400); 8]], true),
            (&[&[stall(399); 100]], false),
            (&[&[stall(7_000)]], false),
            (&[&[stall(7_000), Echoes(7_000)]], false),
            (&[&[stall(2_000), Runs(20_000), stall(2_000)]], true),
            (&[&[stall(2_000), Runs(20_020), stall(2_000)]], false),
            (&[&[stall(2_000), Runs(40_000), stall(7_000)]], false),
            (&[SPELL, &[Runs(10_000)]], true),
            (&[SPELL, &[Runs(10_001)]], false),
            (
                &[&[stall(5_000); 100], &[Runs(140_000), stall(1_000)]],
                true,
            ),
            (
                &[&[stall(5_000); 100], &[Runs(140_020), stall(1_000)]],
                false,
            ),
            (
                &[&[Stalls(1_500, Other); 9], &[Elected, stall(1_500)]],
                false,
            ),
        ]);
    }

    #[test]
    fn a_deferred_handover_is_wanted_until_the_host_has_recovered() {
        let minor = Stalls(400, Leader);
        assert_handovers(&[
            (&[SPELL, &[Defers, Runs(3 * MINUTE - 1)]], true),
            (&[SPELL, &[Defers, Runs(3 * MINUTE)]], false),
            (&[SPELL, &[Defers, Runs(2 * MINUTE), minor]], true),
            (&[SPELL, &[Defers, BeginsHandover, Runs(MINUTE)]], false),
            (&[SPELL, &[Defers, Follows, Elected]], false),
        ]);
    }

    #[test]
    fn a_leader_stays_if_its_predecessor_had_the_same_trouble() {
        let replaced = &[Stalls(700, Leader), Follows][..];
        assert_handovers(&[
            (&[&[Inherits(0)], SPELL], false),
            (&[&[Inherits(9)], SPELL], false),
            (&[&[Inherits(0), Runs(29_999), LeaseShrinks], SPELL], false),
            (&[&[Inherits(0), Runs(30_000), LeaseShrinks], SPELL], true),
            (&[&[Inherits(0), Runs(HOUR)], SPELL], false),
            (&[replaced, &[Inherits(0)], SPELL], false),
            (&[replaced, &[Inherits(9)], SPELL], true),
            (&[replaced, &[Runs(3 * MINUTE), Inherits(9)], SPELL], false),
            (&[&[Stalls(700, Other), Inherits(9)], SPELL], false),
        ]);
    }

    #[test]
    fn the_try_returns_after_a_day_or_when_the_host_is_to_blame() {
        assert_handovers(&[
            (&[LEAVES, &[Runs(23 * HOUR), Elected], SPELL], false),
            (&[LEAVES, &[Runs(24 * HOUR), Elected], SPELL], true),
            (&[LEAVES, RELAPSES, &[Elected], SPELL], true),
            (
                &[LEAVES, &[Stalls(1_500, Other); 9], &[Elected], SPELL],
                false,
            ),
            (
                &[
                    LEAVES,
                    &[Stalls(7_000, FollowerOfStableLeader), Elected],
                    SPELL,
                ],
                false,
            ),
            (
                &[
                    LEAVES,
                    &[Stalls(1_000, FollowerOfStableLeader), Runs(20_000)].repeat(9),
                    &[Elected],
                    SPELL,
                ],
                false,
            ),
            // Neither an abandoned attempt nor a failover is a try.
            (
                &[
                    SPELL,
                    &[BeginsHandover, Runs(3 * MINUTE), Follows, Elected],
                    SPELL,
                ],
                true,
            ),
            (&[SPELL, &[Follows, Elected], SPELL], true),
        ]);
    }

    #[test]
    fn attempts_that_nobody_completes_become_rarer() {
        let stalls_for = |seconds| vec![Stalls(1_000, Leader); seconds];
        assert_handovers(&[
            (&[SPELL, &[BeginsHandover]], true),
            (&[SPELL, &[BeginsHandover; 2], &stalls_for(29)], false),
            (&[SPELL, &[BeginsHandover; 2], &stalls_for(30)], true),
            (&[SPELL, &[BeginsHandover; 4], &stalls_for(119)], false),
            (&[SPELL, &[BeginsHandover; 4], &stalls_for(120)], true),
            (
                &[SPELL, &[BeginsHandover; 300], &[Runs(23 * HOUR)], SPELL],
                false,
            ),
            (
                &[SPELL, &[BeginsHandover; 300], &[Runs(24 * HOUR)], SPELL],
                true,
            ),
        ]);
    }

    #[test]
    fn the_priority_returns_after_a_calm_time_that_doubles_with_each_relapse() {
        let relapse = [RELAPSES, &[Runs(13 * HOUR), Elected], LEAVES].concat();
        let cases: &[(&[&[Event]], u64)] = &[
            (&[SPELL, &[BeginsHandover]], 0),
            (&[SPELL, &[Follows]], 0),
            (&[LEAVES], 3),
            (&[LEAVES, &[Elected]], 3),
            (&[LEAVES, &[Runs(2 * MINUTE), Stalls(399, Other)]], 1),
            (&[LEAVES, &[Runs(2 * MINUTE), Stalls(400, Other)]], 3),
            (&[LEAVES, &[Runs(3 * MINUTE), Stalls(400, Other)]], 0),
            (&[LEAVES, &relapse], 6),
            (&[LEAVES, &relapse.repeat(2)], 12),
            (&[LEAVES, &relapse.repeat(300)], 768),
            (&[LEAVES, &relapse, &[Runs(24 * HOUR), Elected], LEAVES], 3),
        ];
        for (events, expected) in cases {
            let (mut health, now) = after(events);
            let minutes = (0..10_000).find(|minutes| {
                health.expire(now + minutes * MINUTE * MILLISECOND, LEASE);
                health.priority(9) == 9
            });
            assert_eq!(minutes, Some(*expected), "{events:?}");
        }
    }

    #[test]
    fn nothing_remains_after_a_calm_day() {
        let (health, _) = after(&[&[Inherits(0)], LEAVES, &[Runs(24 * HOUR)]]);
        assert_eq!(health, HostHealth::default());
    }
}
