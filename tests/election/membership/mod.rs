//! Voters change one at a time, and every node learns of the change.

mod force;
mod learners;
mod newer;
mod removal;
mod requests;
mod spreading;
mod steps;

use std::time::Duration;

use streamraft::sim::Failure;
use streamraft::{Command, Error, NodeType};

use crate::cluster::{Cluster, World, delay, holder, ms, order, quick, refusal, state, tuned};

/// A cluster with a leader and these voters, and nodes that belong to no cluster yet.
fn led(voters: &[u64], joiners: &[u64]) -> Result<(Cluster, u64), Failure> {
    let nodes = tuned(voters.iter().copied(), quick).joiners(joiners.iter().copied());
    let mut cluster = nodes.conditions(delay(1, 3)).build(7)?;
    cluster.run_until(ms(2_000), |world| holder(world).is_some())?;
    let leader = holder(cluster.world()).expect("a leader");
    cluster.run(ms(100))?;
    Ok((cluster, leader))
}

/// Asks a node for other voters. Only a voter may request that.
fn wish(cluster: &mut Cluster, id: u64, nodes: &[u64]) -> Result<(), Failure> {
    let command = Command::SetNodes(nodes.to_vec());
    if state(cluster, id).voters().contains(&id) {
        return order(cluster, id, command);
    }
    assert_eq!(refusal(cluster, id, command)?, Error::NoSay, "{id}");
    Ok(())
}

/// Waits until these nodes are the voters, under one leader whose heartbeats they answer.
fn await_voters(cluster: &mut Cluster, nodes: &[u64], limit: Duration) -> Result<u64, Failure> {
    let done = |world: &World| {
        world.lease_holders().any(|(_, state)| {
            let membership = state.hard_state().membership();
            let mut live = nodes.iter().filter_map(|id| world.state(id));
            state.voters() == nodes
                && state.target() == nodes
                && live.all(|state| state.hard_state().membership() == membership)
        })
    };
    let took = cluster.run_until(limit, done)?;
    assert!(
        took.is_some(),
        "{nodes:?} do not vote:\n{}",
        cluster.chart()
    );
    Ok(holder(cluster.world()).expect("just seen"))
}

fn node_type(cluster: &Cluster, id: u64) -> NodeType {
    state(cluster, id).node_type()
}
