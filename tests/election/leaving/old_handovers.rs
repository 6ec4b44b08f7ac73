//! What a leader remembers of earlier handovers delays the next one only for a limited time.

use std::time::Duration;

use streamraft::sim::Failure;
use streamraft::{Command, LogPosition, MessageKind};

use crate::cluster::{Cluster, Failed, delay, holder, ms, nodes, order, set_position, tuned};
use crate::leaving::{elect, fail_transfers};
use crate::one::{ELECTION_TIMEOUT, HEARTBEAT, One, heartbeat, heartbeat_response, vote};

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
#[ignore = "second level: `tests/long` runs it"]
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

/// The longest backoff counts from the last transfer, which has taken a second to fail.
#[test]
fn each_failed_transfer_doubles_the_backoff_up_to_1024_election_timeouts() {
    for (failures, seconds) in [(0, 1), (1, 2), (3, 8), (11, 1_023)] {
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

/// A failed transfer to node 3 gives the leader a new term, as a retry of its job would.
#[test]
fn a_leader_that_succeeds_itself_does_not_restart_a_backoff() {
    let mut node = One::leader_with_lease(3);
    fail_transfers(&mut node, 6);
    for _ in 0..2 {
        node.wait_answered(ELECTION_TIMEOUT * 29, &[2, 3]);
        node.command(Command::Transfer(3)).unwrap();
        node.wait_answered(ELECTION_TIMEOUT, &[2]);
        elect(&mut node);
    }
    assert!((1..=4).contains(&seconds_until_handover(&mut node)));
}

/// Node 3 always votes first, so each new term begins before the leader has heard from node 2.
#[test]
fn a_late_vote_for_a_leader_that_succeeds_itself_does_not_restart_a_backoff() {
    let mut node = One::leader_with_lease(3);
    fail_transfers(&mut node, 6);
    for _ in 0..2 {
        node.wait_answered(ELECTION_TIMEOUT * 29, &[2, 3]);
        node.command(Command::Transfer(3)).unwrap();
        node.wait_answered(ELECTION_TIMEOUT, &[2]);
        let term = node.state().term();
        node.receive(3, term, vote(true));
        for id in [3, 2] {
            node.receive(id, term, heartbeat_response(0));
        }
    }
    assert!((1..=4).contains(&seconds_until_handover(&mut node)));
}

/// How node 1 sees node 2 go on after leading for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Then {
    Retries,
    /// Node 1 is cut off for a moment, during which node 2 takes a new token.
    RetriesUnseen,
    /// Node 3 takes over, and soon hands the leadership back.
    Crashes,
    /// Node 1 is cut off for a moment, and node 2 keeps its term.
    Stays,
}

/// Node 1 hands over to node 2 and follows it through this history. Then node 3 leads for a moment,
/// and hands over to node 1.
fn after_following(was_fit: bool, history: &[(usize, u64, Then)]) -> One {
    let mut node = One::leader_with_lease(3);
    node.command(Command::SetFit(was_fit)).unwrap();
    node.command(Command::Transfer(2)).unwrap();
    node.command(Command::SetFit(true)).unwrap();
    let (mut term, mut round) = (node.state().term() + 1, 0);
    for &(count, seconds, then) in history {
        for _ in 0..count {
            for _ in 0..seconds * 2 {
                round += 1;
                node.receive(2, term, heartbeat(round));
                node.wait(ELECTION_TIMEOUT / 2);
            }
            if then != Then::Retries {
                node.wait(ELECTION_TIMEOUT * 3);
            }
            if then == Then::Crashes {
                term += 1;
                node.receive(3, term, heartbeat(0));
            }
            term += u64::from(then != Then::Stays);
        }
    }
    node.receive(3, term + 1, heartbeat(0));
    node.receive(3, term + 1, MessageKind::TimeoutNow);
    elect(&mut node);
    node
}

/// Node 2 reports a higher priority. Counts the whole seconds until a fit leader hands over to it.
fn seconds_until_preferred_node_leads(node: &mut One) -> u64 {
    let start = node.now;
    while node.leads() && node.now - start < Duration::from_secs(2_000) {
        for (term, kind) in node.wait(HEARTBEAT).to(2) {
            if let MessageKind::Heartbeat { round, .. } = kind {
                let response = MessageKind::HeartbeatResponse {
                    round,
                    position: LogPosition::default(),
                    priority: Some(1),
                };
                node.receive(2, term, response);
            }
        }
    }
    assert_eq!(node.state().transferring_to(), Some(&2));
    (node.now - start).as_secs()
}

#[test]
fn an_unfit_leader_excuses_retries_but_not_crashes() {
    for (then, seconds) in [
        (Then::Retries, 1),
        (Then::RetriesUnseen, 32),
        (Then::Crashes, 128),
        (Then::Stays, 1),
    ] {
        let mut node = after_following(true, &[(8, 1, then)]);
        assert_eq!(seconds_until_handover(&mut node), seconds, "{then:?}");
    }
}

#[test]
fn retries_delay_a_preferred_node_only_if_they_are_unseen_or_its_predecessor_has_failed_too() {
    for (was_fit, then, seconds) in [
        (true, Then::Retries, 1),
        (false, Then::Retries, 32),
        (true, Then::RetriesUnseen, 128),
        (false, Then::RetriesUnseen, 32),
    ] {
        let mut node = after_following(was_fit, &[(8, 1, then)]);
        assert_eq!(seconds_until_preferred_node_leads(&mut node), seconds);
    }
}

#[test]
fn an_hour_of_leading_clears_a_crash_loop_even_with_retries() {
    for (calm, seconds) in [
        ((1, 3_600, Then::Retries), 1),
        ((6, 600, Then::Retries), 1),
        ((6, 600, Then::Crashes), 1_024),
    ] {
        let mut node = after_following(true, &[(12, 1, Then::Crashes), calm]);
        let waited = seconds_until_preferred_node_leads(&mut node);
        assert_eq!(waited, seconds, "{calm:?}");
    }
}

#[test]
fn old_failed_transfers_do_not_send_a_removed_leader_to_the_tie_breaker() -> Result<(), Failed> {
    let (mut cluster, leader, other) = two_workers()?;
    cluster.cut(&leader, &other);
    cluster.mute(&other);
    order(&mut cluster, leader, Command::Transfer(other))?;
    cluster.run(ms(2_000))?;
    cluster.heal();
    cluster.run(ms(10_000))?;
    assert_eq!(holder(cluster.world()), Some(leader));
    order(&mut cluster, leader, Command::SetNodes(vec![other, 3]))?;
    let took = cluster.run_until(ms(10_000), |world| holder(world) == Some(other))?;
    assert!(took.is_some_and(|took| took <= ms(200)), "{took:?}");
    Ok(())
}
