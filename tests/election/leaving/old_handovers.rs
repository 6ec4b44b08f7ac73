//! What a leader remembers of earlier handovers delays the next one only for a limited time.

use streamraft::sim::Failure;
use streamraft::{Command, LogPosition, MessageKind};

use crate::cluster::{Cluster, Failed, delay, holder, ms, nodes, order, set_position, tuned};
use crate::leaving::{elect, fail_transfers};
use crate::one::{ELECTION_TIMEOUT, HEARTBEAT, One, heartbeat};

/// Two workers and a tie-breaker that never leads. Returns the cluster, its leader, and the other worker.
fn two_workers() -> Result<(Cluster, u64, u64), Failure> {
    let nodes = tuned(1..=3, |config| {
        let can_lead = *config.node_id() != 3;
        config.can_lead(can_lead)
    });
    let mut cluster = nodes.conditions(delay(0, 2)).build(1)?;
    let leader = cluster.settle(ms(10_000))?;
    cluster.run(ms(1_000))?;
    Ok((cluster, leader, 3 - leader))
}

/// Checks that an unfit leader is replaced as quickly as in a new cluster.
fn assert_replaced_soon(cluster: &mut Cluster, leader: u64) -> Result<(), Failed> {
    assert_eq!(holder(cluster.world()), Some(leader));
    order(cluster, leader, Command::SetFit(false))?;
    let took = cluster.run_until(ms(100_000), |world| holder(world) == Some(3 - leader))?;
    assert!(took.is_some_and(|took| took <= ms(1_300)), "{took:?}");
    Ok(())
}

/// Five times, `node` gets leadership by a transfer and crashes soon afterwards.
fn crash_after_transfers(cluster: &mut Cluster, leader: u64, node: u64) -> Result<(), Failure> {
    for _ in 0..5 {
        order(cluster, leader, Command::Transfer(node))?;
        cluster.run(ms(1_000))?;
        cluster.lose_power(&node)?;
        cluster.run(ms(10_000))?;
        cluster.start(&node)?;
        cluster.run(ms(1_000))?;
    }
    Ok(())
}

#[test]
fn an_old_resignation_does_not_keep_an_unfit_leader() -> Result<(), Failed> {
    let (mut cluster, first, second) = two_workers()?;
    order(&mut cluster, first, Command::Resign)?;
    cluster.run(ms(40_000))?;
    assert_replaced_soon(&mut cluster, second)
}

#[test]
fn old_failed_transfers_do_not_keep_an_unfit_leader() -> Result<(), Failed> {
    let (mut cluster, leader, other) = two_workers()?;
    for _ in 0..5 {
        cluster.cut(&leader, &other);
        cluster.mute(&other);
        order(&mut cluster, leader, Command::Transfer(other))?;
        cluster.run(ms(2_000))?;
        cluster.heal();
        cluster.run(ms(1_000))?;
    }
    cluster.run(ms(40_000))?;
    assert_replaced_soon(&mut cluster, leader)
}

#[test]
fn old_crashes_do_not_keep_an_unfit_leader() -> Result<(), Failed> {
    let (mut cluster, leader, other) = two_workers()?;
    crash_after_transfers(&mut cluster, leader, other)?;
    cluster.run(ms(40_000))?;
    assert_replaced_soon(&mut cluster, leader)
}

#[test]
fn a_node_that_returns_from_a_long_repair_starts_without_a_backoff() -> Result<(), Failed> {
    let (mut cluster, leader, other) = two_workers()?;
    crash_after_transfers(&mut cluster, leader, other)?;
    cluster.lose_power(&other)?;
    cluster.run(ms(3_700_000))?;
    cluster.start(&other)?;
    assert_replaced_soon(&mut cluster, leader)?;
    // Its next crash counts as the first one, which is free.
    cluster.lose_power(&other)?;
    cluster.run(ms(10_000))?;
    cluster.start(&other)?;
    assert_replaced_soon(&mut cluster, leader)
}

#[test]
fn an_old_resignation_outweighs_priority_unless_the_leader_stops() -> Result<(), Failed> {
    for (command, third_priority, successor) in [
        (Command::Resign, 0, 3),
        (Command::Resign, 1, 3),
        (Command::Stop, 0, 1),
        (Command::Stop, 1, 3),
    ] {
        let nodes = tuned(1..=3, move |config| {
            let is_third = *config.node_id() == 3;
            config.leader_priority(if is_third { third_priority } else { 1 })
        });
        let mut cluster = nodes.conditions(delay(0, 2)).build(1)?;
        cluster.run(ms(10_000))?;
        order(&mut cluster, 1, Command::Transfer(2))?;
        cluster.run(ms(40_000))?;
        order(&mut cluster, 2, command)?;
        cluster.run(ms(100))?;
        assert_eq!(holder(cluster.world()), Some(successor));
    }
    Ok(())
}

#[test]
fn a_recent_resignation_outweighs_priority_even_if_the_leader_stops() -> Result<(), Failed> {
    let nodes = tuned(1..=5, |config| {
        let is_preferred = *config.node_id() <= 2;
        config.leader_priority(is_preferred.into())
    });
    let mut cluster = nodes.conditions(delay(0, 2)).build(1)?;
    cluster.run(ms(10_000))?;
    order(&mut cluster, 1, Command::Resign)?;
    cluster.run(ms(1_000))?;
    order(&mut cluster, 2, Command::Stop)?;
    cluster.run(ms(100))?;
    assert_eq!(holder(cluster.world()), Some(3));
    Ok(())
}

#[test]
fn a_resignation_is_forgotten_once_a_third_node_has_led() -> Result<(), Failed> {
    let mut cluster = nodes(1..=3).conditions(delay(0, 2)).build(1)?;
    assert_eq!(cluster.settle(ms(10_000))?, 1);
    for (from, to) in [(1, 2), (2, 3), (3, 2)] {
        order(&mut cluster, from, Command::Transfer(to))?;
        cluster.run(ms(500))?;
    }
    assert_replaced_soon(&mut cluster, 2)
}

#[test]
fn a_write_does_not_return_leadership_to_a_preferred_node_that_has_resigned() -> Result<(), Failed>
{
    let (mut cluster, first, second) = two_workers()?;
    for command in [Command::SetPriority(1), Command::Resign] {
        order(&mut cluster, first, command)?;
    }
    cluster.run(ms(500))?;
    set_position(&mut cluster, &[1, 2, 3], LogPosition::new(1, 1))?;
    cluster.run(ms(5_000))?;
    assert_eq!(holder(cluster.world()), Some(second));
    Ok(())
}

/// Makes a leader unfit, and counts the whole seconds until it hands over to node 2.
fn seconds_until_handover(node: &mut One) -> u64 {
    node.command(Command::SetFit(false)).unwrap();
    let start = node.now;
    while node.leads() && node.now - start < ELECTION_TIMEOUT * 2_000 {
        node.wait_answered(HEARTBEAT, &[2]);
    }
    assert_eq!(node.state().transferring_to(), Some(&2));
    (node.now - start).as_secs()
}

#[test]
fn each_failed_transfer_doubles_the_backoff_up_to_1024_election_timeouts() {
    for (failures, seconds) in [(0, 1), (1, 2), (3, 8), (11, 1_024)] {
        let mut node = One::leader_with_lease(3);
        fail_transfers(&mut node, failures);
        assert_eq!(seconds_until_handover(&mut node), seconds);
    }
}

/// A follower does not see its peers' health, so node 2 may have been crashing all the time.
#[test]
fn the_time_under_another_leader_does_not_count_towards_a_backoff() {
    let mut node = One::leader_with_lease(3);
    fail_transfers(&mut node, 3);
    let term = node.state().term() + 1;
    for round in 0..400 {
        node.receive(3, term, heartbeat(round));
        node.wait(HEARTBEAT);
    }
    node.receive(3, term, MessageKind::TimeoutNow);
    elect(&mut node);
    assert_eq!(seconds_until_handover(&mut node), 8);
}
