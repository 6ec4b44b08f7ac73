//! How a leader ranks its followers, and which of them count as alive.

use std::collections::BTreeMap;

use streamraft::{LogPosition, MessageKind, NodeState};

use crate::one::{ELECTION_TIMEOUT, HEARTBEAT, One, Outputs, beat};

/// The rank that the last heartbeat gave this node.
fn rank(out: &Outputs, id: u64) -> Option<u32> {
    let said = out.to(id);
    said.iter().rev().find_map(|(_, kind)| match kind {
        MessageKind::Heartbeat { succession, .. } => *succession,
        _ => None,
    })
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

/// The ranks in a round of heartbeats.
fn ranks(out: &Outputs) -> BTreeMap<u64, Option<u32>> {
    let rank = |(to, message): (u64, streamraft::Message<u64>)| match message.kind {
        MessageKind::Heartbeat { succession, .. } => Some((to, succession)),
        _ => None,
    };
    out.messages().into_iter().filter_map(rank).collect()
}

/// Liveness comes before priority, then position, then id.
#[test]
fn successors_are_ranked_by_liveness_priority_log_and_id() {
    let mut node = One::leader(7);
    let answers = [(2, 1, 9), (3, 0, 9), (4, 2, 5), (5, 2, 6), (6, 0, 9)];
    for (voter, priority, index) in answers {
        let position = LogPosition::new(1, index);
        let kind = MessageKind::HeartbeatResponse {
            round: 0,
            position,
            priority: Some(priority),
        };
        node.receive(voter, 1, kind);
    }

    let ranks = ranks(&node.wait(HEARTBEAT));

    let order = [5, 4, 2, 3, 6, 7];
    for (rank, voter) in (0..).zip(order) {
        assert_eq!(ranks[&voter], Some(rank), "{ranks:?}");
    }
}

/// A node that has been silent for an election timeout is ranked last, whatever its priority.
#[test]
fn dead_nodes_are_ranked_last() {
    let mut node = One::leader(5);
    let best = MessageKind::HeartbeatResponse {
        round: 0,
        position: LogPosition::default(),
        priority: Some(9),
    };
    node.receive(2, 1, best);
    let first = ranks(&node.wait_answered(HEARTBEAT, &[3, 4, 5]));
    assert_eq!(first[&2], Some(0));

    node.wait_answered(ELECTION_TIMEOUT, &[3, 4, 5]);
    let later = ranks(&node.wait_answered(HEARTBEAT, &[3, 4, 5]));

    assert_eq!((later[&3], later[&2]), (Some(0), Some(3)));
}

#[test]
fn a_follower_that_misses_every_other_heartbeat_ranks_lower() {
    let mut node = One::leader_with_lease(3);
    for beat in 0..200 {
        let answering: &[u64] = if beat % 2 == 0 { &[2, 3] } else { &[3] };
        node.wait_answered(HEARTBEAT, answering);
    }
    let ranks = ranks(&node.wait_answered(HEARTBEAT, &[2, 3]));
    assert_eq!((ranks[&3], ranks[&2]), (Some(0), Some(1)));
}

/// A long steady history does not help a follower that has begun to miss heartbeats.
#[test]
fn a_follower_that_recently_missed_heartbeats_ranks_lower() {
    let mut node = One::leader_with_lease(3);
    node.wait_answered(HEARTBEAT * 200, &[2, 3]);
    node.wait_answered(HEARTBEAT * 3, &[3]);
    let ranks = ranks(&node.wait_answered(HEARTBEAT * 2, &[2, 3]));
    assert_eq!((ranks[&3], ranks[&2]), (Some(0), Some(1)));
}
