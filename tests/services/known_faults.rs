//! The faults of the library that are known and not fixed. Unlike an allowance, an entry is counted, and must go once its seed passes.

use crate::allowances::Judge;
use crate::plan::{Event, Plan, Work};
use crate::rules::{Quality, Rule, Violation};
use crate::timeline::{Span, ms};
use crate::verdict::Tally;
use crate::world::World;

pub(crate) struct KnownFault {
    pub(crate) situation: &'static str,
    /// A seed whose [plan](Plan::random) shows the fault.
    pub(crate) seed: u64,
    /// The seed of the world's random delays in that plan. A fault that is a race shows only under some of them.
    delays: u64,
    /// The type keeps faults of safety off the list.
    rule: Quality,
    /// When a run is in the situation. A violation matches only if one of these spans contains its whole excess.
    times: fn(&Judge<'_>) -> Vec<Span>,
}

pub(crate) const KNOWN_FAULTS: &[KnownFault] = &[
    KnownFault {
        situation: "a request that hangs behind a register's only lock delays a handover for up to 15 s after the outage, instead of 8 s",
        seed: 101_565_267,
        delays: 101_565_267,
        rule: Quality::StuckHandover,
        times: hangs_behind_one_lock,
    },
    KnownFault {
        situation: "a renewal that hangs at the end of a drain pauses the job until its timeout, although the handover then succeeds",
        seed: 3_105_043,
        delays: 3_105_043,
        rule: Quality::PausedLeader,
        times: hangs_after_drain,
    },
    KnownFault {
        situation: "an unfit leader warns that no replica is fit, while the fit ones have not yet recovered from an outage of the register",
        seed: 500_000_017,
        delays: 500_000_030,
        rule: Quality::OverlookedFitReplica,
        times: outages_after_recovery_of_leader,
    },
    KnownFault {
        situation: "a leader whose successor is late on a slow register tries to lead again, which pauses a share for about a second longer",
        seed: 62_486_093,
        delays: 62_486_094,
        rule: Quality::PausedShare,
        times: handovers_on_slow_register,
    },
    KnownFault {
        situation: "with one write per second, a new leader cannot remove its stopped predecessor from the standbys before its lease ends",
        seed: 53_446_146,
        delays: 53_446_146,
        rule: Quality::EarlyCut,
        times: waits_for_second_write,
    },
    KnownFault {
        situation: "a stopping leader whose scheduled run has taken almost 10 s blames the register's rate limit for the whole wait",
        seed: 53_447_544,
        delays: 53_447_544,
        rule: Quality::NeedlessWarning,
        times: tenth_seconds_of_stops,
    },
];

/// From the third attempt on, which begins after 3 s, a replica keeps waiting for 15 s. The lock queues all retries behind that attempt.
fn hangs_behind_one_lock(judge: &Judge<'_>) -> Vec<Span> {
    let faults = judge.timeline.faults.iter();
    faults
        .filter(|_| judge.plan.access.has_one_lock)
        .filter(|it| judge.effect(it).1 > it.span.1 && it.span.length() >= ms(3_000))
        .map(|it| it.span.extended(ms(15_000)))
        .collect()
}

/// From the end of the work to the release of the lease, for as long as a request of that leader can hang.
fn hangs_after_drain(judge: &Judge<'_>) -> Vec<Span> {
    let mut times = Vec::new();
    for (leader, lease) in judge.drains() {
        let wait = Span(judge.in_use(leader, lease).1, lease.span.1);
        let faults = judge.timeline.faults.iter();
        let hangs = faults
            .filter(|it| it.victim.is_none_or(|it| it == leader) && judge.effect(it).1 > it.span.1);
        times.extend(hangs.filter_map(|it| judge.effect(it).within(wait)));
    }
    times
}

/// The replicas reconnect one by one. This is the rest of each outage after a write has succeeded.
fn outages_after_recovery_of_leader(judge: &Judge<'_>) -> Vec<Span> {
    let faults = judge.timeline.faults.iter();
    let outages = faults.filter(|it| it.victim.is_none() && it.event.outage_length().is_some());
    let rest = |outage: Span| {
        let write = judge
            .timeline
            .records
            .iter()
            .find(|it| it.is_answered && outage.meets(Span::at(it.at)))?;
        Some(Span(write.at, outage.1))
    };
    outages.filter_map(|it| rest(judge.effect(it))).collect()
}

/// From the end of a leader's lease, for the time of three requests: its release, its attempt to lead again, and a read.
fn handovers_on_slow_register(judge: &Judge<'_>) -> Vec<Span> {
    let mut times = Vec::new();
    for fault in &judge.timeline.faults {
        let Event::SlowRegister(latency, _) = fault.event else {
            continue;
        };
        let ends = judge.drains().map(|(_, it)| Span::at(it.span.1));
        let ends = ends.filter(|end| fault.span.meets(*end));
        times.extend(ends.map(|end| end.extended(latency * 3)));
    }
    times
}

/// The first second of each lease of a leader, if an earlier leader stops in it.
fn waits_for_second_write(judge: &Judge<'_>) -> Vec<Span> {
    let timeline = judge.timeline;
    let seconds = timeline.leases_of(None).filter_map(|(id, lease)| {
        let second = Span::at(lease.span.0).extended(ms(1_000));
        let mut earlier = timeline
            .leases_of(None)
            .filter(|it| it.0.0 != id.0 && it.0.2 < id.2);
        let stops = |pid| {
            timeline.lives[&pid]
                .ended_at
                .is_some_and(|at| second.meets(Span::at(at)))
        };
        earlier.any(|it| stops(it.0.0)).then_some(second)
    });
    seconds.filter(|_| judge.plan.has_write_limit).collect()
}

/// When a stopping replica logs what its handover is waiting for.
fn tenth_seconds_of_stops(judge: &Judge<'_>) -> Vec<Span> {
    let has_slow_runs = judge.plan.features.schedule == Some(Work::Slow);
    let stops = (judge.timeline.lives.values()).filter_map(|it| it.asked_to_stop_at);
    stops
        .filter(|_| judge.plan.has_write_limit && has_slow_runs)
        .map(|at| Span::at(at + ms(10_000)).extended(ms(100)))
        .collect()
}

impl KnownFault {
    pub(crate) fn matches(&self, judge: &Judge<'_>, violation: &Violation) -> bool {
        let (Rule::Quality(rule), Some(excess)) = (violation.rule, violation.excess) else {
            return false;
        };
        let contains_excess = |it: &Span| it.within(excess) == Some(excess);
        rule == self.rule && (self.times)(judge).iter().any(contains_excess)
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_seed_of_each_known_fault_shows_that_fault_and_no_other() {
    for fault in KNOWN_FAULTS {
        let seed = fault.seed;
        let shows_fault = |delays: &u64| {
            let plan = Plan {
                seed: *delays,
                ..Plan::random(seed)
            };
            let ledger = World::run(plan.clone());
            let tally = Tally::of(&plan, &ledger);
            assert!(tally.is_clean(), "{}\n{tally}", ledger.history());
            tally.matches_of(fault) == 1
        };
        assert!(
            shows_fault(&fault.delays),
            "seed {seed} no longer shows its fault: remove the entry if the fault is fixed, or pin other delays, such as {:?}",
            (seed..seed + 30).find(shows_fault)
        );
    }
}
