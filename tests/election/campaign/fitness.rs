//! Elections with nodes that are unfit or never lead.

use streamraft::sim::{Builder, Failure};
use streamraft::{Command, Election, Error};

use crate::cluster::{Cluster, Failed, delay, elected, holder, ms, nodes, order, refusal, tuned};
use crate::one::{ELECTION_TIMEOUT, One, heartbeat_ranked};
use support::seeds::seeds;

/// Starts these nodes on a good network. Returns the cluster and its leader.
fn settled(nodes: Builder<Election<u64>>, seed: u64) -> Result<(Cluster, u64), Failure> {
    let mut cluster = nodes.conditions(delay(0, 2)).build(seed)?;
    let leader = cluster.settle(ms(10_000))?;
    cluster.run(ms(5_000))?;
    Ok((cluster, leader))
}

fn set_fit(cluster: &mut Cluster, id: u64, is_fit: bool) -> Result<(), Failure> {
    order(cluster, id, Command::SetFit(is_fit))
}

#[test]
fn an_unfit_leader_hands_over_and_gets_no_transfer_until_fit() -> Result<(), Failed> {
    let (mut cluster, first) = settled(nodes(1..=3), 7)?;
    set_fit(&mut cluster, first, false)?;
    let took = cluster.run_until(ms(3_000), |world| {
        holder(world).is_some_and(|leader| leader != first)
    })?;
    assert!(took >= Some(ms(900)), "not at once: {took:?}");
    let second = holder(cluster.world()).expect("just seen");
    let third = 6 - first - second;
    cluster.run(ms(500))?;
    let refused = refusal(&mut cluster, second, Command::Transfer(first))?;
    assert!(matches!(refused, Error::TransferToUnfit { .. }));
    // The only fit node left is neither the one that resigned first nor the one that resigns now.
    order(&mut cluster, second, Command::Resign)?;
    let taken = cluster.run_until(ms(100), |world| holder(world) == Some(third))?;
    assert!(taken.is_some(), "{}", cluster.chart());
    set_fit(&mut cluster, first, true)?;
    cluster.run(ms(1_000))?;
    order(&mut cluster, third, Command::Transfer(first))?;
    Ok(())
}

#[test]
fn an_unfit_node_leads_only_if_no_fit_node_can() -> Result<(), Failed> {
    for seed in seeds(4) {
        let (mut cluster, leader) = settled(nodes(1..=5), seed)?;
        let others: Vec<u64> = (1..=5).filter(|id| *id != leader).collect();
        for unfit in &others[..3] {
            set_fit(&mut cluster, *unfit, false)?;
        }
        cluster.run(ms(seed % 200 * 50))?;
        cluster.lose_power(&leader)?;
        let next = cluster.settle(ms(10_000))?;
        assert_eq!(next, others[3], "the only fit one");
        cluster.lose_power(&next)?;
        let last = cluster.settle(ms(10_000))?;
        assert!(others[..3].contains(&last), "better than nobody");
    }
    Ok(())
}

#[test]
fn the_first_successor_campaigns_last_as_soon_as_it_is_unfit() {
    let mut node = One::fresh(2, 3);
    node.receive(1, 1, heartbeat_ranked(0, 0));
    node.command(Command::SetFit(false))
        .expect("always allowed");
    // The leader is dead, so no heartbeat brings another rank. The spread of all turns is as long as the timeout.
    let turn = node.election.poll_timeout().expect("a voter waits") - node.now;
    assert!(turn >= ELECTION_TIMEOUT * 2, "{turn:?}");
}

/// Two replicas and a tie-breaker.
#[test]
fn a_node_that_never_leads_gives_the_others_a_quorum() -> Result<(), Failed> {
    let nodes = tuned(1..=3, |config| {
        let can_lead = *config.node_id() != 1;
        config.can_lead(can_lead)
    });
    let (mut cluster, leader) = settled(nodes, 7)?;
    assert_ne!(leader, 1);
    let other = 5 - leader;
    for _ in 0..2 {
        let refused = refusal(&mut cluster, leader, Command::Transfer(1))?;
        assert!(matches!(refused, Error::TransferToUnfit { .. }));
    }
    cluster.lose_power(&leader)?;
    assert_eq!(cluster.settle(ms(5_000))?, other);
    cluster.start(&leader)?;
    cluster.run(ms(5_000))?;
    cluster.lose_power(&other)?;
    assert_eq!(cluster.settle(ms(5_000))?, leader);
    cluster.lose_power(&leader)?;
    cluster.start(&other)?;
    assert_eq!(cluster.settle(ms(5_000))?, other);
    cluster.lose_power(&other)?;
    let elected = cluster.run_until(ms(60_000), |world| holder(world).is_some())?;
    assert_eq!(elected, None, "it never leads");
    Ok(())
}

/// A health check that changes its result every second.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn flapping_health_checks_change_the_leader_at_most_once_a_minute() -> Result<(), Failed> {
    for flapping in [&[1][..], &[1, 2], &[1, 2, 3]] {
        let (mut cluster, _) = settled(nodes(1..=3), 7)?;
        let before = elected(&cluster);
        for second in 0..600 {
            for id in flapping {
                // Not all at the same time.
                set_fit(&mut cluster, *id, (second / 2 + id) % 3 != 0)?;
            }
            cluster.run(ms(1_000))?;
        }
        let changes = elected(&cluster) - before;
        assert!(changes <= 10, "{flapping:?}: {changes} in ten minutes");
    }
    Ok(())
}

#[test]
fn nodes_that_cannot_lead_stay_leaderless_even_with_a_quorum() -> Result<(), Failed> {
    let nodes = tuned(1..=3, |config| {
        let can_lead = *config.node_id() == 3;
        config.can_lead(can_lead)
    });
    let (mut cluster, leader) = settled(nodes, 7)?;
    assert_eq!(leader, 3);
    cluster.lose_power(&3)?;
    let elected = cluster.run_until(ms(60_000), |world| holder(world).is_some())?;
    assert_eq!(elected, None, "two of three are a quorum");
    Ok(())
}

#[test]
fn a_leader_that_resigns_hands_over_to_the_fit_node() -> Result<(), Failed> {
    for unfit in 1..=2 {
        let (mut cluster, leader) = settled(nodes(1..=3), 7)?;
        let mut others = (1..=3).filter(|id| *id != leader);
        let others = [others.next().unwrap(), others.next().unwrap()];
        set_fit(&mut cluster, others[unfit - 1], false)?;
        cluster.run(ms(500))?;
        order(&mut cluster, leader, Command::Resign)?;
        let taken = cluster.run_until(ms(100), |world| holder(world) == Some(others[2 - unfit]))?;
        assert!(taken.is_some(), "{}", cluster.chart());
    }
    Ok(())
}

#[test]
fn a_leader_that_resigns_does_not_hand_over_to_an_unfit_node() -> Result<(), Failed> {
    let (mut cluster, leader) = settled(nodes(1..=3), 7)?;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    for unfit in &others {
        set_fit(&mut cluster, *unfit, false)?;
    }
    cluster.run(ms(500))?;
    order(&mut cluster, leader, Command::Resign)?;
    // The fit node campaigns before the unfit ones, so it leads again.
    let taken = cluster.run_until(ms(5_000), |world| holder(world).is_some())?;
    assert!(taken.is_some(), "{}", cluster.chart());
    assert_eq!(holder(cluster.world()), Some(leader), "{}", cluster.chart());
    Ok(())
}
