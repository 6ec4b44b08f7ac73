//! Plans in which the leader's host degrades, and the promise that the job leaves that host (`src/config.md`).

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus as Rng;
use rand::{RngExt, SeedableRng};

use crate::allowances::{Judge, PROMISE};
use crate::check;
use crate::plan::{Event, Features, Plan, Target, Work, millis};
use crate::rules::{Quality, Violation};
use crate::scenarios::{QUICK, SECOND, plan};
use crate::timeline::{Span, ms};

/// A leader leaves once its stalls add up to six promises. Stalls that exceed the promise and keep growing reach that well within this count.
const MAX_LONG_STALLS: usize = 8;

/// Replaces the events of one plan in 32. These choices have a generator of their own.
pub(crate) fn add(mut plan: Plan) -> Plan {
    if plan.seed % 32 != 10 {
        return plan;
    }
    let rng = &mut Rng::seed_from_u64(plan.seed.rotate_left(32) ^ 3);
    plan.replicas = plan.replicas.max(2);
    plan.features.job.get_or_insert(Work::Quick);
    // Most plans have shares, with which the promise stays short.
    if rng.random_bool(0.7) {
        (plan.features.share_job, plan.features.key_requests) = (None, None);
    }
    plan.events = stalls(millis(rng, 1_000, 5_000), millis(rng, 1_000, 3_000));
    plan
}

/// The first stall extends the lease without expiring it, and each later one is short enough for the extended lease.
fn stalls(longest: Duration, gap: Duration) -> Vec<(Duration, Event)> {
    let (mut events, mut pause, mut stall) = (Vec::new(), 3 * SECOND, ms(330));
    for _ in 0..MAX_LONG_STALLS + 4 {
        events.push((pause, Event::Stall(Target::SlowHost, stall)));
        (pause, stall) = (stall + gap, longest.min(stall * 13 / 10));
    }
    events
}

impl Judge<'_> {
    /// After [`MAX_LONG_STALLS`], a degrading host admits no new work, unless no other replica is fit.
    pub(crate) fn find_kept_slow_host(&self) -> Option<Violation> {
        let timeline = self.timeline;
        let mut stalls = timeline.faults.iter().filter(
            |it| matches!(it.event, Event::Stall(Target::SlowHost, time) if time >= PROMISE),
        );
        let first = stalls.clone().nth(MAX_LONG_STALLS)?;
        let (host, late) = (
            first.victim?,
            Span(first.span.0, stalls.next_back()?.span.1),
        );
        let is_fit = |other: &_| *other != host && timeline.times_unfit(*other).is_empty();
        if self.plan.features.has_shares() || !timeline.lives.keys().any(is_fit) {
            return None;
        }
        let mut kept = timeline.leases_of(None).filter(|(id, _)| id.0 == host);
        let (id, first) = kept.find_map(|(id, it)| Some((id, it.open().within(late)?)))?;
        let last = kept.filter_map(|(_, it)| it.open().within(late)).last();
        let excess = Span(first.0, last.unwrap_or(first).1);
        let text = format!("{id:?} still worked in {late:?}, after {MAX_LONG_STALLS} long stalls");
        Some(Violation::new(Quality::KeptSlowHost, text).with_excess(excess))
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_job_drains_and_leaves_a_degrading_host() {
    let features = Features {
        job: QUICK,
        ..Features::default()
    };
    let ledger = check(&Plan {
        events: stalls(2 * SECOND, SECOND),
        ..plan(features, &[])
    });
    let (history, timeline) = (ledger.history(), ledger.timeline());
    let leases = Vec::from_iter(timeline.leases_of(None));
    let is_handover = matches!(&leases[..], [(old, first), (new, _)] if old.0 != new.0 && first.drained_at.is_some());
    assert!(is_handover, "{history}");
}
