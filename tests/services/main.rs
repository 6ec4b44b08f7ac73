//! A seeded simulation of whole services: real replicas, meshes, jobs, shares, schedules and routing, on virtual time.
//!
//! `plan` chooses what a seed does, `application` and `requests` are the user's program, and `ledger` checks what the user sees.

mod application;
mod executor;
mod ledger;
mod losses;
mod network;
mod node;
mod pauses;
mod plan;
mod register;
mod requests;
mod scenarios;
mod script;
mod timeline;
mod world;

use std::collections::{BTreeMap, BTreeSet};

use support::cores::on_all_cores;
use support::seeds::seeds;

use ledger::Ledger;
use plan::Plan;
use world::World;

/// Panics with the whole history if the plan breaks a rule.
fn check(plan: &Plan) -> Ledger {
    let ledger = World::run(plan.clone());
    let violations = ledger.violations();
    assert!(
        violations.is_empty(),
        "{}\n{plan:?}\n{violations:#?}",
        ledger.history()
    );
    ledger
}

#[test]
fn random_services_are_safe_live_and_honest() {
    let units = on_all_cores(
        2,
        |seed| check(&Plan::random(seed)).units(),
        |sum, it| *sum += it,
    );
    println!("evidence | whole services | units of work={units}");
}

#[test]
fn a_seed_replays_exactly() {
    for seed in seeds(1) {
        let [first, second] = [(); 2].map(|()| World::run(Plan::random(seed)));
        assert_eq!(first.history(), second.history());
        assert_eq!(first.digest(), second.digest());
    }
}

/// Unlike the test above, a survey goes on after a failure.
#[test]
#[ignore = "a tool: it lists the seeds that break each rule"]
fn survey() {
    type Findings = BTreeMap<&'static str, BTreeMap<u64, String>>;
    let run = |seed| -> Findings {
        let violations = World::run(Plan::random(seed)).violations();
        let rules: BTreeSet<_> = violations.iter().map(|it| it.0).collect();
        if !rules.is_empty() {
            println!("seed {seed} breaks {rules:?}");
        }
        (violations.into_iter().rev())
            .map(|(rule, text)| (rule, [(seed, text)].into()))
            .collect()
    };
    let findings = on_all_cores(1_000, run, |all, found| {
        for (rule, seeds) in found {
            all.entry(rule).or_default().extend(seeds.clone());
        }
    });
    for (rule, seeds) in &findings {
        println!("{rule}: {} seeds", seeds.len());
        for (seed, text) in seeds.iter().take(12) {
            println!("  {seed}: {text}");
        }
    }
    assert!(findings.is_empty());
}
