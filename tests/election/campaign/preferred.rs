//! Preferred nodes that come and go, and the only node that can win.

use std::time::Duration;

use streamraft::Command;
use streamraft::sim::Failure;

use crate::cluster::{Cluster, delay, elected, holder, ms, order, tuned};
use support::seeds::seeds;

#[test]
fn a_preferred_node_regains_leadership_soon_after_a_rare_crash() -> Result<(), Failure> {
    let nodes = tuned(1..=3, |config| {
        let priority = if *config.node_id() == 3 { 10 } else { 0 };
        config.leader_priority(priority)
    });
    let mut cluster = nodes.conditions(delay(0, 5)).build(1)?;
    cluster.run(ms(10_000))?;
    crash_every_30_s(&mut cluster, 3)?;
    cluster.run(ms(600_000))?;
    assert_eq!(holder(cluster.world()), Some(3), "{}", cluster.chart());
    cluster.lose_power(&3)?;
    cluster.run(ms(5_000))?;
    cluster.start(&3)?;
    let took = cluster.run_until(ms(5_000), |world| holder(world) == Some(3))?;
    assert!(took.is_some(), "{}", cluster.chart());
    Ok(())
}

#[test]
fn a_preferred_node_that_resigns_does_not_get_leadership_back_at_once() -> Result<(), Failure> {
    let nodes = tuned(1..=3, |config| {
        let priority = *config.node_id();
        config.leader_priority(priority)
    });
    let mut cluster = nodes.conditions(delay(0, 5)).build(1)?;
    cluster.run(ms(10_000))?;
    assert_eq!(holder(cluster.world()), Some(3), "it is preferred");
    order(&mut cluster, 3, Command::Resign)?;
    cluster.run(ms(25_000))?;
    assert_eq!(holder(cluster.world()), Some(2));
    let took = cluster.run_until(ms(30_000), |world| holder(world) == Some(3))?;
    assert!(took.is_some(), "{}", cluster.chart());
    Ok(())
}

/// Crashes node 3 every 30 s, for 5 s each. Returns how often another node came to lead.
pub(crate) fn crash_every_30_s(cluster: &mut Cluster, times: usize) -> Result<u64, Failure> {
    let before = elected(cluster);
    for _ in 0..times {
        cluster.lose_power(&3)?;
        cluster.run(ms(5_000))?;
        cluster.start(&3)?;
        cluster.run(ms(25_000))?;
    }
    Ok(elected(cluster) - before)
}

/// Two of five nodes are dead, and a link is cut: only the node with the lowest priority reaches a quorum.
#[test]
fn the_only_node_that_can_win_is_elected_quickly() -> Result<(), Failure> {
    for seed in seeds(10) {
        assert!(time_until_the_last_of_five_leads(seed, Cluster::crash)? < ms(1_000));
        assert!(time_until_the_last_of_five_leads(seed, Cluster::lose_power)? < ms(2_000));
    }
    Ok(())
}

fn time_until_the_last_of_five_leads(
    seed: u64,
    kill: fn(&mut Cluster, &u64) -> Result<(), Failure>,
) -> Result<Duration, Failure> {
    let nodes = tuned(1..=5, |config| {
        let priority = 10 - *config.node_id();
        config.leader_priority(priority)
    });
    let mut cluster = nodes.conditions(delay(0, 2)).build(seed)?;
    cluster.run(ms(10_000) + ms(seed * 7))?;
    cluster.disconnect(&3, &4);
    for dead in [2, 1] {
        kill(&mut cluster, &dead)?;
    }
    let took = cluster.run_until(ms(60_000), |world| holder(world) == Some(5))?;
    Ok(took.expect("5 reaches 3 and 4"))
}
