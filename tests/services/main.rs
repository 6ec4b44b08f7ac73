//! A seeded simulation of whole services: real replicas, meshes, jobs, shares, schedules and routing, on virtual time.
//!
//! `plan` chooses what a seed does, `application` and `requests` are the user's program, and `ledger` checks what the user sees.
//! `README.md` describes the rules, and which of them fail a run.

mod allowances;
mod application;
mod cache;
mod clocks;
mod coincidences;
mod common_causes;
mod consumer;
mod departures;
mod executor;
mod expiry;
mod handovers;
mod health;
mod known_faults;
mod lapses;
mod lasting_causes;
mod ledger;
mod linear;
mod losses;
mod network;
mod node;
mod pauses;
mod plan;
mod progress;
mod register;
mod regressions;
mod replicated;
mod requests;
mod rules;
mod scenarios;
mod schedules;
mod script;
mod slow_host;
mod timeline;
mod verdict;
mod warnings;
mod world;

use std::collections::BTreeSet;

use support::cores::on_all_cores;
use support::seeds::{Repeat, is_repeated, number, seeds};

use ledger::Ledger;
use plan::Plan;
use verdict::{Tally, Verdict};
use world::World;

/// Panics with the whole history if the plan breaks a rule, even by a known fault.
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
const DEFAULT_SEEDS: [u64; 8] = [7, 9, 198, 2827, 2940, 6872, 34688, 39694];

/// Panics with the whole history if the seed breaks a rule, other than by a known fault.
fn check_fixed_seed(seed: u64) -> Tally {
    let plan = Plan::random(seed);
    let ledger = World::run(plan.clone());
    let tally = Tally::of(&plan, &ledger);
    if !tally.is_clean() || is_repeated() {
        println!("{}\n{plan:?}", ledger.history());
    }
    assert!(tally.is_clean(), "{:#?}", ledger.violations());
    tally
}

fn check_fixed_seeds(seeds: &[u64]) -> Tally {
    let mut tally = Tally::default();
    for &seed in seeds {
        let _repeat = Repeat::new(Some(seed));
        tally.add(&check_fixed_seed(seed));
    }
    tally
}

#[test]
fn random_services_are_safe_live_and_honest() {
    let tally = match number("STREAMRAFT_SEED").or(number("STREAMRAFT_SEEDS")) {
        Some(_) => on_all_cores(1, check_fixed_seed, Tally::add),
        None => check_fixed_seeds(&DEFAULT_SEEDS[..2]),
    };
    println!("evidence | whole services | fixed: {tally}");
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_other_default_seeds_are_safe_live_and_honest() {
    check_fixed_seeds(&DEFAULT_SEEDS[2..]);
}

/// Unlike the tests above, this search continues after a finding.
#[test]
#[ignore = "`tests/evidence` runs it"]
fn new_seeds_are_safe_and_rarely_flawed() {
    let run = |seed| {
        let plan = Plan::random(seed);
        Tally::of(&plan, &World::run(plan.clone()))
    };
    let tally = on_all_cores(42, run, Tally::add);
    let limit = tally.tolerated();
    println!(
        "evidence | whole services | new, of which {limit} may be flawed or show a known fault: {tally}"
    );
    assert_eq!(
        tally.verdict_on_new_seeds(),
        Verdict::Passed,
        "to replay a seed: STREAMRAFT_SEED=.. cargo test --test services random_services"
    );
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
#[ignore = "second level: `tests/long` runs it"]
fn a_seed_replays_exactly() {
    for seed in seeds(1) {
        let [first, second] = [(); 2].map(|()| World::run(Plan::random(seed)));
        assert_eq!(first.history(), second.history());
        assert_eq!(first.digest(), second.digest());
    }
}
