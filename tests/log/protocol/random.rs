//! Random faults in clusters with a log. `tests/support/cores.rs` says how to choose the runs.

use streamraft::sim::{Builder, Cluster, LogNode};

use crate::ms;
use support::cores::run_random;

/// The number of runs in a plain `cargo test`, where `coverage.rs` checks the same invariants in more runs.
const FEW: u64 = 20;

/// A different cluster for every seed: one to five voters, up to two joining nodes and up to two spares.
pub(crate) fn cluster(seed: u64) -> Builder<LogNode<u64>> {
    let voters = 1 + seed % 5;
    let joiners = [0, 1, 2][seed as usize / 3 % 3];
    let spares = seed / 9 % 3;
    let leadership = [150, 150, 100, 300];
    let leadership = ms(leadership[seed as usize / 27 % 4]);
    Cluster::logs(1..=voters)
        .joiners(voters + 1..=voters + joiners)
        .spares(voters + joiners + 1..=voters + joiners + spares)
        .config(move |config| config.leadership_timeout(leadership))
}

#[test]
fn no_random_fault_breaks_an_invariant() {
    run_random("simulation of the log", FEW, cluster);
}
