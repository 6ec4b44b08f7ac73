//! A node votes for one candidate per term, whatever it hears, and even after a restart.

use streamraft::{LogPosition, MessageKind, NodeType};

use crate::one::{
    ELECTION_TIMEOUT, One, ask_pre_vote, ask_vote, ask_vote_marked, config, granted, heartbeat,
    heartbeat_response, is_pre_vote_request, pre_vote, saved, vote,
};

/// Node 3 of five, which has voted for 2 in term 4.
fn voter() -> One {
    let mut node = One::restored(3, 5, 3, None);
    assert_eq!(granted(&node.receive(2, 4, ask_vote()).to(2)), [true]);
    node
}

fn assert_no_second_vote(node: &mut One, why: &str) {
    for kind in [ask_vote(), ask_vote_marked()] {
        let out = node.receive(4, 4, kind);
        assert!(!granted(&out.to(4)).contains(&true), "{why}");
        assert_eq!(node.state().hard_state().voted_for(), Some(&2), "{why}");
    }
}

/// ktoso/akka-raft#56: a voter that handled another message forgot its vote, and granted a second one in the term.
#[test]
fn akka_raft_56_no_other_message_makes_a_voter_forget_its_vote() {
    let kinds = [
        heartbeat(0),
        heartbeat_response(0),
        ask_pre_vote(3),
        pre_vote(3, true),
        pre_vote(3, false),
        vote(true),
        vote(false),
        MessageKind::Unknown,
    ];
    for kind in kinds {
        for (from, term) in [(2, 4), (4, 4), (5, 4), (2, 3), (4, 0), (9, 4)] {
            let mut node = voter();
            node.receive(from, term, kind.clone());
            assert_no_second_vote(&mut node, &format!("{kind:?} from {from} in term {term}"));
            node.wait(ELECTION_TIMEOUT);
            assert_no_second_vote(&mut node, &format!("{kind:?}, and a while after"));
        }
    }
}

/// microsoft/CCF#8094: an unmatched message of the leader in the same term made a voter step down and clear its vote.
#[test]
fn ccf_8094_a_message_of_the_same_term_does_not_clear_the_vote() {
    let mut node = voter();
    node.election.set_position(LogPosition::new(9, 9));
    // The leader that got this vote now has a shorter log. The node still follows it, and keeps its vote.
    node.receive(2, 4, heartbeat(0));
    assert_eq!(node.state().leader(), Some(&2));
    assert_no_second_vote(&mut node, "following");

    // A candidate that follows the leader of its term keeps its vote for itself.
    let mut candidate = One::candidate(3);
    candidate.receive(2, 1, heartbeat(0));
    candidate.wait(ELECTION_TIMEOUT);
    let out = candidate.receive(3, 1, ask_vote());
    assert!(!granted(&out.to(3)).contains(&true));
    assert_eq!(candidate.state().hard_state().voted_for(), Some(&1));
}

/// camunda/camunda#5356: a node voted for two candidates in one term, with a change of its role in between.
#[test]
fn camunda_5356_a_role_change_does_not_reset_the_vote() {
    let mut node = voter();
    // The node gives up its candidate and campaigns itself, which does not change the term yet.
    let out = node.wait(ELECTION_TIMEOUT * 3);
    assert!(!out.receivers(is_pre_vote_request).is_empty());
    assert_eq!(
        (node.state().node_type(), node.state().term()),
        (NodeType::Candidate, 4)
    );
    assert_no_second_vote(&mut node, "asking for pre-votes");
    // The node becomes a follower again.
    node.receive(2, 4, heartbeat(0));
    assert_eq!(node.state().node_type(), NodeType::Follower);
    node.wait(ELECTION_TIMEOUT);
    assert_no_second_vote(&mut node, "having followed");
}

/// Mininglamp-OSS/octo-im#42: term and vote were lost in a change of role and a restart. Here the state that comes out before a
/// message is enough to continue from.
#[test]
fn octo_im_42_the_state_saved_before_a_vote_prevents_a_second_vote() {
    let mut node = One::restored(3, 5, 3, None);
    let out = node.receive(2, 4, ask_vote());
    let said = out
        .0
        .iter()
        .position(|output| matches!(output, streamraft::MsgRouter::ToNode(..)));
    let kept = out.states()[0].hard_state().clone();
    assert_eq!(said, Some(1), "the state first: {out:?}");

    let mut again = One::new(config(3, 5).restore(kept));
    assert_no_second_vote(&mut again, "at once");
    again.wait(ELECTION_TIMEOUT);
    assert_no_second_vote(&mut again, "after its window");
    again.wait(ELECTION_TIMEOUT * 2);
    assert_no_second_vote(&mut again, "campaigning");
}

/// "Each server will vote for at most one candidate in a given term, on a first-come-first-served basis."
/// (5.2-8)
#[test]
fn a_voter_votes_once_per_term_for_the_first_candidate() {
    let mut node = One::restored(3, 5, 1, None);

    let first = node.receive(2, 2, ask_vote());
    let second = node.receive(4, 2, ask_vote());
    let again = node.receive(5, 2, ask_pre_vote(1));

    assert_eq!(granted(&first.to(2)), [true]);
    assert_eq!(granted(&second.to(4)), [false]);
    assert_eq!(node.state().hard_state().voted_for(), Some(&2));
    // A pre-vote asks for the next term, in which the voter can vote again.
    assert_eq!(granted(&again.to(5)), [true]);
    assert_eq!(granted(&node.receive(4, 3, ask_vote()).to(4)), [true]);
}

/// Figure 2: the vote is granted "if `votedFor` is null or `candidateId`". A candidate that asks again gets it again.
#[test]
fn a_repeated_vote_request_is_granted_again() {
    let mut node = One::restored(3, 3, 1, None);
    node.receive(2, 2, ask_vote());

    for _ in 0..3 {
        assert_eq!(granted(&node.receive(2, 2, ask_vote()).to(2)), [true]);
    }
    assert_eq!(granted(&node.receive(1, 2, ask_vote()).to(1)), [false]);
}

/// The first response may have been lost in the crash, and the vote stands. So the candidate gets it again, even while the node
/// withholds its vote from all others.
#[test]
fn a_repeated_vote_request_is_granted_after_a_restart() {
    let mut node = One::new(config(3, 3).restore(saved(2, Some(2), 3)));

    let again = node.receive(2, 2, ask_vote());
    let other = node.receive(1, 2, ask_vote());

    assert_eq!(granted(&again.to(2)), [true]);
    assert!(!granted(&other.to(1)).contains(&true));
    assert_eq!(node.state().hard_state().voted_for(), Some(&2));
}
