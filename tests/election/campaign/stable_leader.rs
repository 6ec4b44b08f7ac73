//! A healthy leader stays, whatever a minority does.

use std::time::Duration;

use streamraft::sim::Rng;
use streamraft::{Command, LogPosition, Message, MessageKind, NodeType};

use crate::cluster::{
    Cluster, Failed, World, delay, elected, hear, holder, ms, nodes, order, separate, settled,
    state, watched,
};
use crate::one::is_heartbeat;
use support::seeds::seeds;

/// In an older crate, a stale node that came back deposed a healthy leader.
#[test]
fn a_node_that_comes_back_does_not_depose_the_leader() -> Result<(), Failed> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=5).conditions(delay(1, 10)).build(seed)?;
        let first = cluster.settle(ms(5_000))?;
        let away = first % 5 + 1;
        separate(&mut cluster, &[away]);
        // The node campaigns for a minute. The others may elect new leaders meanwhile, so that its term is older.
        for _ in 0..seed % 4 {
            let leader = holder(cluster.world()).expect("one of four");
            order(&mut cluster, leader, Command::Resign)?;
            cluster.run(ms(5_000))?;
        }
        cluster.run(ms(60_000))?;
        let leader = holder(cluster.world()).expect("four of five");
        let (term, elections) = (state(&cluster, leader).term(), elected(&cluster));
        let older = state(&cluster, away).term();
        assert!(term - older >= seed % 4, "seed {seed}");

        cluster.heal();
        let took = cluster.run_until(ms(5_000), |world| settled(world).is_some())?;

        assert!(
            took.is_some_and(|took| took <= ms(150)),
            "seed {seed}: {took:?}"
        );
        cluster.run(ms(10_000))?;
        assert_eq!(
            settled(cluster.world()),
            Some(leader),
            "seed {seed}:\n{}",
            cluster.chart()
        );
        assert_eq!(
            (state(&cluster, leader).term(), elected(&cluster)),
            (term, elections)
        );
    }
    Ok(())
}

/// A node that can send but not receive keeps campaigning, and deposes nobody.
#[test]
fn a_node_that_hears_nobody_does_not_depose_the_leader() -> Result<(), Failed> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let deaf = leader % 3 + 1;
        cluster.deafen(&deaf);

        cluster.run(ms(120_000))?;

        assert_eq!(
            (holder(cluster.world()), elected(&cluster)),
            (Some(leader), 1)
        );
        cluster.heal();
        cluster.run(ms(200))?;
        assert_eq!(settled(cluster.world()), Some(leader));
    }
    Ok(())
}

#[test]
fn a_node_that_restarts_over_and_over_does_not_depose_the_leader() -> Result<(), Failed> {
    let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(4)?;
    let leader = cluster.settle(ms(5_000))?;
    let other = leader % 3 + 1;
    let mut rng = Rng::new(4);
    for _ in 0..200 {
        let (down, up) = (rng.up_to(3_000), rng.up_to(3_000));
        cluster.lose_power(&other)?;
        cluster.run(ms(down))?;
        cluster.start(&other)?;
        cluster.run(ms(up))?;
    }
    assert_eq!(
        (holder(cluster.world()), elected(&cluster)),
        (Some(leader), 1)
    );
    // Restart with an empty disk as well, which no node of a running cluster should have.
    cluster.wipe(&other)?;
    cluster.start(&other)?;
    cluster.run(ms(5_000))?;
    assert_eq!(settled(cluster.world()), Some(leader));
    assert_eq!(elected(&cluster), 1);
    Ok(())
}

/// In an older crate, `leadership_timeout` did not count the leader itself, so a cluster with one of three nodes down elected a
/// leader several times a second.
#[test]
fn with_one_of_three_nodes_down_the_leader_stays() -> Result<(), Failed> {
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

/// In an older crate, every election won started another heartbeat loop.
#[test]
fn a_reelected_leader_heartbeats_followers_once_per_interval() -> Result<(), Failed> {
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

/// "The Pre-Vote algorithm solves the issue of a partitioned server disrupting the cluster when it rejoins". The others hear
/// their leader, so the node gets no pre-vote. When it hears the leader itself, it follows in the same term. (9.6-4)
#[test]
fn a_node_that_rejoins_disturbs_nobody() -> Result<(), Failed> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let alone = leader % 3 + 1;
        separate(&mut cluster, &[alone]);
        cluster.run(ms(20_000 + seed % 200 * 17))?;
        assert_eq!(state(&cluster, alone).node_type(), NodeType::Candidate);
        cluster.heal();

        let took = cluster.run_until(ms(1_000), |world| settled(world) == Some(leader))?;

        assert!(took.is_some_and(|took| took <= ms(120)), "{took:?}");
        cluster.run(ms(20_000))?;
        assert_eq!(
            (settled(cluster.world()), elected(&cluster)),
            (Some(leader), 1)
        );
        assert_eq!(state(&cluster, alone).term(), 1);
    }
    Ok(())
}

/// One voter of five sends nothing but pre-vote requests, a thousand per second. It claims to be the best leader.
#[test]
fn a_pre_vote_flood_neither_deposes_a_leader_nor_blocks_elections() -> Result<(), Failed> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=5).conditions(delay(1, 5)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let flooder = leader % 5 + 1;
        cluster.lose_power(&flooder)?;
        let flood = |cluster: &mut Cluster, round: u64| {
            let live: Vec<u64> = cluster.world().running().map(|(id, _)| *id).collect();
            for to in live {
                let state = state(cluster, to);
                let version = state.hard_state().membership().version;
                let request = MessageKind::PreVoteRequest {
                    round,
                    position: LogPosition::new(state.term(), 99),
                    priority: Some(99),
                };
                let message = Message::new(state.term() + seed % 2, version, request);
                hear(cluster, (flooder, to), message)?;
            }
            cluster.run(ms(1))
        };
        let elections = elected(&cluster);
        for round in 0..2_000 {
            flood(&mut cluster, round)?;
        }
        assert_eq!(
            settled(cluster.world()),
            Some(leader),
            "seed {seed}:\n{}",
            cluster.chart()
        );
        assert_eq!(elected(&cluster), elections);

        cluster.lose_power(&leader)?;
        let mut round = 0;
        while settled(cluster.world()).is_none() {
            assert!(round < 3_000, "seed {seed}:\n{}", cluster.chart());
            flood(&mut cluster, round)?;
            round += 1;
        }
    }
    Ok(())
}
