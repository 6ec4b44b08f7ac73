//! A leader tracks which peers have its membership, and sends it to the others.

use streamraft::{Inbound, MembershipVersion, Message, MessageKind};

use crate::cluster::{Cluster, Failed, ms, settled};
use crate::membership::{await_voters, led, wish};
use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, One, ask_pre_vote, brings_membership, heartbeat_response,
};

#[test]
fn a_leader_resends_the_membership_to_an_outdated_peer() {
    let mut node = One::leader_with_lease(3);
    assert!(
        !brings_membership(&node.wait_answered(HEARTBEAT, &[2, 3]), 2),
        "it holds it"
    );

    node.receive_under(MembershipVersion::new(0, 1), 2, 1, ask_pre_vote(1));

    assert!(brings_membership(&node.wait_answered(HEARTBEAT, &[3]), 2));
}

#[test]
fn a_leader_resends_the_membership_to_a_peer_that_was_silent() {
    let mut node = One::leader_with_lease(3);
    assert!(
        !brings_membership(&node.wait_answered(HEARTBEAT, &[2, 3]), 2),
        "it holds it"
    );

    node.wait_answered(ELECTION_TIMEOUT + HEARTBEAT, &[3]);

    assert!(brings_membership(&node.wait_answered(HEARTBEAT, &[3]), 2));
}

#[test]
fn a_node_that_answers_with_an_outdated_membership_gets_the_new_one() {
    let mut node = One::leader(3);
    node.receive_under(MembershipVersion::new(0, 1), 2, 1, heartbeat_response(0));
    assert!(brings_membership(&node.wait(HEARTBEAT), 2));
}

#[test]
fn a_node_that_lost_its_membership_gets_it_again() {
    let mut node = One::leader_with_lease(3);
    assert!(!brings_membership(&node.wait(HEARTBEAT), 2), "it holds it");
    // No output is taken in between, so the node was not told.
    for (membership_version, kind) in [
        (MembershipVersion::new(0, 1), ask_pre_vote(1)),
        (MembershipVersion::new(1, 1), heartbeat_response(0)),
    ] {
        let message = Message::new(1, membership_version, kind);
        node.election
            .handle(node.now, Inbound::FromNode(2, message))
            .expect("messages are no mistakes");
    }
    assert!(brings_membership(&node.drain(), 2));
}

#[test]
fn a_stranger_gets_the_membership_but_is_not_added() {
    let mut node = One::leader_with_lease(3);
    for times in 1..=2 {
        let out = node.receive_under(MembershipVersion::new(0, 0), 9, 0, ask_pre_vote(times));
        assert!(brings_membership(&out, 9));
        assert_eq!(node.election.stats().strangers, times);
    }
    let after = node.wait_answered(HEARTBEAT * 3, &[2, 3]);
    assert!(after.to(9).is_empty(), "{:?}", after.to(9));
}

#[test]
fn a_joined_node_that_lost_its_disk_rejoins() -> Result<(), Failed> {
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
fn a_voter_that_loses_its_disk_right_after_a_partition_rejoins() -> Result<(), Failed> {
    let mut cluster = Cluster::elections(1..=3_u64).build(7)?;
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

/// A removed node that still asks under its old membership is told the new one each time, because messages can be lost. The
/// leader keeps nothing about it in between, so it can tell any number of removed nodes.
#[test]
fn a_removed_node_gets_the_membership_each_time_it_asks() {
    let mut node = One::leader_with_lease(3);
    let ask = |round| MessageKind::PreVoteRequest {
        round,
        position: streamraft::LogPosition::default(),
        priority: Some(0),
    };
    for round in 0..5 {
        for stranger in 10..30 {
            let out = node.receive_under(MembershipVersion::new(0, 1), stranger, 0, ask(round));
            let [(to, message)] = &out.messages()[..] else {
                panic!("{stranger} in round {round}: {out:?}")
            };
            assert_eq!((*to, message.membership.is_some()), (stranger, true));
            let refused = matches!(
                message.kind,
                MessageKind::PreVoteResponse { granted: false, .. }
            );
            assert!(refused, "{message:?}");
        }
        let out = node.wait_answered(HEARTBEAT, &[2, 3]);
        let told = out.messages().iter().any(|(to, _)| *to > 3);
        assert!(!told, "told once for each time that it asks: {out:?}");
    }
}
