//! Plans in which a leader has a lasting reason to leave, while the replicas' connections to the register differ.

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus as Rng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::plan::{Event, Plan, Target, Work, millis};
use crate::register::{Access, IDLE_TIMEOUT, Outage};

/// Longer than `progress.rs` allows for a handover.
pub(crate) const LASTING: Duration = Duration::from_secs(15);

/// Replaces the events of a fifth of the plans, and varies the connections in another fifth. These choices have a generator of their own.
pub(crate) fn add(mut plan: Plan) -> Plan {
    let rng = &mut Rng::seed_from_u64(plan.seed.rotate_left(32) ^ 2);
    match rng.random_range(0..5) {
        0 => want_handover(rng, &mut plan),
        // A job survives the failure of a standby only if the register responds within about 100 ms (`deploy.md`).
        1 => plan.access = access(rng, 30, 20),
        _ => {}
    }
    plan
}

fn access(rng: &mut Rng, max_login: u64, max_distance: u64) -> Access {
    Access {
        login: millis(rng, 0, max_login),
        distances: [(); 3].map(|()| millis(rng, 0, max_distance)),
        has_one_lock: rng.random(),
    }
}

fn want_handover(rng: &mut Rng, plan: &mut Plan) {
    plan.access = match rng.random() {
        true => access(rng, 800, 20),
        false => access(rng, 0, 150),
    };
    plan.replicas = plan.replicas.max(2);
    plan.features.job.get_or_insert(Work::Quick);
    if plan.features.schedule == Some(Work::Quick) && !plan.has_write_limit {
        plan.period = 1;
    }
    let time = millis(rng, 1_000, 10_000);
    let faults = [
        Event::Outage(Outage::Refuses, time),
        Event::Outage(Outage::Hangs, time),
        Event::Outage(Outage::Throttles, time),
        Event::LoseRegister(Target::Any(1), Outage::Refuses, time),
        Event::SlowRegister(millis(rng, 100, 2_000), time),
    ];
    let fault = faults.choose(rng).filter(|_| rng.random_bool(0.6));
    let length = LASTING + fault.map_or(Duration::ZERO, |_| time);
    let cause = match rng.random_range(0..3) {
        0 => Event::Unfit(Target::Leader, length),
        1 => Event::BreakJob(Target::Leader, length),
        _ => {
            plan.features.use_bare_nodes();
            Event::Prefer(rng.random_range(0..4))
        }
    };
    // The standbys must log in again only after their connections have been idle.
    let idle = IDLE_TIMEOUT * u32::from(!plan.access.login.is_zero());
    let pauses = [idle + millis(rng, 2_000, 4_000), millis(rng, 0, 2_000)];
    let events = fault.copied().into_iter().chain([cause]);
    plan.events = pauses.into_iter().zip(events).collect();
}
