//! Adds faults with a common cause to a plan, as when one database is both the register and the store of the application.

use rand::rngs::Xoshiro256PlusPlus as Rng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::plan::{Event, Plan, Target, Work, millis};
use crate::register::Outage;

/// Changes about half of the plans that are not gentle. These choices have a generator of their own, so the rest of a plan stays the same.
pub(crate) fn add(mut plan: Plan) -> Plan {
    let rng = &mut Rng::seed_from_u64(plan.seed.rotate_left(32) ^ 1);
    if plan.is_gentle() || rng.random() {
        return plan;
    }
    let features = &mut plan.features;
    features.shares_database = rng.random_bool(0.6);
    features.checks_health = rng.random_bool(0.3);
    features.runs_heed_notice = rng.random();
    if features.state.is_some() && rng.random() {
        // Such a save often takes longer than the notice of a lease that runs out.
        features.saves.get_or_insert(Work::Slow);
    }
    if !plan.events.iter().any(|it| it.1.outage_length().is_some()) {
        let at = rng.random_range(0..=plan.events.len());
        plan.events.insert(at, (millis(rng, 0, 8_000), outage(rng)));
    }
    for (pause, event) in std::mem::take(&mut plan.events) {
        let Some(length) = event.outage_length().filter(|_| rng.random_bool(0.6)) else {
            plan.events.push((pause, event));
            continue;
        };
        let change = change_of_merit(rng);
        if let Event::Prefer(_) = change {
            plan.features.use_bare_nodes();
        }
        // The leader renews its record every 10 s, so it often knows nothing of the outage when the change comes.
        let during = millis(rng, 0, length.as_millis().min(12_000) as u64);
        plan.events.extend(match rng.random_bool(0.75) {
            true => [(pause, event), (during, change)],
            false => [(pause, change), (millis(rng, 0, 600), event)],
        });
    }
    plan
}

/// Mostly one that the job must survive.
fn outage(rng: &mut Rng) -> Event {
    let kinds = [Outage::Refuses, Outage::Hangs, Outage::LosesAnswer];
    let kind = *kinds.choose(rng).unwrap();
    let longest = *[14_000, 14_000, 14_000, 35_000].choose(rng).unwrap();
    let time = millis(rng, 4_000, longest);
    match rng.random_range(0..6) {
        0 => Event::LoseRegister(Target::Leader, kind, time),
        1 => Event::LoseRegister(Target::Any(rng.random_range(0..4)), kind, time),
        _ => Event::Outage(kind, time),
    }
}

fn change_of_merit(rng: &mut Rng) -> Event {
    let (index, time) = (rng.random_range(0..4), millis(rng, 100, 12_000));
    match rng.random_range(0..5) {
        0 | 1 => Event::Prefer(index),
        2 => Event::Unfit(Target::Any(index), time),
        _ => Event::Unfit(Target::Leader, time),
    }
}
