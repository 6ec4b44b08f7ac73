//! Membership changes without a log, step by step and under single faults.

use std::time::Duration;

use streamraft::sim::Failure;
use streamraft::{
    Command, Config, Error, HardState, LogPosition, Membership, MembershipVersion, Message,
    MessageKind, NodeType,
};

use crate::cluster::{
    Cluster, World, delay, elected, hear, holder, ms, order, quick, refusal, separate, settled,
    state, tuned, watched,
};
use support::seeds::seeds;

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

#[test]
fn nodes_are_removed_one_by_one_down_to_one() -> Result<(), Failure> {
    let (mut cluster, leader) = led(&[1, 2, 3, 4, 5], &[])?;
    let mut left = vec![1, 2, 3, 4, 5];
    while left.len() > 1 {
        let gone = *left
            .iter()
            .find(|id| **id != leader)
            .expect("more than one is left");
        left.retain(|id| *id != gone);
        wish(&mut cluster, leader, &left)?;
        assert_eq!(
            await_voters(&mut cluster, &left, ms(1_000))?,
            leader,
            "nobody else needs to lead"
        );
        cluster.run(ms(20))?;
        assert_eq!(node_type(&cluster, gone), NodeType::Learner, "it was told");
        assert_eq!(
            state(&cluster, gone).voters(),
            left,
            "and what the voters are now"
        );
    }
    assert_eq!(elected(&cluster), 1, "one leader all the way");
    cluster.run(ms(5_000))?;
    assert_eq!(
        holder(cluster.world()),
        Some(leader),
        "a cluster of one, and the removed keep quiet"
    );
    assert_eq!(elected(&cluster), 1);
    Ok(())
}

#[test]
fn a_node_is_added_and_votes() -> Result<(), Failure> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[4])?;
    assert_eq!(
        node_type(&cluster, 4),
        NodeType::Learner,
        "it belongs to nothing yet"
    );
    assert!(state(&cluster, 4).voters().is_empty());
    wish(&mut cluster, leader, &[1, 2, 3, 4])?;
    await_voters(&mut cluster, &[1, 2, 3, 4], ms(1_000))?;
    assert_eq!(node_type(&cluster, 4), NodeType::Follower);
    // The new node's vote counts: with an old node dead, three of four are a quorum only with it.
    let dead = (1..=3).find(|id| *id != leader).expect("three old ones");
    cluster.lose_power(&dead)?;
    cluster.run(ms(1_000))?;
    assert_eq!(holder(cluster.world()), Some(leader));
    cluster.lose_power(&leader)?;
    cluster.start(&dead)?;
    cluster.settle(ms(2_000))?;
    Ok(())
}

#[test]
fn a_new_node_is_a_learner_before_it_is_a_voter() -> Result<(), Failure> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[4])?;
    wish(&mut cluster, leader, &[1, 2, 3, 4])?;
    let observes = |world: &World| world.state(&leader).unwrap().learners() == [4];
    assert!(
        observes(cluster.world()),
        "a learner from the start of the walk"
    );
    assert_eq!(state(&cluster, leader).voters(), [1, 2, 3]);
    assert_eq!(state(&cluster, leader).target(), [1, 2, 3, 4]);
    cluster
        .run_until(ms(1_000), |world| !observes(world))?
        .expect("it answers");
    assert_eq!(
        state(&cluster, leader).voters(),
        [1, 2, 3, 4],
        "a voter once it has answered"
    );
    Ok(())
}

#[test]
fn set_nodes_on_every_live_node_replaces_a_dead_leader() -> Result<(), Failure> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[4])?;
    cluster.lose_power(&leader)?;
    let mut nodes: Vec<u64> = [1, 2, 3].into_iter().filter(|id| *id != leader).collect();
    nodes.push(4);
    for id in nodes.clone() {
        wish(&mut cluster, id, &nodes)?;
    }
    let new = await_voters(&mut cluster, &nodes, ms(2_000))?;
    assert!(nodes.contains(&new));
    // The old leader returns with its old disk. It learns that it was removed, and disturbs nobody.
    let term = state(&cluster, new).term();
    cluster.start(&leader)?;
    cluster.run(ms(3_000))?;
    assert_eq!(
        node_type(&cluster, leader),
        NodeType::Learner,
        "{}",
        cluster.chart()
    );
    assert_eq!(
        (holder(cluster.world()), state(&cluster, new).term()),
        (Some(new), term)
    );
    Ok(())
}

#[test]
fn one_set_nodes_can_replace_every_node() -> Result<(), Failure> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[4, 5, 6])?;
    wish(&mut cluster, leader, &[4, 5, 6])?;
    let new = await_voters(&mut cluster, &[4, 5, 6], ms(5_000))?;
    assert!([4, 5, 6].contains(&new));
    cluster.run(ms(100))?;
    for id in [1, 2, 3] {
        assert_eq!(node_type(&cluster, id), NodeType::Learner);
    }
    Ok(())
}

#[test]
fn a_follower_forwards_set_nodes_to_the_leader() -> Result<(), Failure> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[4])?;
    let follower = (1..=3).find(|id| *id != leader).expect("three nodes");
    wish(&mut cluster, follower, &[1, 2, 3, 4])?;
    assert_eq!(state(&cluster, leader).target(), [1, 2, 3]);
    assert_eq!(
        await_voters(&mut cluster, &[1, 2, 3, 4], ms(1_000))?,
        leader
    );
    Ok(())
}

#[test]
fn a_newer_set_nodes_replaces_a_pending_membership_change() -> Result<(), Failure> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[4, 5])?;
    cluster.lose_power(&5)?;
    wish(&mut cluster, leader, &[1, 2, 3, 5])?;
    cluster.run(ms(500))?;
    assert_eq!(
        state(&cluster, leader).waiting_for(),
        [5],
        "it says what it waits for"
    );
    assert_eq!(
        state(&cluster, leader).voters(),
        [1, 2, 3],
        "and changes nothing unsafe"
    );
    wish(&mut cluster, leader, &[1, 2, 3, 4])?;
    await_voters(&mut cluster, &[1, 2, 3, 4], ms(1_000))?;
    assert!(state(&cluster, leader).waiting_for().is_empty());
    assert!(
        state(&cluster, leader).learners().is_empty(),
        "the one that never came is out again"
    );
    Ok(())
}

/// One voter has lost its disk. The other one no longer hears the leader, and asks for votes.
#[test]
fn a_voter_that_does_not_hear_the_leader_keeps_its_vote() -> Result<(), Failure> {
    let lead_long = |config: Config<u64>| quick(config).leadership_timeout(ms(600));
    let mut cluster = tuned(1..=3, lead_long).build(7)?;
    let leader = cluster.settle(ms(2_000))?;
    let lost = 1 + leader % 3;
    cluster.wipe(&lost)?;
    wish(&mut cluster, leader, &[lost])?;
    cluster.run(ms(200))?;
    cluster.mute(&leader);
    cluster.run(ms(500))?;
    assert_eq!(state(&cluster, leader).voters(), [1, 2, 3]);
    cluster.heal();
    cluster.start(&lost)?;
    await_voters(&mut cluster, &[lost], ms(5_000))?;
    Ok(())
}

#[test]
fn a_voter_is_kept_while_its_removal_would_lose_the_quorum() -> Result<(), Failure> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[])?;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (dead, alive) = (others[0], others[1]);
    cluster.lose_power(&dead)?;
    cluster.run(ms(300))?;
    let mut rest = vec![leader, dead];
    rest.sort_unstable();
    wish(&mut cluster, leader, &rest)?;
    cluster.run(ms(3_000))?;
    assert_eq!(
        state(&cluster, leader).voters(),
        [1, 2, 3],
        "without {alive} there would be no quorum"
    );
    assert_eq!(state(&cluster, leader).waiting_for(), [dead]);
    assert_eq!(holder(cluster.world()), Some(leader));
    cluster.start(&dead)?;
    await_voters(&mut cluster, &rest, ms(2_000))?;
    Ok(())
}

#[test]
fn the_next_leader_resumes_an_interrupted_membership_change() -> Result<(), Failure> {
    // Kill the leader after every possible number of events of the membership change.
    for events in 1..120 {
        let (mut cluster, leader) = led(&[1, 2, 3], &[4, 5])?;
        wish(&mut cluster, leader, &[2, 3, 4, 5])?;
        let last = cluster.world().summary().steps + events;
        cluster.run_until(ms(5_000), |world| world.summary().steps == last)?;
        cluster.lose_power(&leader)?;
        cluster.run(ms(400))?;
        cluster.start(&leader)?;
        let targets = (1..=5).map(|id| state(&cluster, id).target().to_vec());
        let target = targets.max().expect("five");
        assert!([vec![1, 2, 3], vec![2, 3, 4, 5]].contains(&target));
        let done = |world: &World| {
            settled(world).is_some_and(|id| {
                let state = world.state(&id).unwrap();
                state.voters() == state.target()
            })
        };
        assert!(
            cluster.run_until(ms(5_000), done)?.is_some(),
            "after {events} events:\n{}",
            cluster.chart()
        );
    }
    Ok(())
}

#[test]
fn set_nodes_ignores_the_same_list_and_refuses_invalid_lists() -> Result<(), Failure> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[])?;
    let before = state(&cluster, leader).clone();
    wish(&mut cluster, leader, &[3, 1, 2])?;
    assert_eq!(
        state(&cluster, leader),
        &before,
        "the same nodes in another order"
    );
    for (nodes, error) in [
        (vec![], Error::NoNodes),
        (vec![1, 2, 2], Error::DuplicateNode { node: "2".into() }),
        ((0..1_025).collect(), Error::TooManyNodes { count: 1_025 }),
    ] {
        for id in 1..=3 {
            let refused = refusal(&mut cluster, id, Command::SetNodes(nodes.clone()))?;
            assert_eq!(refused, error);
        }
    }
    assert_eq!(
        state(&cluster, leader),
        &before,
        "a refused list leaves the node as it was"
    );
    cluster.run(ms(1_000))?;
    assert_eq!(state(&cluster, leader).voters(), [1, 2, 3]);
    Ok(())
}

#[test]
fn a_node_started_with_a_wrong_node_list_disturbs_nobody() -> Result<(), Failure> {
    // The list names two of the real voters, and the node itself.
    let nodes = tuned(1..=3, |config| match config.node_id() {
        4 => quick(Config::with_id(4, [1, 2, 4]).expect("a good list by itself")),
        _ => quick(config),
    });
    let mut cluster = nodes.joiners([4]).build(1)?;
    cluster.run(ms(3_000))?;
    let leader = holder(cluster.world()).expect("the real cluster leads itself");
    assert!((1..=3).contains(&leader));
    assert_eq!(elected(&cluster), 1, "undisturbed");
    for id in 1..=3 {
        assert_eq!(state(&cluster, id).voters(), [1, 2, 3]);
    }
    assert_ne!(node_type(&cluster, 4), NodeType::Leader);
    Ok(())
}

#[test]
fn nodes_with_conflicting_memberships_refuse_each_other() -> Result<(), Failure> {
    let nodes = tuned(1..=2, |config| match config.node_id() {
        3 => quick(Config::with_id(3, [1, 2, 3]).expect("a good list by itself")),
        _ => quick(config),
    });
    let mut cluster = nodes.joiners([3]).build(1)?;
    cluster.disconnect(&1, &2);
    cluster.run(ms(2_000))?;
    assert_eq!(
        elected(&cluster),
        0,
        "3 could win with the votes of 1 and 2, which hold another list"
    );
    for id in [1, 2] {
        let stats = cluster.world().node(&id).unwrap().stats();
        assert!(stats.strangers + stats.conflicting > 0);
    }
    Ok(())
}

#[test]
fn a_candidate_with_an_older_membership_gets_an_update_but_no_vote() -> Result<(), Failure> {
    let nodes = tuned(1..=3, |config| {
        let id = *config.node_id();
        let mut newer = Membership::initial([1, 2, 3]);
        (newer.version.term, newer.version.number) = (5, 4);
        let newer = HardState::new(5, None, newer);
        quick(config).restore(Some(newer).filter(|_| id == 1))
    });
    let mut cluster = nodes.build(3)?;
    cluster.run(ms(150))?;
    let ask = |version| {
        let kind = MessageKind::VoteRequest {
            position: LogPosition::default(),
            transfer: false,
        };
        Message::new(6, MembershipVersion::new(5, version), kind)
    };
    hear(&mut cluster, (2, 1), ask(3))?;
    assert_eq!(
        state(&cluster, 1).hard_state().voted_for(),
        None,
        "its membership is older"
    );
    hear(&mut cluster, (3, 1), ask(4))?;
    assert_eq!(
        state(&cluster, 1).hard_state().voted_for(),
        Some(&3),
        "its membership is as new"
    );
    cluster.settle(ms(2_000))?;
    for id in 1..=3 {
        assert!(
            state(&cluster, id).term() > 5,
            "the newer membership brought its term"
        );
        assert_eq!(
            state(&cluster, id).hard_state().membership().version.number,
            4
        );
    }
    Ok(())
}

#[test]
fn a_learner_unaware_of_its_promotion_still_votes() -> Result<(), Failure> {
    // raft-rs#57, etcd#10998: the learner's vote was needed, and refused.
    let (mut cluster, leader) = led(&[1, 2], &[3])?;
    let other = 3 - leader;
    wish(&mut cluster, leader, &[1, 2, 3])?;
    // The promotion reaches the other voter, but not the learner.
    cluster
        .run_until(ms(1_000), |world| {
            world.state(&leader).unwrap().voters() == [1, 2, 3]
        })?
        .expect("it is promoted");
    cluster.cut(&leader, &3);
    cluster
        .run_until(ms(1_000), |world| {
            world.state(&other).unwrap().voters() == [1, 2, 3]
        })?
        .expect("the other hears of it");
    assert_eq!(
        node_type(&cluster, 3),
        NodeType::Learner,
        "it has not heard"
    );
    cluster.lose_power(&leader)?;
    cluster
        .run_until(ms(2_000), |world| holder(world) == Some(other))?
        .expect("two of three vote");
    Ok(())
}

#[test]
fn a_node_that_has_not_joined_never_votes_or_campaigns() -> Result<(), Failure> {
    let (nodes, sent) = watched(tuned([1], quick).joiners([2]));
    let mut cluster = nodes.build(5)?;
    cluster.run(ms(5_000))?;
    assert_eq!(node_type(&cluster, 2), NodeType::Learner);
    assert_eq!(state(&cluster, 2).term(), 0);
    assert!(!sent.senders(|_| true).contains(&2));
    Ok(())
}

#[test]
fn force_nodes_replaces_a_lost_majority() -> Result<(), Failure> {
    let (mut cluster, leader) = led(&[1, 2, 3, 4, 5], &[])?;
    let left: Vec<u64> = (1..=5).filter(|id| *id != leader).take(2).collect();
    for id in (1..=5).filter(|id| !left.contains(id)) {
        cluster.lose_power(&id)?;
    }
    cluster.run(ms(2_000))?;
    assert_eq!(holder(cluster.world()), None, "two of five lead nobody");
    order(&mut cluster, left[0], Command::ForceNodes(left.clone()))?;
    let new = await_voters(&mut cluster, &left, ms(2_000))?;
    assert!(left.contains(&new));
    // A lost voter that returns is told that it was removed.
    cluster.start(&leader)?;
    cluster.run(ms(2_000))?;
    assert_eq!(
        node_type(&cluster, leader),
        NodeType::Learner,
        "{}",
        cluster.chart()
    );
    assert_eq!(holder(cluster.world()), Some(new));
    Ok(())
}

/// An accepted request must be visible in the state.
#[test]
fn a_survivor_without_a_quorum_shows_which_voters_it_was_asked_for() -> Result<(), Failure> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[])?;
    let lost: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    for id in &lost {
        cluster.lose_power(id)?;
    }
    cluster.run(ms(3_000))?;
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    wish(&mut cluster, leader, &[leader])?;
    cluster.run(ms(3_000))?;
    let survivor = state(&cluster, leader);
    assert_eq!(survivor.voters(), [1, 2, 3]);
    assert_eq!(survivor.target(), [leader]);
    assert_eq!(survivor.waiting_for(), lost);
    assert_eq!(traced.count("only `force_nodes` replaces voters"), 1);
    for id in &lost {
        cluster.start(id)?;
    }
    await_voters(&mut cluster, &[leader], ms(5_000))?;
    assert!(state(&cluster, leader).waiting_for().is_empty());
    Ok(())
}

#[test]
fn allow_membership_change_can_pause_a_change() -> Result<(), Failure> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[4])?;
    cluster.call(&leader, |node, _| node.allow_membership_change(false))?;
    wish(&mut cluster, leader, &[1, 2, 3, 4])?;
    cluster.run(ms(1_000))?;
    assert_eq!(state(&cluster, leader).voters(), [1, 2, 3], "vetoed");
    cluster.call(&leader, |node, _| node.allow_membership_change(true))?;
    await_voters(&mut cluster, &[1, 2, 3, 4], ms(1_000))?;
    Ok(())
}

#[test]
fn adding_voters_during_a_partition_elects_no_second_leader() -> Result<(), Failure> {
    // tokioraft: growing from 3 to 5 on one side gave two leaders in one term in 135 of 200 runs. The simulator checks
    // leaders and leases at every step.
    for seed in seeds(10) {
        let nodes = tuned(1..=3, quick).joiners([4, 5]);
        let mut cluster = nodes.conditions(delay(0, 5)).build(seed)?;
        let leader = cluster.settle(ms(2_000))?;
        let cut_off = (1..=3).find(|id| *id != leader).expect("three nodes");
        separate(&mut cluster, &[cut_off]);
        for id in 1..=5 {
            wish(&mut cluster, id, &[1, 2, 3, 4, 5])?;
        }
        cluster.run(ms(2_000))?;
        separate(&mut cluster, &[cut_off, leader]);
        cluster.run(ms(2_000))?;
        cluster.heal();
        await_voters(&mut cluster, &[1, 2, 3, 4, 5], ms(3_000))?;
    }
    Ok(())
}

#[test]
fn a_joined_node_that_lost_its_disk_rejoins() -> Result<(), Failure> {
    let (mut cluster, leader) = led(&[1], &[4])?;
    wish(&mut cluster, leader, &[1, 4])?;
    await_voters(&mut cluster, &[1, 4], ms(2_000))?;
    cluster.wipe(&4)?;
    cluster.start(&4)?;
    cluster
        .run_until(ms(5_000), |world| settled(world).is_some())?
        .expect("the two need each other");
    Ok(())
}

/// A voter that does not hear its leader asks for votes, and so shows that it knows the membership. Then it loses its disk. The leader must
/// send the membership again.
#[test]
fn a_voter_that_loses_its_disk_right_after_a_partition_rejoins() -> Result<(), Failure> {
    let mut cluster = Cluster::elections(1..=3).build(7)?;
    let leader = cluster.settle(ms(2_000))?;
    let voter = leader % 3 + 1;
    cluster.deafen(&voter);
    cluster.run(ms(600))?;
    cluster.wipe(&voter)?;
    cluster.heal();
    cluster.start(&voter)?;
    await_voters(&mut cluster, &[1, 2, 3], ms(3_000))?;
    Ok(())
}

#[test]
fn set_nodes_on_a_follower_overrides_a_running_membership_change() -> Result<(), Failure> {
    // Begin when every node has heard of the first request. Two requests that cross on the way count as one, and the leader's
    // is the one that counts.
    for after in 4..40 {
        let (mut cluster, leader) = led(&[1, 2, 3], &[4, 5, 6, 7])?;
        wish(&mut cluster, leader, &[1, 2, 3, 4, 5])?;
        cluster.run(ms(after))?;
        let follower = (1..=3).find(|id| *id != leader).expect("three nodes");
        wish(&mut cluster, follower, &[1, 2, 3, 6])?;
        await_voters(&mut cluster, &[1, 2, 3, 6], ms(2_000))?;
    }
    Ok(())
}

#[test]
fn force_nodes_works_on_a_lagging_node() -> Result<(), Failure> {
    let (mut cluster, leader) = led(&[1, 2, 3, 4, 5], &[])?;
    let behind = leader % 5 + 1;
    let rest: Vec<u64> = (1..=5).filter(|id| *id != behind).collect();
    separate(&mut cluster, &[behind]);
    order(&mut cluster, leader, Command::Resign)?;
    cluster.run(ms(1_000))?;
    let survivors = [behind, rest[0]];
    for id in &rest[1..] {
        cluster.lose_power(id)?;
    }
    cluster.heal();
    order(
        &mut cluster,
        behind,
        Command::ForceNodes(survivors.to_vec()),
    )?;
    cluster
        .run_until(ms(5_000), |world| settled(world).is_some())?
        .expect("both take the forced list");
    Ok(())
}
