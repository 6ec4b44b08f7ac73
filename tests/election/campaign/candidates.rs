//! Candidates: when they yield, which responses they count, and how long they wait.

use std::time::Duration;

use streamraft::{Command, MessageKind, NodeType};

use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, One, ask_pre_vote, config, granted, is_vote_request, pre_vote,
    vote, waits,
};

/// Delay between two turns: a spread of one second divided by three voters.
const STEP: Duration = Duration::from_millis(333);

fn refused_naming(round: u64, leader: u64) -> MessageKind<u64> {
    MessageKind::PreVoteResponse {
        round,
        granted: false,
        leader: Some(leader),
    }
}

#[test]
fn an_equal_candidate_gets_a_pre_vote_after_one_heartbeat_interval() {
    for (time, answers) in [(HEARTBEAT * 9 / 10, 0), (HEARTBEAT, 1)] {
        let mut node = One::fresh(1, 3);
        // The node's campaign begins here.
        node.wait(waits(&node));
        assert_eq!(node.state().node_type(), NodeType::Candidate);
        node.wait(time);
        let out = node.receive(2, 0, ask_pre_vote(1));
        assert_eq!(granted(&out.to(2)).len(), answers, "after {time:?}");
    }
}

#[test]
fn a_follower_that_campaigns_no_longer_shows_its_old_leader() {
    let mut node = One::follower(1, 3, 2, 1);
    node.wait(ELECTION_TIMEOUT * 3);
    assert_eq!(node.state().node_type(), NodeType::Candidate);
    assert_eq!(node.state().leader(), None);
}

#[test]
fn a_leader_named_by_a_voter_is_shown_until_the_term_changes() {
    let (mut node, round) = One::pre_candidate(3);
    node.receive(3, 0, refused_naming(round, 2));
    assert_eq!(node.state().leader(), Some(&2));

    node.campaign(&[]);
    assert_eq!(node.state().node_type(), NodeType::Candidate);
    assert_eq!(node.state().leader(), Some(&2), "it asks once more");

    node.campaign(&[3]);
    assert_eq!(node.state().term(), 1);
    assert_eq!(node.state().leader(), None, "it stands against it");
}

#[test]
fn a_candidate_ignores_a_named_leader_that_is_unknown_or_itself() {
    for named in [9, 1] {
        let (mut node, round) = One::pre_candidate(3);
        node.receive(3, 0, refused_naming(round, named));
        assert_eq!(node.state().leader(), None, "{named}");
    }
}

#[test]
fn a_refused_vote_does_not_end_a_campaign_that_can_still_be_won() {
    let mut node = One::candidate(5);
    node.receive(4, 1, vote(false));
    assert_eq!(node.state().node_type(), NodeType::Candidate);
    node.receive(2, 1, vote(true));
    node.receive(3, 1, vote(true));
    assert_eq!(node.state().node_type(), NodeType::Leader);
}

#[test]
fn refused_pre_votes_do_not_end_a_campaign() {
    let (mut node, round) = One::pre_candidate(3);
    for voter in [2, 3] {
        node.receive(voter, 0, pre_vote(round, false));
    }
    assert_eq!(node.state().node_type(), NodeType::Candidate);
}

#[test]
fn a_voter_that_answered_an_older_campaign_does_not_count_as_alive() {
    let mut node = One::candidate(5);
    // Nodes 2 and 3 are alive. Node 2 refuses, and node 3 alone makes no quorum. The old response of node 4 does not count.
    node.receive(4, 0, pre_vote(0, true));
    node.receive(2, 1, vote(false));
    assert_eq!(node.state().node_type(), NodeType::Follower);
}

#[test]
fn a_late_vote_does_not_count_as_a_pre_vote() {
    let mut node = One::candidate(3);
    node.campaign(&[]);
    assert_eq!(node.state().node_type(), NodeType::Candidate);
    let out = node.receive(2, 1, vote(true));
    assert_eq!(node.state().term(), 1);
    assert!(out.receivers(is_vote_request).is_empty());
}

/// Node 3, whose turn is the third, asks for votes in term 1.
#[test]
fn a_candidate_that_lost_waits_only_for_its_next_turn() {
    let mut node = One::new(config(3, 3).bootstrap());
    node.campaign(&[1]);
    assert_eq!(
        (node.state().node_type(), node.state().term()),
        (NodeType::Candidate, 1)
    );
    node.receive(1, 1, vote(false));
    assert_eq!(node.state().node_type(), NodeType::Follower);
    assert!(
        waits(&node) >= 2 * STEP && waits(&node) < 3 * STEP,
        "{:?}",
        waits(&node)
    );
}

#[test]
fn a_candidate_grants_pre_votes_and_continues_its_campaign() {
    let mut node = One::candidate(3);
    let out = node.receive(3, 1, ask_pre_vote(5));
    assert_eq!(granted(&out.to(3)), [true]);
    assert_eq!(node.state().node_type(), NodeType::Candidate);
    node.receive(2, 1, vote(true));
    assert_eq!(node.state().node_type(), NodeType::Leader);
}

#[test]
fn a_candidate_ignores_a_resign_command() {
    let mut node = One::candidate(3);
    let before = node.election.clone();
    node.command(Command::Resign).expect("never refused");
    assert!(node.election == before);
}
