//! Two replicas and a register that holds the third vote, under random faults.

use streamraft::sim::Cluster;

use support::cores::run_random;

/// The number of seeds in a plain `cargo test`.
const FEW: u64 = 60;

#[test]
fn no_random_fault_breaks_an_invariant_of_replicas_with_a_witness() {
    let cluster = |seed| Cluster::witnessed(1..=2 + seed % 3 / 2 * 2, 9_u64);
    run_random("simulation of a witness", FEW, cluster);
}

/// In this seed, the network repeats a candidate's read, and another candidate gets the witness's vote in between.
#[test]
fn a_repeated_read_does_not_let_the_witness_vote_twice() {
    Cluster::witnessed(1..=4, 9_u64).run(101_601_287).unwrap();
}
