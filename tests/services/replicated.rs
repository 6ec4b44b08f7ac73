//! A seeded simulation of services that replicate a typed state, on virtual time. Callers write and read on random nodes, and the
//! leader runs a job.
//!
//! A run of `script` has a period of random faults, and then a stable period with a rolling restart, in which every accepted request
//! must succeed. A run of `rollouts` deploys good and bad releases. A single `STREAMRAFT_SEED` prints the faults and the logs of the nodes.
//!
//! Remote watchers and operators need the sockets, files and threads of a `Replicated`. So a run of `operators` has the same callers, job
//! and faults on real `machines` and real time, and does not replay exactly.

mod callers;
mod jobs;
mod machines;
mod network;
mod operators;
mod order;
mod process;
mod releases;
mod rollouts;
mod script;
mod state;
#[path = "../log/node/troubled.rs"]
#[expect(dead_code, reason = "`tests/log` uses the rest")]
mod troubled;
mod watchers;
mod world;

use std::rc::Rc;
use std::time::Duration;

use support::cores::on_all_cores;
use support::seeds::{number, seeds};

use world::{Event, Events, Hosts, World};

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// This many seeds reach every kind of event.
const COVERING: u64 = 8;

/// Runs `few` seeds, or those that the environment names, and checks that enough seeds reach the `expected` events.
fn simulate<F>(what: &str, few: u64, script: fn(Rc<World>) -> F, expected: &[Event])
where
    F: Future<Output = ()> + 'static,
{
    let add = |sum: &mut Events, run: &Events| {
        for (event, count) in run {
            *sum.entry(*event).or_default() += count;
        }
    };
    let run = |seed| World::run(seed, Hosts::Simulated, script).events;
    let events = on_all_cores(few, run, add);
    println!("evidence | {what} | {events:?}");
    if number("STREAMRAFT_SEED").is_some()
        || number("STREAMRAFT_SEEDS").is_none_or(|it| it < COVERING)
    {
        return println!(
            "skipped the check of the coverage, which needs the first {COVERING} seeds"
        );
    }
    for event in expected {
        assert!(events.contains_key(event), "no run had {event:?}");
    }
}

#[test]
fn writes_and_reads_on_random_nodes_are_linearizable() {
    simulate(
        "linearizability, typed state",
        2,
        script::run,
        Event::OF_FAULTS,
    );
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn rollouts_stop_every_bad_release_and_no_good_one() {
    simulate(
        "rollouts of typed state",
        1,
        rollouts::run,
        Event::OF_ROLLOUTS,
    );
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn operators_and_remote_watchers_are_told_the_truth() {
    if !support::program::in_own_process(1_024) {
        return;
    }
    for seed in seeds(1) {
        let events = World::run(seed, Hosts::Real, operators::run).events;
        println!("evidence | operators of typed state | {events:?}");
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_seed_replays_exactly() {
    for seed in seeds(1) {
        let run = || World::run(seed, Hosts::Simulated, script::run);
        assert_eq!(run(), run());
    }
}
