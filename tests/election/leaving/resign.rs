//! The successor that a leader picks when it resigns, stops or is removed.

use std::collections::BTreeSet;

use streamraft::{Command, Config, LogPosition, MessageKind, NodeType};
use support::traces;
use tracing::Level;

use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, One, heartbeat_response, heartbeat_response_at, is_heartbeat,
    is_timeout_now, saved, vote,
};

/// Resigning hands over to the first successor: alive, with the longest log, and with the highest priority.
#[test]
fn a_leader_that_resigns_hands_over_to_the_first_successor() {
    let position = LogPosition::new(1, 8);
    let answers = [
        // Position and priority of nodes 2, 3 and 4; 5 is dead.
        ([(8, 0), (8, 0), (8, 0)], Some(2)),
        ([(8, 0), (8, 5), (8, 0)], Some(3)),
        ([(8, 1), (7, 5), (8, 2)], Some(4)),
        ([(7, 1), (7, 5), (7, 2)], Some(3)),
        ([(7, 1), (6, 5), (7, 2)], Some(4)),
    ];
    for (answers, expected) in answers {
        for command in [Command::Resign, Command::Stop] {
            let mut node = One::leader(5);
            node.election.set_position(position);
            for (voter, (index, priority)) in (2..).zip(answers) {
                let kind = MessageKind::HeartbeatResponse {
                    round: 0,
                    position: LogPosition::new(1, index),
                    priority: Some(priority),
                };
                node.receive(voter, 1, kind);
            }

            let out = node.command(command).expect("it leads");

            assert_eq!(out.states()[0].node_type(), NodeType::Follower);
            assert_eq!(out.receivers(is_timeout_now), Vec::from_iter(expected));
            assert_eq!(out.receivers(is_heartbeat), support::NONE);
        }
    }
}

/// The successor lacks an entry, so it would need the vote of this leader, which refuses.
#[test]
fn a_leader_that_resigns_skips_successors_that_cannot_win() {
    for (alive, expected) in [(2, vec![]), (3, vec![2])] {
        let mut node = One::leader(5);
        node.election.set_position(LogPosition::new(1, 8));
        for voter in 2..2 + alive {
            let kind = MessageKind::HeartbeatResponse {
                round: 0,
                position: LogPosition::new(1, 7),
                priority: Some(0),
            };
            node.receive(voter, 1, kind);
        }
        let out = node.command(Command::Resign).expect("it leads");
        assert_eq!(out.receivers(is_timeout_now), expected, "{alive} are alive");
    }
}

/// A node is no successor if it has been silent for an election timeout, even if its log was up to date.
#[test]
fn a_leader_that_resigns_does_not_hand_over_to_a_dead_node() {
    let position = LogPosition::new(1, 8);
    let mut node = One::leader(4);
    node.election.set_position(position);
    node.receive(4, 1, heartbeat_response_at(0, position));
    node.receive(2, 1, heartbeat_response(0));
    node.receive(3, 1, heartbeat_response(0));
    node.wait_answered(ELECTION_TIMEOUT + HEARTBEAT * 2, &[2, 3]);
    assert_eq!(node.state().followers(), [2, 3]);

    let out = node.command(Command::Resign).expect("it leads");

    assert_eq!(
        out.receivers(is_timeout_now),
        support::NONE,
        "two are behind, one is dead"
    );
}

/// optimism#18697: two nodes that could not do the work handed over to each other, and never to the third one.
#[test]
fn a_leader_that_resigns_does_not_hand_back_to_its_predecessor() {
    let mut node = One::follower(2, 3, 1, 1);
    node.receive(1, 1, MessageKind::TimeoutNow);
    for voter in [1, 3] {
        node.receive(voter, 2, vote(true));
    }
    for voter in [1, 3] {
        node.receive(voter, 2, heartbeat_response(0));
    }
    let out = node.command(Command::Resign).unwrap();
    assert_eq!(out.receivers(is_timeout_now), [3]);
}

/// A leader that leaves tries the live nodes in turn. Dead nodes are not tried, however often the live ones were.
#[test]
fn a_removed_leader_hands_over_to_live_nodes_only() {
    let alive = [3, 4, 5];
    let mut node = One::leader_with_lease(5);
    node.wait_answered(ELECTION_TIMEOUT + HEARTBEAT, &alive);
    assert_eq!(node.state().followers(), alive, "2 is dead");
    node.command(Command::SetNodes(vec![2, 3, 4, 5]))
        .expect("a good list");

    let mut tried = BTreeSet::new();
    for round in 0..5 {
        // No node obeys `TimeoutNow`, so this node is elected again each time.
        while node.state().node_type() == NodeType::Leader {
            let out = node.wait_answered(HEARTBEAT, &alive);
            tried.extend(out.receivers(is_timeout_now));
        }
        let term = node.state().term();
        assert_eq!(term, round + 2);
        let votes = alive.map(|id| node.receive(id, term, vote(true)));
        let answers = alive.map(|id| node.receive(id, term, heartbeat_response(0)));
        for out in votes.into_iter().chain(answers) {
            tried.extend(out.receivers(is_timeout_now));
        }
    }
    assert_eq!(tried, BTreeSet::from([3, 4]), "those who answer first");
}

#[test]
fn a_removed_leader_never_hands_over_to_the_witness() {
    let config = Config::with_id(1, [1, 2]).unwrap().witness(3);
    let mut node = One::new(config.restore(Some(saved(1, None, 3))));
    node.campaign(&[2, 3]);
    let mut tried = Vec::new();
    for round in 0..3 {
        let term = node.state().term();
        // The witness answers first, so for a moment it is the only voter that is known to be alive.
        let votes = [3, 2].map(|id| node.receive(id, term, vote(true)));
        let answers = [3, 2].map(|id| node.receive(id, term, heartbeat_response(0)));
        let mut outputs = Vec::from_iter(votes.into_iter().chain(answers));
        if round == 0 {
            outputs.push(node.command(Command::SetNodes(vec![2, 3])).unwrap());
        }
        // No node obeys `TimeoutNow`, so this node is elected again each time.
        while node.state().node_type() == NodeType::Leader {
            assert!(outputs.len() < 100, "no handover");
            outputs.push(node.wait_answered(HEARTBEAT, &[2, 3]));
        }
        tried.extend(outputs.iter().flat_map(|out| out.receivers(is_timeout_now)));
    }
    assert_eq!(BTreeSet::from_iter(tried), BTreeSet::from([2]));
}

#[test]
fn only_a_resignation_without_a_successor_warns() {
    for (command, priority, warnings) in [
        (Command::Resign, None, 1),
        (Command::Resign, Some(0), 0),
        (Command::Stop, None, 0),
    ] {
        let (log, _guard) = traces::listen(Level::WARN);
        let mut node = One::leader(2);
        let response = MessageKind::HeartbeatResponse {
            round: 0,
            position: LogPosition::default(),
            priority,
        };
        node.receive(2, 1, response);
        node.command(command).unwrap();
        assert_eq!(log.count("resigned without a successor"), warnings);
    }
}
