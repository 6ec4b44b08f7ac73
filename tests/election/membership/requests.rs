//! Memberships: what a message with a membership must not change, and which nodes count as holding one.

use std::time::Duration;

use streamraft::{Command, Inbound, Membership, MembershipVersion, Message, NodeType};

use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, One, ask_pre_vote, brings_membership, config, heartbeat,
    heartbeat_response, held, learn, pre_vote, second_version, waits,
};

const STEP: Duration = Duration::from_millis(333);

#[test]
fn a_new_membership_does_not_reset_a_followers_timer() {
    let mut node = One::follower(2, 3, 1, 1);
    let before = node.election.poll_timeout();
    learn(&mut node, 3, 1, second_version(1..=4), pre_vote(0, false));
    assert_eq!(node.state().voters(), [1, 2, 3, 4]);
    assert_eq!(node.election.poll_timeout(), before);
}

#[test]
fn a_new_membership_makes_a_candidate_wait_for_its_turn_again() {
    let mut node = One::new(config(3, 3).bootstrap());
    node.campaign(&[]);
    assert_eq!(node.state().node_type(), NodeType::Candidate);
    learn(&mut node, 1, 0, second_version(1..=4), pre_vote(0, false));
    assert_eq!(
        (node.state().node_type(), node.state().voters().len()),
        (NodeType::Follower, 4)
    );
    assert!(
        waits(&node) >= STEP && waits(&node) < ELECTION_TIMEOUT,
        "{:?}",
        waits(&node)
    );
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

/// An old replica asks for its old list, but the cluster has received a newer request since.
#[test]
fn an_older_request_does_not_undo_a_newer_one() {
    let mut node = One::leader_with_lease(3);
    let newer = vec![1, 2, 3, 4];
    node.command(Command::SetNodes(newer.clone())).unwrap();
    for edition in [0, held(&node).edition] {
        let mut older = held(&node);
        (older.target, older.edition) = (vec![1, 2], edition);
        learn(&mut node, 2, 1, older, heartbeat_response(0));
        assert_eq!(node.state().target(), newer);
    }
}

#[test]
fn only_the_leader_of_the_same_term_accepts_a_requested_target() {
    let wished = |node: &One| {
        let mut wish = held(node);
        wish.target = vec![1, 2];
        wish.edition += 1;
        wish
    };
    let mut node = One::leader_with_lease(3);
    let wish = wished(&node);
    let before = held(&node);
    // The membership's version is of term 1, but the message is of a later term, so that leadership is over.
    learn(&mut node, 2, 2, wish, heartbeat_response(0));
    assert_eq!(held(&node), before);

    let mut node = One::follower(2, 3, 1, 1);
    let (wish, before) = (wished(&node), held(&node));
    learn(&mut node, 3, 1, wish, heartbeat_response(0));
    assert_eq!(held(&node), before);

    let mut node = One::leader_with_lease(3);
    let wish = wished(&node);
    learn(&mut node, 2, 1, wish, heartbeat_response(0));
    assert_eq!(node.state().target(), [1, 2]);
}

#[test]
fn a_membership_that_differs_in_more_than_its_target_is_a_conflict() {
    type Change = fn(&mut Membership<u64>);
    let changes: [Change; 4] = [
        |other| other.voters = vec![1, 2, 4],
        |other| (other.voters, other.target) = (vec![1, 2, 4], vec![1, 2]),
        |other| other.learners = vec![4],
        |other| (other.learners, other.target) = (vec![4], vec![1, 2]),
    ];
    for (case, change) in changes.into_iter().enumerate() {
        let mut node = One::leader_with_lease(3);
        let mut other = held(&node);
        change(&mut other);
        let before = held(&node);
        learn(&mut node, 2, 1, other, heartbeat_response(0));
        assert_eq!(node.election.stats().conflicting, 1, "case {case}");
        assert_eq!(held(&node), before, "case {case}");
    }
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

#[test]
fn a_withdrawn_membership_change_waits_for_no_node() {
    let mut node = One::leader_with_lease(3);
    node.command(Command::SetNodes(vec![1, 2, 3, 4]))
        .expect("a good list");
    node.wait_answered(HEARTBEAT * 2, &[2, 3]);
    assert_eq!(node.state().waiting_for(), [4]);
    node.command(Command::SetNodes(vec![1, 2, 3]))
        .expect("a good list");
    assert!(node.state().waiting_for().is_empty(), "{:?}", node.state());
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
fn a_target_keeps_its_edition_until_it_is_reached() {
    let mut node = One::leader_with_lease(3);
    node.command(Command::SetNodes(vec![1, 2, 3, 4]))
        .expect("a good list");
    let wished = held(&node);
    assert_eq!((wished.version.number, wished.edition), (2, 1));
    node.wait_answered(HEARTBEAT * 2, &[2, 3, 4]);
    let reached = held(&node);
    assert_eq!(reached.voters, [1, 2, 3, 4]);
    assert_eq!(reached.edition, 1);
    assert!(reached.version.number > 2);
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
fn a_membership_of_the_current_term_does_not_clear_the_vote() {
    let mut node = One::restored(1, 3, 5, Some(2));
    let mut membership = second_version(1..=4);
    membership.version.term = 5;
    learn(&mut node, 3, 5, membership, pre_vote(0, false));
    assert_eq!(node.state().voters().len(), 4);
    assert_eq!(node.state().hard_state().voted_for(), Some(&2));
    assert_eq!(node.state().term(), 5);
}
