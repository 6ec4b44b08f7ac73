//! Answers of a quorum extend the lease.
//!
//! Thesis section 6.4.1: the lease, "start + election timeout / clock drift bound, since the followers shouldn't time
//! out before then" (figure 6.3).

use streamraft::{Command, MembershipVersion, MessageKind, NodeType};

use crate::cluster::ms;
use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, LEASE_SPAN, One, beat, config, heartbeat, heartbeat_response,
    pre_vote, quorum, round, vote,
};

/// The lease starts when the heartbeat is sent, not when its responses arrive.
/// (6.4.1-2)
#[test]
fn a_lease_starts_when_the_heartbeat_is_sent() {
    let mut node = One::leader(3);
    let elected = node.now;
    node.wait(ms(90));

    let out = node.receive(2, 1, heartbeat_response(0));

    let [state] = &out.states()[..] else {
        panic!("{out:?}")
    };
    assert_eq!(state.lease(), Some(elected + LEASE_SPAN));

    // An extension is counted in the same way.
    node.wait(ms(40));
    node.receive(2, 1, heartbeat_response(100_000));
    assert_eq!(node.state().lease(), Some(elected + HEARTBEAT + LEASE_SPAN));
}

#[test]
fn an_answer_that_took_too_long_gives_no_lease() {
    let mut node = One::leader(3);
    node.wait(LEASE_SPAN);
    node.receive(2, 1, heartbeat_response(0));
    assert!(!node.leads());
}

/// (6.4.1-1)
#[test]
fn a_new_leader_has_no_lease_before_the_first_confirmation() {
    for size in 2..=7 {
        let mut node = One::leader(size);
        assert_eq!(
            (node.state().node_type(), node.state().lease()),
            (NodeType::Leader, None)
        );
        for voter in 2..quorum(size) {
            node.receive(voter, 1, heartbeat_response(0));
            assert!(!node.leads(), "{voter} of {size} is no quorum");
        }
        let out = node.receive(size, 1, heartbeat_response(0));
        assert!(out.states()[0].is_leader_at(node.now), "{size} nodes");
    }
}

/// The leader subtracts the drift bound from its own lease.
#[test]
fn the_drift_bound_shortens_the_lease() {
    for (drift, span) in [(0.0, 500), (0.25, 375), (0.5, 250)] {
        let mut node = One::new(config(1, 2).max_clock_drift(drift).bootstrap());
        let round = node.wait(HEARTBEAT).round_asked().expect("at once");
        node.receive(2, 0, pre_vote(round, true));
        node.receive(2, 1, vote(true));
        node.receive(2, 1, heartbeat_response(0));
        assert_eq!(node.state().lease(), Some(node.now + ms(span)));
    }
}

/// A response extends nothing if its heartbeat was never sent or already answered.
#[test]
fn an_answer_to_a_heartbeat_never_sent_extends_no_lease() {
    let mut node = One::leader_with_lease(3);
    let lease = node.state().lease();
    node.wait(ms(50));

    for round in [0, 1_000, 100_000, 10_000_000, u64::MAX] {
        node.receive(2, 1, heartbeat_response(round));
        node.receive(3, 1, heartbeat_response(round));
        // One millisecond is after the last heartbeat, but nothing was sent then.
        assert_eq!(node.state().lease(), lease, "round {round}");
    }
    // The last round stands for no heartbeat: such a response only tells an old leader that its term is over.
    assert_eq!(node.election.stats().stale, 4);
    assert_eq!(node.election.stats().malformed, 6);
}

/// Responses to heartbeats of an earlier leadership carry an earlier term.
#[test]
fn an_answer_from_an_older_term_gives_no_lease() {
    let mut node = One::leader_with_lease(3);
    node.wait(ELECTION_TIMEOUT);
    node.campaign(&[2]);
    node.receive(2, 2, vote(true));
    assert_eq!(
        (node.state().node_type(), node.state().term()),
        (NodeType::Leader, 2)
    );

    node.receive(2, 1, heartbeat_response(0));
    node.receive(3, 1, heartbeat_response(0));

    assert_eq!(node.state().lease(), None);
    assert_eq!(node.election.stats().stale, 2);
}

/// A response names the heartbeat that it answers, in the term in which that heartbeat arrived.
#[test]
fn a_follower_echoes_the_heartbeat_round() {
    let mut node = One::follower(3, 3, 1, 1);
    for round in [0, 100_000, u64::MAX] {
        let out = node.receive(1, 1, heartbeat(round));
        let (to, message) = &out.messages()[0];
        assert_eq!(
            (*to, message.term, message.membership_version),
            (1, 1, MembershipVersion::new(0, 1))
        );
        assert_eq!(message.kind, heartbeat_response(round));
    }
}

/// Only answers of current voters count. The answer of a removed voter no longer extends the lease.
#[test]
fn answers_of_a_removed_voter_no_longer_extend_the_lease() {
    let mut node = One::leader_with_lease(5);
    let out = beat(&mut node, &[]);
    node.command(Command::SetNodes(vec![1, 2, 3, 4]))
        .expect("a good list");
    let first = node.now;
    let oldest = round(&out);
    node.receive(2, 1, heartbeat_response(oldest));

    let out = node.wait(HEARTBEAT);
    let newest = round(&out);
    node.receive(5, 1, heartbeat_response(newest));
    let voters = node.state().voters();
    assert_eq!(voters.len(), 5, "without 5, only 2 of 4 have confirmed");
    node.receive(3, 1, heartbeat_response(oldest));
    assert_eq!(node.state().voters(), [1, 2, 3, 4]);
    let lease = node.state().lease();
    assert!(lease <= Some(first + LEASE_SPAN), "{:?}", node.state());

    node.receive(2, 1, heartbeat_response(newest));
    assert_eq!(node.state().lease(), lease, "2 of 4 are no quorum");
    node.receive(3, 1, heartbeat_response(newest));
    assert_eq!(node.state().lease(), Some(node.now + LEASE_SPAN));
}

/// A node leads for the second time, and a heartbeat of its first leadership arrives late. A follower that
/// answers it has not heard the second leadership lately, and withholds its vote for neither.
#[test]
fn an_answer_to_an_older_terms_heartbeat_extends_no_lease() {
    let mut leader = One::leader_with_lease(3);
    leader.wait(HEARTBEAT);
    let before = leader.state().lease();
    let sent = u64::try_from(HEARTBEAT.as_micros()).expect("it is short");

    let mut follower = One::follower(2, 3, 1, 1);
    let answer = follower.receive(1, 0, heartbeat(sent)).to(1);
    let [(1, heartbeat_response @ MessageKind::HeartbeatResponse { .. })] = answer.as_slice()
    else {
        panic!("it tells the newer term: {answer:?}");
    };
    let late = leader.receive(2, 1, heartbeat_response.clone());
    assert!(late.states().is_empty());
    assert_eq!(leader.state().lease(), before);

    let answer = follower.receive(1, 1, heartbeat(sent)).to(1);
    leader.receive(2, 1, answer[0].1.clone());
    assert!(leader.state().lease() > before, "this one counts");
}
