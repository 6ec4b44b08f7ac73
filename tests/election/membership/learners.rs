//! A new node is a learner first. A learner never campaigns.

use streamraft::{
    Command, HardState, Membership, MembershipVersion, Message, MessageKind, NodeType,
};

use crate::cluster::{Failed, World, holder, ms, quick, state, tuned, watched};
use crate::membership::{await_voters, led, node_type, wish};
use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, One, ask_pre_vote, ask_vote, config, granted, heartbeat,
    heartbeat_response, is_pre_vote_request, is_vote_request, learn, pre_vote, second_version,
    waits,
};

#[test]
fn a_node_is_added_and_votes() -> Result<(), Failed> {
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
fn a_new_node_is_a_learner_before_it_is_a_voter() -> Result<(), Failed> {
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
fn a_learner_unaware_of_its_promotion_still_votes() -> Result<(), Failed> {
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
fn a_node_that_has_not_joined_never_votes_or_campaigns() -> Result<(), Failed> {
    let (nodes, sent) = watched(tuned([1], quick).joiners([2]));
    let mut cluster = nodes.build(5)?;
    cluster.run(ms(5_000))?;
    assert_eq!(node_type(&cluster, 2), NodeType::Learner);
    assert_eq!(state(&cluster, 2).term(), 0);
    assert!(!sent.senders(|_| true).contains(&2));
    Ok(())
}

/// hashicorp/raft#476: a node that was not in its own membership became a candidate.
#[test]
fn hashicorp_raft_476_a_non_member_never_campaigns() {
    let saved = HardState::new(5, None, Membership::initial([1, 2]));
    let mut node = One::new(config(3, 3).restore(saved));
    assert_eq!(node.state().node_type(), NodeType::Learner);
    assert_eq!(node.wait(ELECTION_TIMEOUT * 100).0, []);
    let out = node.receive(1, 5, MessageKind::TimeoutNow);
    assert_eq!(out.receivers(is_vote_request), support::NONE);
    assert_eq!(
        (node.state().node_type(), node.state().term()),
        (NodeType::Learner, 5)
    );
}

fn with_an_observer(version: u64) -> Membership<u64> {
    let mut membership = Membership::initial([1, 2]);
    membership.learners = vec![3];
    membership.version.number = version;
    membership
}

/// redpanda-data/redpanda#8495: a learner asked for votes and blocked the node that could win.
#[test]
fn redpanda_8495_a_learner_never_campaigns() {
    let saved = HardState::new(5, None, with_an_observer(1));
    let mut node = One::new(config(3, 3).restore(saved));
    for at in 0..100 {
        assert_eq!(
            node.receive(1, 5, heartbeat(at))
                .receivers(is_pre_vote_request),
            support::NONE
        );
        assert_eq!(node.wait(ELECTION_TIMEOUT * 3).messages(), []);
    }
    let out = node.receive(1, 5, MessageKind::TimeoutNow);
    assert_eq!(out.receivers(is_vote_request), support::NONE);
    assert_eq!(node.state().node_type(), NodeType::Learner);
}

/// tikv/raft-rs#57, etcd-io/etcd#10998: a promoted learner that did not know of its promotion refused a vote that was needed.
#[test]
fn raft_rs_57_a_learner_unaware_of_its_promotion_votes() {
    let saved = HardState::new(5, None, with_an_observer(1));
    let mut node = One::new(config(3, 3).restore(saved));
    node.wait(ELECTION_TIMEOUT);
    let request = |term, kind| {
        let message = Message::new(term, MembershipVersion::new(0, 2), kind);
        streamraft::Inbound::FromNode(1, message)
    };

    node.election
        .handle(node.now, request(5, ask_pre_vote(1)))
        .expect("no mistake");
    assert_eq!(granted(&node.drain().to(1)), [true]);
    node.election
        .handle(node.now, request(6, ask_vote()))
        .expect("no mistake");
    let out = node.drain();
    assert_eq!(granted(&out.to(1)), [true]);
    assert_eq!(out.states()[0].hard_state().voted_for(), Some(&1));
}

#[test]
fn a_candidate_that_becomes_a_learner_sets_no_timer() {
    let (mut node, _) = One::pre_candidate(3);
    learn(&mut node, 2, 0, second_version([2, 3]), pre_vote(0, false));
    assert_eq!(node.state().node_type(), NodeType::Learner);
    assert_eq!(node.election.poll_timeout(), None);
}

#[test]
fn a_learner_that_becomes_a_voter_waits_a_full_election_timeout() {
    let mut node = One::fresh(3, 3);
    learn(&mut node, 1, 1, second_version([1, 2]), heartbeat(0));
    assert_eq!(
        (node.state().node_type(), node.state().leader()),
        (NodeType::Learner, Some(&1))
    );
    let mut third = second_version([1, 2, 3]);
    third.version.number = 3;
    learn(&mut node, 2, 1, third, pre_vote(0, false));
    assert_eq!(
        (node.state().node_type(), node.state().leader()),
        (NodeType::Follower, Some(&1))
    );
    assert!(waits(&node) >= ELECTION_TIMEOUT);
}

#[test]
fn a_node_with_an_outdated_membership_does_not_become_a_voter_yet() {
    let mut node = One::leader_with_lease(3);
    node.command(Command::SetNodes(vec![1, 2, 3, 4]))
        .expect("a good list");
    node.receive_under(MembershipVersion::new(0, 0), 4, 1, heartbeat_response(0));
    assert!(node.state().followers().contains(&4), "it is alive");
    node.wait_answered(HEARTBEAT * 2, &[2, 3]);
    assert_eq!(
        (node.state().voters(), node.state().waiting_for()),
        (&[1, 2, 3][..], &[4][..])
    );
    node.wait_answered(HEARTBEAT, &[2, 3, 4]);
    assert_eq!(node.state().voters(), [1, 2, 3, 4]);
}
