//! A voter leaves only if the others keep a quorum, and disturbs nobody afterwards.

use streamraft::sim::Failure;
use streamraft::{Command, Config, HardState, Inbound, LogPosition, Membership, Message, NodeType};

use crate::cluster::{
    Cluster, Failed, Sent, delay, elected, holder, ms, nodes, order, quick, separate, set_position,
    settled, state, tuned, watched,
};
use crate::membership::{await_voters, led, node_type, wish};
use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, One, brings_membership, config, heartbeat_response,
    is_pre_vote_request, vote,
};
use support::seeds::seeds;

/// One of four nodes is removed while it is cut off. It notices the silence before it is connected again.
fn with_one_removed(seed: u64) -> Result<(Cluster, Sent, u64, u64), Failure> {
    let (nodes, sent) = watched(nodes(1..=4).conditions(delay(1, 5)));
    let mut cluster = nodes.build(seed)?;
    let leader = cluster.settle(ms(5_000))?;
    let gone = leader % 4 + 1;
    let rest: Vec<u64> = (1..=4).filter(|id| *id != gone).collect();
    separate(&mut cluster, &[gone]);
    order(&mut cluster, leader, Command::SetNodes(rest.clone()))?;
    cluster.run(ms(10_000))?;
    assert_eq!(state(&cluster, leader).voters(), rest);
    assert_eq!(state(&cluster, gone).node_type(), NodeType::Candidate);
    sent.clear();
    Ok((cluster, sent, leader, gone))
}

/// logcabin/logcabin#56, hashicorp/raft#12: a server that was removed timed out and raised the term of a stable
/// cluster, again and again.
#[test]
fn logcabin_56_a_removed_node_stops_campaigning_once_notified() -> Result<(), Failed> {
    for seed in seeds(4) {
        let (mut cluster, sent, leader, gone) = with_one_removed(seed)?;
        cluster.heal();

        cluster.run(ms(30_000))?;

        assert_eq!(elected(&cluster), 1, "seed {seed}:\n{}", cluster.chart());
        assert_eq!(
            (holder(cluster.world()), state(&cluster, leader).term()),
            (Some(leader), 1)
        );
        assert_eq!(state(&cluster, gone).node_type(), NodeType::Learner);
        // The removed node asked until it was told of its removal, and then stopped.
        sent.clear();
        cluster.run(ms(30_000))?;
        assert!(!sent.senders(|_| true).contains(&gone), "seed {seed}");
    }
    Ok(())
}

/// The removed node can send but not receive, so it never learns of its removal.
#[test]
fn logcabin_56_an_unreachable_removed_node_does_not_depose_the_leader() -> Result<(), Failed> {
    for seed in seeds(4) {
        let (mut cluster, sent, leader, gone) = with_one_removed(seed)?;
        cluster.heal();
        cluster.deafen(&gone);

        cluster.run(ms(60_000))?;

        let asked = sent.senders(is_pre_vote_request);
        assert!(asked.iter().filter(|from| **from == gone).count() > 100);
        let led = (holder(cluster.world()), state(&cluster, leader).term());
        assert_eq!((led, elected(&cluster)), ((Some(leader), 1), 1));
        assert_eq!(state(&cluster, gone).term(), 1, "nor does it raise its own");
    }
    Ok(())
}

/// scylladb/scylladb#10618: a leader that had proposed to make itself a non-voter lost its leadership. It was still a voter,
/// and the others needed its vote, but it did not even vote for itself.
#[test]
fn scylladb_10618_a_leaving_node_is_a_voter_until_it_is_removed() {
    let mut membership = Membership::initial([1, 2, 3]);
    membership.version.number = 2;
    membership.target = vec![2, 3];
    let saved = HardState::new(5, None, membership);
    let mut node = One::new(config(1, 3).restore(saved));

    node.campaign(&[2]);
    assert_eq!(node.state().hard_state().voted_for(), Some(&1));
    node.receive(2, 6, vote(true));

    assert_eq!(node.state().node_type(), NodeType::Leader);
}

/// Only the node that is to leave can win. One of the others is dead, and one has a log that is behind.
#[test]
fn scylladb_10618_a_leaving_node_is_elected_if_no_other_can_win() -> Result<(), Failed> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 5)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let (behind, dead) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        set_position(&mut cluster, &[leader], LogPosition::new(1, 5))?;
        let mut rest = vec![behind, dead];
        rest.sort_unstable();
        order(&mut cluster, leader, Command::SetNodes(rest.clone()))?;
        cluster.run(ms(50))?;
        cluster.lose_power(&dead)?;
        cluster.lose_power(&leader)?;
        cluster.run(ms(2_000))?;

        cluster.start(&leader)?;
        set_position(&mut cluster, &[leader], LogPosition::new(1, 5))?;
        let took = cluster.run_until(ms(10_000), |world| settled(world) == Some(leader))?;

        assert!(took.is_some(), "seed {seed}:\n{}", cluster.chart());
        assert_eq!(
            state(&cluster, leader).target(),
            rest,
            "it knows that it is to leave"
        );
    }
    Ok(())
}

#[test]
fn removing_a_voter_keeps_the_state_of_the_other_followers() {
    let mut node = One::leader_with_lease(4);
    node.command(Command::SetNodes(vec![1, 2, 4]))
        .expect("a good list");
    node.wait_answered(HEARTBEAT, &[2, 3]);
    assert_eq!(node.state().voters(), [1, 2, 4]);
    assert_eq!(node.state().followers(), [2, 4], "4 answered a moment ago");
}

#[test]
fn a_removed_node_gets_the_new_membership_and_then_no_messages() {
    let mut node = One::leader_with_lease(3);
    let out = node
        .command(Command::SetNodes(vec![1, 2]))
        .expect("a good list");
    let out = [out, node.wait_answered(HEARTBEAT, &[2])];
    assert_eq!(node.state().voters(), [1, 2]);
    assert!(out.iter().any(|out| brings_membership(out, 3)));
    let after = node.wait_answered(ELECTION_TIMEOUT, &[2]);
    assert!(after.to(3).is_empty(), "{:?}", after.to(3));
}

#[test]
fn a_node_removed_and_added_again_at_once_is_not_a_stranger() {
    let mut node = One::leader_with_lease(3);
    node.command(Command::SetNodes(vec![1, 2]))
        .expect("a good list");
    let under = node.state().hard_state().membership().version;
    let answer = Message::new(1, under, heartbeat_response(0));
    // No output is taken, so the node that leaves is not told.
    let inputs = [
        Inbound::FromNode(2, answer),
        Inbound::FromSelf(Command::SetNodes(vec![1, 2, 3])),
    ];
    for input in inputs {
        node.election.handle(node.now, input).expect("all is well");
    }
    assert_eq!(
        node.state().learners(),
        [3],
        "it has left, and waits to be a voter again"
    );
    node.drain();
    node.receive(3, 1, heartbeat_response(0));
    assert_eq!(node.election.stats().strangers, 0);
    node.wait_answered(HEARTBEAT * 2, &[2, 3]);
    assert_eq!(node.state().voters(), [1, 2, 3]);
}

#[test]
fn nodes_are_removed_one_by_one_down_to_one() -> Result<(), Failed> {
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
fn set_nodes_on_every_live_node_replaces_a_dead_leader() -> Result<(), Failed> {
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

/// One voter has lost its disk. The other one no longer hears the leader, and asks for votes.
#[test]
fn a_voter_that_does_not_hear_the_leader_keeps_its_vote() -> Result<(), Failed> {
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
fn a_voter_is_kept_while_its_removal_would_lose_the_quorum() -> Result<(), Failed> {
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
