//! A seeded simulation of whole services: real replicas, meshes, jobs, shares, schedules and routing, on virtual time.
//!
//! `plan` chooses what a seed does, `application` and `requests` are the user's program, and `ledger` checks what the user sees.

mod allowances;
mod application;
mod coincidences;
mod common_causes;
mod departures;
mod executor;
mod expiry;
mod handovers;
mod health;
mod lasting_causes;
mod ledger;
mod losses;
mod network;
mod node;
mod pauses;
mod plan;
mod progress;
mod register;
mod regressions;
mod requests;
mod scenarios;
mod schedules;
mod script;
mod timeline;
mod warnings;
mod world;

use std::collections::{BTreeMap, BTreeSet};

use support::cores::on_all_cores;
use support::seeds::{Repeat, number, seeds};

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

/// The fewest quick seeds that contain each kind of fault and work. After a change to `Plan::random`, `choose_default_seeds` finds new ones.
const DEFAULT_SEEDS: [u64; 7] = [7, 9, 198, 2827, 6872, 34688, 39694];

#[test]
fn random_services_are_safe_live_and_honest() {
    let run = |seed| check(&Plan::random(seed)).units();
    let units = if number("STREAMRAFT_SEED")
        .or(number("STREAMRAFT_SEEDS"))
        .is_some()
    {
        on_all_cores(1, run, |sum, it| *sum += it)
    } else {
        let run = |seed| (Repeat::new(Some(seed)), run(seed)).1;
        DEFAULT_SEEDS.into_iter().map(run).sum()
    };
    println!("evidence | whole services | units of work={units}");
}

fn kinds_of(seeds: impl IntoIterator<Item = u64>) -> BTreeSet<String> {
    let plans = seeds.into_iter().map(Plan::random);
    plans.flat_map(|it| it.kinds()).collect()
}

#[test]
fn the_default_seeds_contain_each_kind_of_fault_and_work() {
    let all = kinds_of(0..1_000);
    assert!(all.len() >= 45, "the plans lack a kind: {all:?}");
    assert_eq!(kinds_of(DEFAULT_SEEDS), all);
}

#[test]
#[ignore = "a tool: it prints a value for `DEFAULT_SEEDS`"]
fn choose_default_seeds() {
    let quick = (0..50_000).map(Plan::random).filter(Plan::is_short);
    let quick: Vec<_> = quick.map(|it| (it.seed, it.kinds())).collect();
    let mut missing = kinds_of(0..1_000);
    while !missing.is_empty() {
        let news = |it: &&(u64, BTreeSet<String>)| it.1.intersection(&missing).count();
        let (seed, kinds) = quick.iter().rev().max_by_key(news).unwrap();
        assert!(
            !kinds.is_disjoint(&missing),
            "no short plan has {missing:?}"
        );
        println!("{seed} adds {:?}", kinds & &missing);
        missing = &missing - kinds;
    }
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
