//! The simulator runs a protocol above the election: the log in the example `own_log`.

#[path = "../../../examples/own_log.rs"]
mod own_log;

use own_log::{NothingIsLost, OwnLog};
use streamraft::sim::{Boot, Cluster};

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_examples_log_loses_nothing() {
    own_log::main().unwrap();
}

/// A node that loses its log at every start also loses acknowledged entries.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_simulator_finds_a_log_that_is_lost_on_restart() {
    let make = |boot: &Boot<'_, OwnLog>| {
        let saved = (boot.saved.0.clone(), Vec::new());
        let mut boot: Boot<'_, OwnLog> = *boot;
        boot.saved = &saved;
        OwnLog::new(&boot)
    };
    let cluster = Cluster::of(1..=3, make)
        .invariant(NothingIsLost::default)
        .inputs(|rng, _| Some(rng.up_to(999)))
        .last_inputs(|_, _| Some(1_000));
    let failure = cluster.check(0..500).unwrap_err();
    println!("{failure}");
    assert_eq!(failure.invariant(), "nothing is lost");
    assert!(failure.cause().contains("differs from acknowledged"));
}
