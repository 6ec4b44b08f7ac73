//! A random run: from its seed to its summary, or to the report of what broke.

mod shrink;
mod slow_host;
mod steps;

use std::time::Duration;

use super::builder::Builder;
use super::cluster::Cluster;
use super::failure::Failure;
use super::invariant::{Event, is_settled};
use super::protocol::Protocol;
use super::rng::{Purpose, Rng};
use super::summary::Summary;
use crate::types::state::NodeState;

use steps::Steps;

pub(super) fn run<P: Protocol>(builder: &Builder<P>, seed: u64) -> Result<Summary, Failure> {
    let steps = steps::draw(builder, seed);
    let mut cluster = Cluster::new(builder, seed, false)?;
    let Err(failure) = play(&mut cluster, &steps) else {
        return Ok(cluster.into_summary());
    };
    let steps = shrink::shrink(builder, seed, steps, failure.invariant());
    // Runs once more, to record steps and messages for the report.
    let mut cluster = Cluster::new(builder, seed, true)?;
    Err(play(&mut cluster, &steps).err().unwrap_or(failure))
}

/// Runs a cluster through these steps and on until it has settled.
fn play<P: Protocol>(cluster: &mut Cluster<P>, steps: &Steps<P>) -> Result<(), Failure> {
    for step in steps {
        cluster.run(step.after)?;
        (step.act)(cluster)?;
    }
    cluster.recover()?;
    leave_one_stuck(cluster);
    cluster.check(&Event::Recovered)?;
    settle(cluster)?;
    // The leader now stays, so it too can be asked without delaying the cluster.
    let calm = cluster.world().timing.two_campaigns();
    cluster.run(calm)?;
    ask_last(cluster, true)?;
    cluster.run(calm)?;
    cluster.check(&Event::Ended)
}

/// In some runs, one disk works no more after the last fault. The other nodes must settle and serve without it.
fn leave_one_stuck<P: Protocol>(cluster: &mut Cluster<P>) {
    let world = cluster.world();
    let mut rng = Rng::of(world.seed(), Purpose::LastInput, [1, 0]);
    let running = world.running().map(|(id, _)| id);
    let nodes: Vec<&P::Id> = running.filter(|id| !world.is_passive(id)).collect();
    let id = rng.pick(&nodes).map(|id| P::Id::clone(id));
    if let Some(id) = id.filter(|_| cluster.builder().faults.stalls && rng.chance(500)) {
        cluster.stall_forever(&id);
    }
}

/// Waits until the cluster has settled, but not for too long.
///
/// Repeats the last input meanwhile, because an election replaces a requested membership when it learns of another one.
fn settle<P: Protocol>(cluster: &mut Cluster<P>) -> Result<(), Failure> {
    let start = cluster.world().now();
    let timing = cluster.world().timing;
    let (mut took, mut has_settled) = (Duration::ZERO, false);
    while took < timing.settling_limit() && !has_settled {
        ask_last(cluster, false)?;
        let settled = cluster.run_until(timing.two_campaigns(), is_settled)?;
        has_settled = settled.is_some();
        if !has_settled {
            cluster.replace_last_disks()?;
        }
        took = cluster.world().now().saturating_sub(start);
    }
    cluster.count_healing(took);
    Ok(())
}

/// Sends the last input to all nodes. Half of the runs leave out the leader, who must then learn of it from other nodes.
fn ask_last<P: Protocol>(cluster: &mut Cluster<P>, includes_leader: bool) -> Result<(), Failure> {
    let world = cluster.world();
    let ids: Vec<P::Id> = world.running().map(|(id, _)| id.clone()).collect();
    let able: Vec<P::Id> = ids
        .iter()
        .filter(|id| !world.is_stuck(id))
        .cloned()
        .collect();
    let mut rng = Rng::of(world.seed(), Purpose::LastInput, [0, 0]);
    // With several groups every node may lead one, and then nobody would be asked.
    let is_one_group = world.all_leaders().all(|(_, group, _)| group == 0);
    let skips_leader = rng.chance(500) && !includes_leader && is_one_group;
    let input = (cluster.builder().last_input)(&mut rng, &able);
    let Some(input) = input else {
        return Ok(());
    };
    let (mut left_out, mut is_accepted) = (Vec::new(), false);
    for id in &ids {
        // A leader without other running voters would never learn of it, nor one that has lost its lease because its disk is full.
        let hears_others = |(holder, _, state): (&P::Id, u64, &NodeState<P::Id>)| {
            let mut voters = state.voters().iter();
            holder == id && voters.any(|voter| voter != id && ids.contains(voter))
        };
        if skips_leader && cluster.world().all_lease_holders().any(hears_others) {
            left_out.push(id);
        } else {
            // A node that follows nobody cannot pass the request on, nor can one that cannot save it.
            let follows = cluster
                .world()
                .state(id)
                .is_some_and(|state| state.leader().is_some());
            let can_pass_on = follows && !cluster.world().is_stuck(id);
            is_accepted |= cluster.request(id, input.clone())? == Some(true) && can_pass_on;
        }
    }
    // Nodes without a vote, or that are to leave, refuse a request for other voters. Then the leader is the only one to ask.
    for id in left_out.into_iter().filter(|_| !is_accepted) {
        cluster.request(id, input.clone())?;
    }
    Ok(())
}
