//! The simulator for the usual kinds of nodes, compiled with optimization, because most of the tests' time is spent in
//! it.
//!
//! Generic code is compiled where it is first used with concrete types. A test program with `use simulator as _;` links
//! to the code compiled here. Optimizing all test programs would take longer than their tests.

use std::time::Instant;

use streamraft::Election;
use streamraft::register_election::{self, Input, Settings};
use streamraft::sim::{Builder, Cluster, Failure, LogNode, Protocol, Summary};

/// Nodes that elect leaders.
pub fn elections() -> Result<Summary, Failure> {
    run::<Election<u64>>(&Cluster::elections([1]))
}

/// Nodes with a replicated log.
pub fn logs() -> Result<Summary, Failure> {
    run::<LogNode<u64>>(&Cluster::logs([1]))
}

/// Replicas with a register.
pub fn replicas() -> Result<Summary, Failure> {
    run(&Cluster::register_elections([1_u64], 9, |_| {
        Settings::default()
    }))
}

/// One replica, which a test or a model drives step by step.
pub fn replica(
    replica: &register_election::Election<u8>,
    now: Instant,
    input: Input<u8>,
) -> String {
    let mut replica = replica.clone();
    replica.handle(now, input);
    replica.handle_timeout(now);
    let next = (replica.poll_output(), replica.poll_timeout());
    format!("{replica:?} {next:?} {:?}", replica.lease())
}

fn run<P: Protocol>(nodes: &Builder<P>) -> Result<Summary, Failure> {
    nodes.build(0)?;
    nodes.run(0)
}
