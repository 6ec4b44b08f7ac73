//! Plans with a wrong clock or a true suspend, and the promise that one wrong clock makes no run early (`src/replica/schedule.md`).

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use rand::rngs::Xoshiro256PlusPlus as Rng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::check;
use crate::plan::{Event, Features, Plan, Target, Work, millis};
use crate::rules::Safety;
use crate::scenarios::{QUICK, SECOND, plan};
use crate::timeline::ms;
use crate::world::World;

const DAY: i64 = 86_400;
const NIGHT: i64 = 8 * 3_600;

/// Within this time after a suspend, the standbys have reported the new date, and a run that was claimed before has begun.
const RESUME: Duration = Duration::from_secs(3);

/// The seconds by which a wall clock has stepped.
#[derive(Clone, Default)]
pub(crate) struct Offset(Arc<AtomicI64>);

impl Offset {
    pub(crate) fn add(&self, seconds: i64) {
        self.0.fetch_add(seconds, Relaxed);
    }

    pub(crate) fn apply<C: Fn() -> SystemTime>(
        &self,
        clock: C,
    ) -> impl Fn() -> SystemTime + use<C> {
        let offset = self.clone();
        move || match offset.0.load(Relaxed) {
            ahead @ 0.. => clock() + Duration::from_secs(ahead.unsigned_abs()),
            behind => clock() - Duration::from_secs(behind.unsigned_abs()),
        }
    }
}

/// Replaces the events of one plan in 16. These choices have a generator of their own.
///
/// A successor needs the reports of two other replicas, and a failing job can move while a third one is away. So a wrong clock gets four.
pub(crate) fn add(mut plan: Plan) -> Plan {
    if plan.seed % 64 < 60 {
        return plan;
    }
    let rng = &mut Rng::seed_from_u64(plan.seed.rotate_left(32) ^ 4);
    plan.features.schedule.get_or_insert(Work::Quick);
    let target = |rng: &mut Rng| match rng.random_range(0..8) {
        index @ 0..5 => Target::Any(index),
        _ => Target::Leader,
    };
    // The pause before each step lets the leader choose its standbys.
    let (kind, pause) = (rng.random_range(0..4), millis(rng, 4_000, 8_000));
    plan.events.clear();
    if kind < 2 {
        plan.events.push((pause, Event::Suspend(NIGHT)));
    }
    if kind > 0 {
        plan.replicas = plan.replicas.max(4);
        let error = *[DAY, DAY, 90, 5, -DAY].choose(rng).unwrap();
        let step = Event::WrongClock(target(rng), error, millis(rng, 100, 20_000));
        plan.events.push((pause, step));
    }
    let change = match rng.random_range(0..3) {
        0 => Event::Kill(target(rng), millis(rng, 100, 3_000)),
        _ => Event::Restart(target(rng)),
    };
    plan.events.push((millis(rng, 0, 5_000), change));
    plan
}

impl Plan {
    pub(crate) fn steps_clocks(&self) -> bool {
        let mut events = self.events.iter();
        events.any(|it| matches!(it.1, Event::WrongClock(..) | Event::Suspend(_)))
    }
}

impl World {
    /// All hosts sleep. Their monotonic clocks stop meanwhile, so only the date moves.
    pub(crate) fn suspend(&self, seconds: i64) {
        self.slept.add(seconds);
        self.resumed_at.set(Some(self.clock()()));
    }

    /// A run for this time begins.
    pub(crate) fn check_time_of_run(&self, time: SystemTime) {
        let (now, period) = (self.clock()(), Duration::from_secs(self.plan.period));
        if time > now {
            let text = format!("{time:?} is not due yet");
            self.ledger.fail(Safety::EarlyRun, text);
        }
        let is_stale = |resumed_at| time + period < resumed_at && resumed_at + RESUME < now;
        if self.resumed_at.get().is_some_and(is_stale) && !self.plan.features.runs_each_missed {
            let text = format!("{time:?} runs at {now:?}, as if there had been no suspend");
            self.ledger.fail(Safety::StaleRun, text);
        }
    }
}

/// Returns the history of a schedule on this many replicas. The ledger has checked that no run was early.
fn history(replicas: usize, events: &[(u32, Event)]) -> String {
    let features = Features {
        schedule: QUICK,
        ..Features::default()
    };
    // A takeover is then quicker than a report.
    let (latency, register_latency) = (ms(20), ms(1));
    check(&Plan {
        replicas,
        latency,
        register_latency,
        ..plan(features, events)
    })
    .history()
}

const OVERRULED: &str = "so the schedules go by";

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_leader_whose_clock_is_ahead_keeps_its_schedule_and_all_replicas_warn() {
    for replicas in [2, 3] {
        let ahead = Event::WrongClock(Target::Leader, DAY, 10 * SECOND);
        let history = history(replicas, &[(3, ahead)]);
        let count = |text| history.matches(text).count();
        let lines = [
            OVERRULED,
            "go by this host's clock again",
            "86400 s ahead of this host's",
            "86400 s behind this host's",
            "skipping",
        ];
        let expected = [1, 1, replicas - 1, replicas - 1, 0];
        assert_eq!(lines.map(count), expected, "{history}");
    }
}

/// The youngest replica succeeds the leader. Of five, it is no standby, so it has had no reports.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_successor_whose_clock_is_ahead_is_overruled_from_its_first_moment() {
    for replicas in [3, 5] {
        let youngest = Target::Any(replicas - 1);
        let mut events = vec![(3, Event::Restart(youngest))];
        events.push((3, Event::WrongClock(youngest, DAY, 6 * SECOND)));
        events.push((1, Event::Restart(Target::Leader)));
        let history = history(replicas, &events);
        assert!(history.contains(OVERRULED), "{history}");
        assert!(!history.contains("skipping"), "{history}");
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_follower_whose_clock_is_wrong_is_named_and_delays_no_run() {
    for error in [DAY, -DAY] {
        let mut events = vec![(3, Event::Restart(Target::Leader))];
        events.push((3, Event::WrongClock(Target::Any(1), error, 6 * SECOND)));
        let history = history(2, &events);
        let count = |text| history.matches(text).count();
        let lines = ["the clock of another replica", OVERRULED, "skipping"];
        assert_eq!(lines.map(count), [2, 0, 0], "{history}");
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn after_a_true_suspend_the_new_date_counts_at_once() {
    for replicas in [1, 2, 3] {
        let history = history(replicas, &[(3, Event::Suspend(NIGHT))]);
        assert!(history.contains("runs 18000288"), "{history}");
        assert!(!history.contains("of another replica"), "{history}");
    }
}
