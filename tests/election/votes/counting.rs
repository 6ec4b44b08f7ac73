//! Paper section 5.2: a candidate needs a majority, and counts each voter once.

use streamraft::{HardState, Membership, NodeType};

use crate::one::{One, config, is_vote_request, pre_vote, quorum, vote};

/// "A candidate wins an election if it receives votes from a majority of the servers in the full cluster for the same
/// term."
/// (5.2-7)
#[test]
fn a_candidate_needs_votes_from_a_majority_of_the_cluster() {
    for size in 2..=9 {
        let mut node = One::candidate(size);
        for (votes, voter) in (2..).zip((2..=size).rev()) {
            assert_eq!(
                node.state().node_type(),
                NodeType::Candidate,
                "{size} nodes, {votes} votes are too few"
            );
            node.receive(voter, 1, vote(true));
            if votes == quorum(size) {
                break;
            }
        }
        assert_eq!(node.state().node_type(), NodeType::Leader, "{size} nodes");
    }
}

/// A candidate has lost when the remaining voters are no majority. It does not wait for them.
#[test]
fn a_candidate_that_can_no_longer_win_becomes_a_follower() {
    for size in 2..=9 {
        let (mut node, round) = One::pre_candidate(size);
        for voter in 2..=size {
            node.receive(voter, 0, pre_vote(round, true));
        }
        let enough = size - quorum(size) + 1;
        for voter in 2..2 + enough {
            assert_eq!(node.state().node_type(), NodeType::Candidate);
            node.receive(voter, 1, vote(false));
        }
        assert_eq!(node.state().node_type(), NodeType::Follower, "{size} nodes");
        node.receive(size, 1, vote(true));
        assert_eq!(node.state().node_type(), NodeType::Follower, "too late");
    }
}

/// Voters that did not answer the pre-vote count as dead, like the leader. The candidate does not wait for them.
#[test]
fn a_candidate_counts_only_on_voters_that_answered_its_pre_vote() {
    let mut node = One::candidate(5);
    node.receive(2, 1, vote(false));
    assert_eq!(
        node.state().node_type(),
        NodeType::Follower,
        "3 alone makes no quorum with it"
    );

    // A voter that answered late counts as alive.
    let (mut node, round) = One::pre_candidate(5);
    for voter in [2, 3, 4] {
        node.receive(voter, 0, pre_vote(round, true));
    }
    node.receive(2, 1, vote(false));
    assert_eq!(node.state().node_type(), NodeType::Candidate);
    node.receive(3, 1, vote(true));
    node.receive(4, 1, vote(true));
    assert_eq!(node.state().node_type(), NodeType::Leader);
}

/// A vote stands, even if a late refusal from the same voter arrives.
#[test]
fn a_late_refusal_does_not_revoke_a_vote() {
    let mut node = One::candidate(5);
    node.receive(2, 1, vote(true));
    node.receive(2, 1, vote(false));
    node.receive(3, 1, vote(true));
    assert_eq!(node.state().node_type(), NodeType::Leader);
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

/// andreev-io/little-raft#44: a candidate counted a delayed grant of an older term.
#[test]
fn little_raft_44_a_vote_granted_in_another_term_does_not_count() {
    let mut node = One::candidate(5);
    node.campaign(&[2, 3]);
    assert_eq!(node.state().term(), 2);

    for voter in 2..=5 {
        node.receive(voter, 1, vote(true));
        node.receive(voter, 0, vote(true));
    }

    assert_eq!(node.state().node_type(), NodeType::Candidate);
    assert_eq!(node.election.stats().stale, 8);
    // A vote of a newer term does not count either, because this node did not campaign in that term.
    node.receive(2, 3, vote(true));
    assert_eq!(
        (node.state().node_type(), node.state().term()),
        (NodeType::Follower, 3)
    );
}

/// xnnyygn/xraft#27: one vote that the network duplicated was counted twice.
#[test]
fn xraft_27_a_duplicated_vote_counts_once() {
    let mut node = One::candidate(5);
    for _ in 0..10 {
        node.receive(2, 1, vote(true));
    }
    assert_eq!(node.state().node_type(), NodeType::Candidate);
    node.receive(3, 1, vote(true));
    assert_eq!(node.state().node_type(), NodeType::Leader);
}

#[test]
fn redpanda_8495_votes_from_learners_do_not_count() {
    let mut membership = Membership::initial([1, 2, 3]);
    membership.learners = vec![4, 5];
    let saved = HardState::new(5, None, membership);
    let mut node = One::new(config(1, 5).restore(saved));
    let out = node.campaign(&[4, 5]);
    assert_eq!(out.receivers(is_vote_request), support::NONE);
    node.campaign(&[2]);
    assert_eq!(
        (node.state().node_type(), node.state().term()),
        (NodeType::Candidate, 6)
    );
    for learner in [4, 5] {
        node.receive(learner, 6, vote(true));
    }
    assert_eq!(node.state().node_type(), NodeType::Candidate);
    node.receive(3, 6, vote(true));
    assert_eq!(node.state().node_type(), NodeType::Leader);
}

/// In an older crate, votes of strangers counted.
#[test]
fn votes_of_strangers_do_not_count() {
    let (mut pre_candidate, round) = One::pre_candidate(5);
    let mut candidate = One::candidate(5);
    for stranger in [0, 6, 7, 8, u64::MAX] {
        pre_candidate.receive(stranger, 0, pre_vote(round, true));
        candidate.receive(stranger, 1, vote(true));
    }
    // A vote from outside in the node's own name does not count either.
    pre_candidate.receive(1, 0, pre_vote(round, true));
    candidate.receive(1, 1, vote(true));

    assert_eq!(pre_candidate.state().term(), 0);
    assert_eq!(candidate.state().node_type(), NodeType::Candidate);
    for node in [&candidate, &pre_candidate] {
        let stats = node.election.stats();
        assert_eq!((stats.strangers, stats.malformed), (5, 1));
    }
}
