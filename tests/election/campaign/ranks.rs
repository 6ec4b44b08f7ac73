//! Leaders: which responses count for which heartbeat, how followers are ranked, and which of them count as alive.

use streamraft::{Command, LogPosition, MessageKind, NodeState};

use crate::one::{ELECTION_TIMEOUT, HEARTBEAT, LEASE_SPAN, One, Outputs, heartbeat_response};

/// The rank that the last heartbeat gave this node.
fn rank(out: &Outputs, id: u64) -> Option<u32> {
    let said = out.to(id);
    said.iter().rev().find_map(|(_, kind)| match kind {
        MessageKind::Heartbeat { succession, .. } => *succession,
        _ => None,
    })
}

/// The round of the last heartbeat.
fn round(out: &Outputs) -> u64 {
    let messages = out.messages();
    let round = |kind: &MessageKind<u64>| match kind {
        MessageKind::Heartbeat { round, .. } => Some(*round),
        _ => None,
    };
    let last = messages
        .iter()
        .rev()
        .find_map(|(_, message)| round(&message.kind));
    last.expect("it heartbeats")
}

/// Sends one heartbeat, which these nodes answer.
fn beat(node: &mut One, answering: &[u64]) -> Outputs {
    let out = node.wait(HEARTBEAT);
    for id in answering {
        node.receive(*id, 1, heartbeat_response(round(&out)));
    }
    out
}

#[test]
fn a_reported_priority_counts_from_the_next_heartbeat() {
    let mut node = One::leader_with_lease(3);
    assert_eq!(rank(&beat(&mut node, &[]), 3), Some(1));
    // The only response to this heartbeat.
    let priority = MessageKind::HeartbeatResponse {
        round: 100_000,
        position: LogPosition::default(),
        priority: Some(5),
    };
    node.receive(3, 1, priority);
    assert_eq!(rank(&beat(&mut node, &[]), 3), Some(0));
}

#[test]
fn a_follower_that_missed_fewer_heartbeats_ranks_higher() {
    let mut node = One::leader_with_lease(3);
    for _ in 0..150 {
        beat(&mut node, &[2, 3]);
    }
    beat(&mut node, &[3]);
    beat(&mut node, &[]);
    beat(&mut node, &[2, 3]);
    let out = beat(&mut node, &[2, 3]);
    assert_eq!((rank(&out, 3), rank(&out, 2)), (Some(0), Some(1)));
}

#[test]
fn a_changed_succession_order_is_sent_with_the_next_heartbeat() {
    let mut node = One::leader_with_lease(3);
    // Node 3 is one response behind, so it rises with the same heartbeat with which node 2 falls.
    beat(&mut node, &[2]);
    for _ in 0..63 {
        beat(&mut node, &[2, 3]);
    }
    let before = beat(&mut node, &[3]);
    assert_eq!((rank(&before, 2), rank(&before, 3)), (Some(0), Some(1)));
    let after = beat(&mut node, &[2, 3]);
    assert_eq!((rank(&after, 3), rank(&after, 2)), (Some(0), Some(1)));
}

#[test]
fn a_follower_is_listed_for_one_election_timeout_after_its_answer() {
    let mut node = One::leader_with_lease(3);
    let followers = |state: &NodeState<u64>| state.followers().to_vec();
    node.wait_answered(ELECTION_TIMEOUT, &[2]);
    assert_eq!(followers(node.state()), [2, 3]);
    node.wait_answered(HEARTBEAT, &[2]);
    assert_eq!(followers(node.state()), [2]);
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
