//! The successor of a leader that steps down is a node with the complete log. Its responses to entries count as well as
//! those to heartbeats.

use futures::{FutureExt, SinkExt};
use streamraft::raft::{LogLimits, RaftMessage};
use streamraft::{Command, LogPosition, MessageKind};

use crate::ms;
use crate::node::Group;
use crate::protocol::one::{ELECTION_TIMEOUT, One, at, entries};

/// The nodes that are asked to campaign.
fn ordered(said: &[(u64, RaftMessage<u64>)]) -> Vec<u64> {
    let orders = said.iter().filter(|(_, message)| {
        matches!(message, RaftMessage::Election(message)
            if matches!(message.kind, MessageKind::TimeoutNow))
    });
    orders.map(|(to, _)| *to).collect()
}

/// No heartbeat response has reported the positions yet.
#[tokio::test(start_paused = true)]
async fn a_leader_can_hand_over_right_after_a_commit() {
    for command in [Command::Stop, Command::Resign, Command::Transfer(3)] {
        let mut group = Group::new(3, LogLimits::default());
        group.run(ms(100)).await;
        let client = group.client(1);
        let term = group.nodes[&1].state().term();
        group.until(client.propose("x")).await.unwrap();
        let node = group.nodes.get_mut(&1).unwrap();
        let sent = node.send(command.clone().into()).now_or_never();
        assert_eq!(sent, Some(Ok(())));
        group.run(ms(1)).await;
        let leader = group.leader().expect("another one leads");
        assert_ne!(leader, 1, "{command:?}");
        let now = group.nodes[&leader].state().term();
        assert_eq!(now, term + 1, "{command:?}");
        if let Command::Transfer(to) = command {
            assert_eq!(leader, to);
        }
    }
}

/// These nodes respond to a heartbeat from when the log had one entry.
fn heartbeat_responses(node: &mut One, from: [u64; 2], said: &[(u64, RaftMessage<u64>)]) {
    for (to, message) in said.iter().filter(|(to, _)| from.contains(to)) {
        if let RaftMessage::Election(message) = message
            && let MessageKind::Heartbeat { round, .. } = message.kind
        {
            let (position, priority) = (at(node.term(), 1), Some(0));
            let heartbeat_response = MessageKind::HeartbeatResponse {
                round,
                position,
                priority,
            };
            let heartbeat_response = node.message(message.term, heartbeat_response);
            node.take(*to, heartbeat_response);
        }
    }
}

/// A leader of term 1 with 5 entries. Followers 2 and 3 are alive and have this many of them.
fn leader(matched: [u64; 2]) -> One {
    let mut node = One::new(3).lead();
    let said = node.wait(ms(40));
    heartbeat_responses(&mut node, [2, 3], &said);
    node.propose(4);
    node.settle();
    for (from, matched) in [2, 3].into_iter().zip(matched) {
        let ack = node.ack(matched);
        node.receive(from, ack);
    }
    node
}

#[test]
fn a_resigning_leader_picks_the_follower_with_the_longest_log() {
    for (matched, successor) in [
        ([5, 4], vec![2]),
        ([4, 5], vec![3]),
        ([4, 3], vec![2]),
        ([3, 4], vec![3]),
        ([5, 5], vec![2]),
    ] {
        let mut node = leader(matched);
        node.raft.command(node.now, Command::Resign).unwrap();
        assert_eq!(ordered(&node.settle()), successor, "{matched:?}");
        assert!(!node.leads());
    }
}

#[test]
fn a_transfer_waits_only_until_the_target_has_all_entries() {
    let mut node = leader([5, 4]);
    node.raft.command(node.now, Command::Transfer(3)).unwrap();
    assert_eq!(ordered(&node.settle()), support::NONE, "it lacks one");
    let ack = node.ack(5);
    let said = node.receive(2, ack);
    assert_eq!(ordered(&said), support::NONE, "it is not the one");
    let ack = node.ack(5);
    let said = node.receive(3, ack);
    assert_eq!(ordered(&said), [3]);
    let ack = node.ack(5);
    let said = node.receive(3, ack);
    assert_eq!(
        ordered(&said),
        support::NONE,
        "once, until the next heartbeat"
    );
}

/// An older heartbeat response does not undo a newer acknowledgement.
#[test]
fn an_outdated_heartbeat_response_does_not_undo_a_newer_ack() {
    let mut node = leader([1, 1]);
    let said = node.wait(ms(40));
    for (from, matched) in [(2, 4), (3, 5)] {
        let ack = node.ack(matched);
        node.receive(from, ack);
        heartbeat_responses(&mut node, [from; 2], &said);
    }
    node.raft.command(node.now, Command::Resign).unwrap();
    assert_eq!(ordered(&node.settle()), [3]);
}

#[test]
fn a_leader_whose_disk_hangs_hands_over() {
    let mut node = leader([5, 5]);
    node.propose(1);
    node.begin_flush();
    let mut said = node.say();
    for _ in 0..15 {
        heartbeat_responses(&mut node, [2, 3], &said);
        let ack = node.ack(6);
        node.take(3, ack);
        assert!(node.leads());
        node.now += ELECTION_TIMEOUT / 15;
        node.raft.handle_timeout(node.now);
        said = node.say();
    }
    assert!(!node.leads());
    assert_eq!(ordered(&said), [3]);
}

/// A follower may have written an entry that it has not flushed. Its heartbeat response counts.
#[test]
fn a_heartbeat_response_counts_when_a_successor_is_chosen() {
    let mut node = leader([4, 4]);
    let said = node.wait(ms(40));
    for (to, message) in said.iter().filter(|(to, _)| *to == 3) {
        if let RaftMessage::Election(message) = message
            && let MessageKind::Heartbeat { round, .. } = message.kind
        {
            let (position, priority) = (at(node.term(), 5), Some(0));
            let heartbeat_response = MessageKind::HeartbeatResponse {
                round,
                position,
                priority,
            };
            let heartbeat_response = node.message(message.term, heartbeat_response);
            node.take(*to, heartbeat_response);
        }
    }
    node.raft.command(node.now, Command::Resign).unwrap();
    assert_eq!(ordered(&node.settle()), [3]);
}

/// A leader must not hand over to a follower whose disk hangs. So a follower does not report entries that it has not
/// flushed.
#[test]
fn a_heartbeat_response_reports_only_durable_entries() {
    let mut node = One::new(3).follow(2, 1);
    let append = node.append(at(0, 0), 0, entries(1, 1, 3));
    node.take(2, append);
    assert_eq!(reported(&mut node, 1 << 40), Some(at(0, 0)));
    node.settle();
    assert_eq!(reported(&mut node, 2 << 40), Some(at(1, 3)));
}

/// The position in the response to a heartbeat, without any flush.
fn reported(node: &mut One, round: u64) -> Option<LogPosition> {
    let heartbeat = MessageKind::Heartbeat {
        round,
        succession: None,
        lease_ms: 0,
    };
    let heartbeat = node.message(1, heartbeat);
    node.take(2, heartbeat);
    node.say().iter().find_map(|(_, message)| match message {
        RaftMessage::Election(message) => match message.kind {
            MessageKind::HeartbeatResponse { position, .. } => Some(position),
            _ => None,
        },
        _ => None,
    })
}

/// A leader that is being removed hands over at once to a voter that stays.
#[test]
fn a_removed_leader_hands_over_to_a_remaining_voter() {
    let mut node = leader([5, 5]);
    let leave = Command::SetNodes(vec![2, 3]);
    node.raft.command(node.now, leave).unwrap();
    let mut said = Vec::new();
    for _ in 0..10 {
        said = node.wait(ms(40));
        if !ordered(&said).is_empty() {
            break;
        }
        node.answer_heartbeats(2, &said);
        node.answer_heartbeats(3, &said);
        node.settle();
    }
    assert!(matches!(ordered(&said)[..], [2 | 3]), "{said:?}");
}
