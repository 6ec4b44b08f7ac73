//! A tie-breaker among five voters loses a ballot. It retries, but only while it has a reason to.

use std::sync::Arc;

use streamraft::raft::{LogLimits, MemoryLog, RaftMessage};
use streamraft::{Message, MessageKind, NodeType};

use crate::ms;
use crate::protocol::one::{ELECTION_TIMEOUT, One, at, entries};

/// Node 1 may not lead. It has a log, and has waited for a long time since its leader was lost.
fn waiting() -> One {
    let (store, limits) = (MemoryLog::new(), LogLimits::default());
    let mut one = One::tuned(5, store, limits, |config| config.can_lead(false)).follow(4, 1);
    one.receive(4, one.append(at(0, 0), 1, entries(1, 1, 1)));
    assert_eq!(next_pre_vote(&mut one, 2_000), None);
    one
}

/// Node 5 has asked once with an empty log. Returns the round of the pre-vote that follows.
fn asked() -> (One, u64) {
    let mut one = waiting();
    let request = MessageKind::PreVoteRequest {
        round: 0,
        position: at(0, 0),
        priority: Some(0),
    };
    one.receive(5, one.message(1, request));
    let round = next_pre_vote(&mut one, 10).unwrap();
    (one, round)
}

/// The round of the first pre-vote request within this many milliseconds.
fn next_pre_vote(one: &mut One, millis: u64) -> Option<u64> {
    let mut said = (0..millis).flat_map(|_| one.wait(ms(1)));
    said.find_map(|(_, message)| match message {
        RaftMessage::Election(Message {
            kind: MessageKind::PreVoteRequest { round, .. },
            ..
        }) => Some(round),
        _ => None,
    })
}

fn pre_vote_response(round: u64, granted: bool, leader: Option<u64>) -> MessageKind<u64> {
    MessageKind::PreVoteResponse {
        round,
        granted,
        leader,
    }
}

/// Nodes 2 and 3 grant the pre-vote, but node 2 then votes for another node.
fn split_votes(one: &mut One, round: u64) {
    let term = one.term();
    for id in [2, 3] {
        one.receive(id, one.message(term, pre_vote_response(round, true, None)));
    }
    assert_eq!(one.term(), term + 1);
    let (granted, leader) = (false, None);
    let refusal = MessageKind::VoteResponse { granted, leader };
    one.receive(2, one.message(term + 1, refusal));
    assert_eq!(one.raft.state().node_type(), NodeType::Follower);
}

/// Node 2 refuses the pre-vote, because it is in a later term.
fn reveal_later_term(one: &mut One, round: u64) {
    let refusal = pre_vote_response(round, false, None);
    one.receive(2, one.message(one.term() + 1, refusal));
}

/// Node 2 refuses the pre-vote, and attaches a newer membership with these requested voters.
fn reveal_membership(one: &mut One, round: u64, target: &[u64]) {
    let mut membership = Arc::clone(one.raft.state().hard_state().membership());
    let newer = Arc::make_mut(&mut membership);
    newer.version.number += 1;
    newer.target = target.to_vec();
    let (version, refusal) = (newer.version, pre_vote_response(round, false, None));
    let mut message = Message::new(one.term(), version, refusal);
    message.membership = Some(membership);
    one.receive(2, message);
    assert_eq!(one.raft.state().target(), target);
}

/// The retry begins without another request. No node responds to it, so it is the last one.
fn retries_for_one_turn(lose: fn(&mut One, u64)) {
    let (mut one, mut round) = asked();
    for _ in 0..3 {
        lose(&mut one, round);
        let retry = next_pre_vote(&mut one, 40).expect("a retry");
        assert_ne!(retry, round);
        round = retry;
    }
    one.wait(ELECTION_TIMEOUT + ms(10));
    assert_eq!(next_pre_vote(&mut one, 2_000), None);
}

#[test]
fn a_stand_in_retries_after_a_split_vote() {
    retries_for_one_turn(split_votes);
}

#[test]
fn a_stand_in_retries_in_a_later_term() {
    retries_for_one_turn(reveal_later_term);
}

#[test]
fn a_stand_in_retries_with_a_newer_membership() {
    retries_for_one_turn(|one, round| reveal_membership(one, round, &[1, 2, 3, 4, 5]));
}

#[test]
fn a_stand_in_does_not_retry_if_a_voter_names_a_leader() {
    let (mut one, round) = asked();
    one.receive(2, one.message(2, pre_vote_response(round, false, Some(4))));
    assert_eq!(next_pre_vote(&mut one, 2_000), None);
}

#[test]
fn a_stand_in_does_not_retry_once_it_has_heard_the_winner() {
    let (mut one, round) = asked();
    split_votes(&mut one, round);
    one.heartbeat(4, one.term());
    assert_eq!(next_pre_vote(&mut one, 2_000), None);
}

#[test]
fn a_stand_in_does_not_retry_for_a_change_of_the_voters_that_is_over() {
    let mut one = waiting();
    reveal_membership(&mut one, 0, &[1, 2, 3, 4]);
    let round = next_pre_vote(&mut one, 500).unwrap();
    reveal_membership(&mut one, round, &[1, 2, 3, 4, 5]);
    assert_eq!(next_pre_vote(&mut one, 2_000), None);
}
