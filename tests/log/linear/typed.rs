//! A seeded simulation of services that replicate a typed state, on virtual time. Callers write and read on random nodes, and the
//! leader runs a job.
//!
//! A run has a period of random faults, and then a stable period with a rolling restart, in which every accepted request must succeed.
//! A single `STREAMRAFT_SEED` prints the faults and the logs of the nodes.

mod callers;
#[path = "../../services/executor.rs"]
mod executor;
mod jobs;
mod network;
mod script;
mod state;
mod world;

use support::cores::on_all_cores;
use support::seeds::{number, seeds};

use world::{Event, Events, World};

/// The number of seeds in a plain `cargo test`.
const FEW: u64 = 2;

/// This many seeds reach every kind of event. `tests/long` runs them.
const COVERING: u64 = 8;

#[test]
fn writes_and_reads_on_random_nodes_are_linearizable() {
    let add = |sum: &mut Events, run: &Events| {
        for (event, count) in run {
            *sum.entry(*event).or_default() += count;
        }
    };
    let events = on_all_cores(FEW, |seed| World::run(seed).events, add);
    println!("evidence | linearizability, typed state | {events:?}");
    if number("STREAMRAFT_SEED").is_some()
        || number("STREAMRAFT_SEEDS").is_none_or(|it| it < COVERING)
    {
        return println!(
            "skipped the check of the coverage, which needs the first {COVERING} seeds"
        );
    }
    for event in Event::ALL {
        assert!(events.contains_key(event), "no run had {event:?}");
    }
}

#[test]
fn a_seed_replays_exactly() {
    for seed in seeds(1) {
        assert_eq!(World::run(seed), World::run(seed));
    }
}
