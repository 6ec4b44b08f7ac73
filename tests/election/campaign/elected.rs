//! Faults 1, 2, 3, 12 and 13: a leader is elected, and stays.

use std::time::Duration;

use streamraft::sim::Failure;
use streamraft::{Command, Config, ConfigError, Election, NodeType};

use crate::cluster::{
    World, delay, elected, holder, ms, nodes, order, settled, state, tuned, watched,
};
use crate::one::{
    One, ask_vote_marked, heartbeat, heartbeat_response, is_heartbeat, is_pre_vote_request,
};

/// Fault 1: a leader that stepped down never campaigned again.
#[test]
fn a_leader_that_stepped_down_campaigns_again() {
    let step_downs = [
        "no quorum",
        "a newer term",
        "a newer leader",
        "resigned",
        "handed over",
    ];
    for reason in step_downs {
        let mut node = One::leader_with_lease(3);
        match reason {
            "no quorum" => drop(node.wait(ms(1_000))),
            "a newer term" => drop(node.receive(2, 5, heartbeat_response(0))),
            "a newer leader" => drop(node.receive(2, 5, heartbeat(0))),
            "resigned" => drop(node.command(Command::Resign).expect("it leads")),
            _ => drop(node.receive(2, 2, ask_vote_marked())),
        }
        assert_ne!(node.state().node_type(), NodeType::Leader, "{reason}");

        let out = node.wait(ms(2_000));

        let asked = out.receivers(is_pre_vote_request);
        assert!(asked.contains(&2) && asked.contains(&3), "{reason}");
    }
}

/// Fault 2: every election won started another heartbeat loop.
#[test]
fn a_reelected_leader_heartbeats_followers_once_per_interval() -> Result<(), Failure> {
    for size in [3, 5] {
        let (nodes, sent) = watched(nodes(1..=size).conditions(delay(1, 3)));
        let mut cluster = nodes.build(size)?;
        let mut last_term = 0;
        for wins in 1..=8 {
            let leader = cluster.settle(ms(5_000))?;
            if leader != 1 {
                order(&mut cluster, leader, Command::Transfer(1))?;
                cluster.run_until(ms(100), |world| settled(world) == Some(1))?;
            }
            assert_eq!(holder(cluster.world()), Some(1), "{}", cluster.chart());
            cluster.run(ms(50))?;
            let term = state(&cluster, 1).term();
            assert!(term > last_term, "elected again");
            last_term = term;
            sent.clear();

            cluster.run(ms(1_000))?;

            let heartbeats = sent.senders(is_heartbeat).len() as u64;
            assert_eq!(heartbeats, 10 * (size - 1), "after {wins} wins");
            order(&mut cluster, 1, Command::Resign)?;
            cluster.run(ms(50))?;
        }
    }
    Ok(())
}

/// Fault 3: a random timeout under a millisecond ended the node silently.
#[test]
fn a_random_timeout_of_any_size_elects_a_leader() -> Result<(), Failure> {
    for nanos in [1, 2, 999, 1_000, 999_999, 1_000_000] {
        let spread = Duration::from_nanos(nanos);
        let nodes = tuned(1..=3, move |config| config.random_timeout(spread));
        let mut cluster = nodes.conditions(delay(0, 3)).build(nanos)?;
        cluster.settle(ms(20_000))?;
        assert_eq!(cluster.world().running().count(), 3);
    }
    let none = Config::with_id(1, [1, 2, 3])
        .expect("good so far")
        .random_timeout(Duration::ZERO);
    let refused = Election::new(none, std::time::Instant::now()).expect_err("it says so at once");
    assert_eq!(
        refused,
        ConfigError::RandomTimeout {
            value: Duration::ZERO
        }
    );
    Ok(())
}

/// Fault 12: `leadership_timeout` did not count the leader itself, so a cluster with one of three nodes down elected a
/// leader several times a second.
#[test]
fn with_one_of_three_nodes_down_the_leader_stays() -> Result<(), Failure> {
    for loss in [0, 50] {
        for down in [2, 3] {
            let nodes = nodes(1..=3).conditions(delay(1, 10).loss(loss));
            let mut cluster = nodes.build(loss.into())?;
            cluster.lose_power(&down)?;
            let leader = cluster.settle(ms(10_000))?;
            let elections = elected(&cluster);

            let is_replaced = |world: &World| world.leaders().any(|(id, _)| *id != leader);
            let replaced = cluster.run_until(Duration::from_secs(300), is_replaced)?;

            assert_eq!(replaced, None, "{}", cluster.chart());
            assert_eq!(settled(cluster.world()), Some(leader));
            if loss == 0 {
                assert_eq!(elected(&cluster), elections);
            }
        }
    }
    Ok(())
}

/// Fault 13: a cluster of one never elected itself.
#[test]
fn a_cluster_of_one_elects_itself() {
    let config = Config::with_id(1, [1]).expect("good settings");
    let mut node = One::new(config);
    let out = node.wait(Duration::ZERO);
    let shown = out.states();
    let last = shown.last().expect("it says so");
    assert_eq!((last.node_type(), last.term()), (NodeType::Leader, 1));
    assert!(last.is_leader_at(node.now));
    assert_eq!(last.hard_state().voted_for(), Some(&1));

    let out = node.wait(ms(60_000));
    assert!(node.leads());
    assert_eq!(out.0, [], "nobody to tell, and nothing new");
}
