//! Single rules for a handover that meets a membership change or a closed connection. `pairs.rs` tries all combinations.

use streamraft::sim::Failure;
use streamraft::{Command, Error, LogPosition, Message, MessageKind};
use support::traces::listen;
use tracing::Level;

use crate::cluster::{Cluster, Failed, delay, hear, holder, ms, nodes, order, state, tuned};
use crate::leaving::fail_transfers;
use crate::one::{
    HEARTBEAT, One, heartbeat_response, heartbeat_response_at, held, is_timeout_now, learn,
};

/// A cluster that node 1 leads, halfway between two heartbeats.
fn led(size: u64) -> Result<Cluster, Failure> {
    let mut cluster = nodes(1..=size).conditions(delay(2, 2)).build(1)?;
    assert_eq!(cluster.settle(ms(10_000))?, 1);
    cluster.run(ms(1_050))?;
    Ok(cluster)
}

#[test]
fn a_list_during_a_transfer_waits_for_the_successor() -> Result<(), Failed> {
    for caller in [1, 2] {
        let mut cluster = led(3)?;
        order(&mut cluster, 1, Command::Transfer(3))?;
        order(&mut cluster, caller, Command::SetNodes(vec![2, 3]))?;
        cluster.run(ms(30))?;
        assert_eq!(holder(cluster.world()), Some(3));
        cluster.run(ms(200))?;
        assert_eq!(state(&cluster, 3).voters(), [2, 3]);
    }
    Ok(())
}

#[test]
fn a_follower_can_correct_a_list_that_removes_it() -> Result<(), Failed> {
    let mut cluster = led(3)?;
    for last in 1..=3 {
        order(&mut cluster, 3, Command::SetNodes((1..=last).collect()))?;
    }
    cluster.run(ms(2_000))?;
    assert_eq!(state(&cluster, 1).voters(), [1, 2, 3]);
    Ok(())
}

#[test]
fn a_stopping_node_passes_on_its_list_and_warns_once() -> Result<(), Failed> {
    for (caller, list) in [(1, vec![2, 3, 4, 5]), (5, vec![1, 2, 3, 4])] {
        let (mut cluster, (log, _guard)) = (led(5)?, listen(Level::WARN));
        cluster.call(&caller, |node, now| {
            if caller == 1 {
                node.handle(now, Command::Transfer(2).into()).unwrap();
            }
            let request = Command::SetNodes(list.clone());
            node.handle(now, request.into()).unwrap();
            node.stop(now);
            node.stop(now);
        })?;
        cluster.run(ms(30))?;
        assert!(holder(cluster.world()).is_some());
        assert_eq!(state(&cluster, 2).target(), list);
        assert_eq!(log.count(&format!("requested={list:?}")), 1);
    }
    Ok(())
}

#[test]
fn a_leader_can_undo_its_removal_if_its_successor_does_not_take_over() -> Result<(), Failed> {
    let (mut cluster, (log, _guard)) = (led(3)?, listen(Level::WARN));
    cluster.isolate(&2);
    order(&mut cluster, 1, Command::SetNodes(vec![2, 3]))?;
    cluster.run(ms(20))?;
    assert_eq!(state(&cluster, 1).transferring_to(), Some(&2));
    order(&mut cluster, 1, Command::SetNodes(vec![1, 2, 3]))?;
    cluster.run(ms(1_100))?;
    assert_eq!(holder(cluster.world()), Some(1));
    assert_eq!(state(&cluster, 3).target(), [1, 2, 3]);
    assert_eq!(log.count("leadership transfer to 2 failed"), 1);
    Ok(())
}

#[test]
fn a_removed_leader_either_applies_a_second_list_or_refuses_it() -> Result<(), Failed> {
    for list in [vec![2, 3, 4], vec![1, 2, 3]] {
        for pause in 0..20 {
            let mut cluster = led(3)?;
            order(&mut cluster, 1, Command::SetNodes(vec![2, 3]))?;
            cluster.run(ms(pause))?;
            let (request, mut answer) = (Command::SetNodes(list.clone()), Ok(()));
            cluster.call(&1, |node, now| {
                answer = node.handle(now, request.clone().into());
            })?;
            if let Err(error) = answer {
                assert_eq!(error, Error::NoSay);
                order(&mut cluster, 2, request)?;
            }
            cluster.run(ms(2_000))?;
            assert_eq!(state(&cluster, 3).target(), list, "after {pause} ms");
        }
    }
    Ok(())
}

#[test]
fn a_closed_connection_counts_against_a_successor_until_its_next_response() -> Result<(), Failed> {
    for (wait, successor) in [(0, 3), (100, 2)] {
        let mut cluster = led(3)?;
        hear(&mut cluster, (2, 1), Message::disconnected(false))?;
        cluster.run(ms(wait))?;
        order(&mut cluster, 1, Command::Stop)?;
        cluster.run(ms(20))?;
        assert_eq!(holder(cluster.world()), Some(successor));
    }
    Ok(())
}

#[test]
fn a_transfer_keeps_the_lease_until_its_successor_has_reconnected() -> Result<(), Failed> {
    let mut cluster = led(3)?;
    hear(&mut cluster, (2, 1), Message::disconnected(false))?;
    order(&mut cluster, 1, Command::Transfer(2))?;
    assert_eq!(holder(cluster.world()), Some(1));
    cluster.run(ms(100))?;
    assert_eq!(holder(cluster.world()), Some(2));
    Ok(())
}

#[test]
fn a_successor_with_a_closed_connection_is_better_than_none() {
    let mut node = One::leader_with_lease(2);
    node.receive(2, 0, MessageKind::Disconnected { exited: false });
    let out = node.command(Command::Stop).unwrap();
    assert_eq!(out.receivers(is_timeout_now), [2]);
}

#[test]
fn a_successor_gets_its_order_as_soon_as_a_heartbeat_response_shows_a_complete_log() {
    let (mut node, position) = (One::leader(3), LogPosition::new(1, 8));
    node.election.set_position(position);
    let out = node.command(Command::Transfer(2)).unwrap();
    assert_eq!(out.receivers(is_timeout_now), support::NONE);
    let out = node.receive(2, 1, heartbeat_response_at(0, position));
    assert_eq!(out.receivers(is_timeout_now), [2]);
}

#[test]
fn a_leader_that_resigns_before_any_response_still_names_a_successor() {
    let mut node = One::leader(3);
    node.election.set_position(LogPosition::new(1, 8));
    let out = node.command(Command::Resign).unwrap();
    assert_eq!(out.receivers(is_timeout_now), [2]);
}

#[test]
fn a_group_does_not_hand_over_to_a_node_that_has_exited() -> Result<(), Failed> {
    let mut cluster = Cluster::groups(1..=3_u64, 1)
        .conditions(delay(2, 2))
        .build(1)?;
    assert_eq!(cluster.settle(ms(10_000))?, 1);
    cluster.run(ms(1_000))?;
    cluster.crash(&2)?;
    cluster.run(ms(5))?;
    cluster.ask(&1, (None, Some(Command::Resign)))?;
    assert_eq!(cluster.settle(ms(20))?, 3);
    Ok(())
}

#[test]
fn a_leader_that_resigns_prefers_its_predecessor_to_a_node_that_is_leaving() -> Result<(), Failed> {
    let mut cluster = led(3)?;
    order(&mut cluster, 1, Command::Transfer(2))?;
    cluster.run(ms(40_000))?;
    // Node 3 stays a voter, because its replacement never starts.
    order(&mut cluster, 2, Command::SetNodes(vec![1, 2, 4]))?;
    cluster.run(ms(200))?;
    let term = state(&cluster, 2).term();
    order(&mut cluster, 2, Command::Resign)?;
    assert_eq!(cluster.settle(ms(100))?, 1);
    assert_eq!(state(&cluster, 1).term(), term + 1);
    Ok(())
}

#[test]
fn a_transfer_that_a_resignation_overrides_is_logged() -> Result<(), Failed> {
    let (transfer, resign) = (Command::Transfer(3), Command::Resign);
    for commands in [[&transfer, &resign], [&resign, &transfer]] {
        let mut cluster = tuned(1..=3, |config| config.drain_timeout(ms(300))).build(1)?;
        assert_eq!(cluster.settle(ms(10_000))?, 1);
        cluster.run(ms(500))?;
        let (log, _guard) = listen(Level::WARN);
        for command in commands {
            order(&mut cluster, 1, command.clone())?;
        }
        cluster.crash(&3)?;
        cluster.run(ms(400))?;
        assert_eq!(holder(cluster.world()), Some(2));
        assert_eq!(log.count("leadership transfer to 3 failed"), 1);
    }
    Ok(())
}

#[test]
fn any_voter_can_correct_a_list_in_which_no_node_can_lead() -> Result<(), Failed> {
    for caller in 1..=3 {
        let nodes = tuned(1..=3, |config| {
            let can_lead = *config.node_id() == 1;
            config.can_lead(can_lead)
        });
        let mut cluster = nodes.conditions(delay(2, 2)).build(1)?;
        cluster.settle(ms(10_000))?;
        let (log, _guard) = listen(Level::WARN);
        order(&mut cluster, 1, Command::SetNodes(vec![2, 3]))?;
        cluster.run(ms(30_500))?;
        assert_eq!(log.count("has not taken over in time"), 16);
        order(&mut cluster, caller, Command::SetNodes(vec![1, 2, 3]))?;
        // The request must not wait for the moment between two handovers, which a distant follower would always miss.
        // The successor gets orders instead of heartbeats, so it has no response to carry its request.
        if state(&cluster, 1).transferring_to() != Some(&caller) {
            cluster.run(ms(10))?;
            assert_eq!(state(&cluster, 1).target(), [1, 2, 3], "{caller}");
        }
        assert_eq!(cluster.settle(ms(2_000))?, 1);
    }
    Ok(())
}

#[test]
fn a_repeated_list_does_not_override_a_later_one() -> Result<(), Failed> {
    let mut cluster = led(5)?;
    for _ in 0..2 {
        order(&mut cluster, 5, Command::SetNodes(vec![1, 2, 3, 4]))?;
    }
    order(&mut cluster, 1, Command::SetNodes(vec![1, 2, 3, 5]))?;
    cluster.run(ms(1_000))?;
    assert_eq!(state(&cluster, 1).voters(), [1, 2, 3, 5]);
    Ok(())
}

#[test]
fn failed_transfers_of_many_groups_do_not_flood_the_log() -> Result<(), Failed> {
    let mut cluster = Cluster::groups(1..=3_u64, 20)
        .conditions(delay(2, 2))
        .build(1)?;
    cluster.run(ms(200))?;
    cluster.lose_power(&2)?;
    let (log, _guard) = listen(Level::WARN);
    assert_eq!(
        cluster.ask(&1, (None, Some(Command::Transfer(2))))?,
        Some(true)
    );
    cluster.run(ms(200))?;
    assert_eq!(log.count("leadership transfer to 2 failed"), 16);
    Ok(())
}

/// The old leader has seen the new term, so it cannot know that its transfer has failed.
#[test]
fn a_successor_that_stops_during_its_campaign_logs_the_failed_transfer() {
    let (mut node, (log, _guard)) = (One::follower(2, 3, 1, 1), listen(Level::WARN));
    node.receive(1, 1, MessageKind::TimeoutNow);
    node.command(Command::Stop).unwrap();
    assert_eq!(log.count("leadership transfer to 2 failed"), 1);
}

/// The order may have arrived before the connection closed, and two successors would split the votes.
#[test]
fn a_stopping_leader_orders_no_second_successor_if_the_first_one_disconnects() {
    let mut node = One::leader_with_lease(3);
    node.command(Command::Transfer(2)).unwrap();
    node.receive(2, 0, MessageKind::Disconnected { exited: false });
    let out = node.command(Command::Stop).unwrap();
    assert_eq!(out.receivers(is_timeout_now), [2]);
}

/// Voters with a newer membership would refuse the successor.
#[test]
fn a_list_also_waits_for_a_repeated_transfer_and_for_a_removed_leaders_first_handover() {
    for (failures, command) in [
        (1, Command::Transfer(2)),
        (0, Command::SetNodes(vec![2, 3])),
    ] {
        let mut node = One::leader_with_lease(3);
        fail_transfers(&mut node, failures);
        node.command(command).unwrap();
        node.wait_answered(HEARTBEAT * 2, &[2, 3]);
        assert_eq!(node.state().transferring_to(), Some(&2));

        let (before, term) = (held(&node), node.state().term());
        let mut request = before.clone();
        (request.target, request.edition) = (vec![2, 3, 4], before.edition + 1);
        learn(&mut node, 3, term, request, heartbeat_response(0));
        assert_eq!(held(&node), before);
    }
}
