//! Rules of the log that random runs need too rarely to test them.

use bytes::Bytes;
use futures::StreamExt;
use streamraft::raft::{
    AppendEntries, AppendEntriesResponse, Batch, ClientError, CompactError, Conflict,
    InstallSnapshot, LogHeader, LogLimits, LogStore, MemoryLog, Raft, RaftMessage, Snapshot,
    SnapshotPart, Write,
};
use streamraft::{
    ClusterTag, Command, Config, HardState, LogPosition, Membership, Message, MessageKind,
    MsgRouter, NodeType,
};

use crate::ms;
use crate::node::plain_log;
use crate::protocol::one::{One, acked, appends, at, entries};

/// Sends heartbeats, to which these nodes respond.
fn beats(node: &mut One, count: u64, others: &[u64]) {
    for _ in 0..count {
        let said = node.wait(ms(40));
        for other in others {
            node.answer_heartbeats(*other, &said);
        }
        node.settle();
    }
}

fn voters(node: &One) -> Vec<u64> {
    node.raft.state().voters().to_vec()
}

#[test]
fn voters_change_only_after_the_leader_commits_in_its_term() {
    let mut node = One::new(3).lead();
    node.raft
        .command(node.now, Command::SetNodes(vec![1, 2]))
        .unwrap();
    beats(&mut node, 10, &[2, 3]);
    assert_eq!((voters(&node), node.raft.commit()), (vec![1, 2, 3], 0));
    let ack = node.ack(1);
    node.receive(2, ack);
    beats(&mut node, 2, &[2, 3]);
    assert_eq!(voters(&node), [1, 2]);
}

#[test]
fn the_next_voter_change_waits_for_commit_by_the_new_voters() {
    let mut node = One::new(5).lead();
    node.propose(4);
    node.settle();
    // Nodes 1, 4 and 5 are the quorum.
    for from in [4, 5] {
        let ack = node.ack(5);
        node.receive(from, ack);
    }
    assert_eq!(node.raft.commit(), 5);
    node.raft
        .command(node.now, Command::SetNodes(vec![1, 2, 3]))
        .unwrap();
    beats(&mut node, 10, &[2, 3, 4, 5]);
    assert_eq!(voters(&node), [1, 2, 3, 5], "of these only 1 and 5 have it");
    let ack = node.ack(5);
    node.receive(2, ack);
    beats(&mut node, 3, &[2, 3, 5]);
    assert_eq!(voters(&node), [1, 2, 3]);
}

#[test]
fn a_learner_becomes_a_voter_when_it_has_caught_up() {
    let mut node = One::new(3).lead();
    node.propose(99);
    node.settle();
    let ack = node.ack(100);
    node.receive(2, ack);
    node.raft
        .command(node.now, Command::SetNodes(vec![1, 2, 3, 4]))
        .unwrap();
    beats(&mut node, 20, &[2, 3, 4]);
    assert_eq!(node.raft.state().learners(), [4]);
    let ack = node.ack(60);
    node.receive(4, ack);
    beats(&mut node, 3, &[2, 3, 4]);
    assert_eq!(node.raft.state().learners(), [4]);
    let ack = node.ack(100);
    node.receive(4, ack);
    beats(&mut node, 3, &[2, 3, 4]);
    assert_eq!(voters(&node), [1, 2, 3, 4]);
}

fn snapshot_send(position: LogPosition) -> RaftMessage<u64> {
    // The CRC-32 of "123456789", a common test value.
    let snapshot = Snapshot::new(position, 9, 0xcbf4_3926);
    let part = SnapshotPart::new(snapshot, 0, b"123456789"[..].into());
    RaftMessage::InstallSnapshot(InstallSnapshot::new(LogHeader::new(5, 0), part))
}

#[test]
fn a_snapshot_is_skipped_if_the_log_already_has_its_entries() {
    let mut node = One::new(3).follow(2, 5);
    let append = node.append(at(0, 0), 0, entries(1, 5, 10));
    assert_eq!(acked(&node.receive(2, append)), [10]);
    let said = node.receive(2, snapshot_send(at(5, 4)));
    assert_eq!(
        acked(&said),
        [10],
        "the leader learns that it can send entries"
    );
    assert_eq!(node.raft.snapshot(), None);
    assert_eq!(
        (node.raft.last(), node.raft.commit(), node.raft.durable()),
        (at(5, 10), 4, 10)
    );
}

#[test]
fn a_snapshot_replaces_the_log_and_is_acknowledged_once_durable() {
    let mut node = One::new(3).follow(2, 4);
    let append = node.append(at(0, 0), 0, entries(1, 4, 10));
    node.receive(2, append);
    let mut node = node.follow(2, 5);
    node.take(2, snapshot_send(at(5, 7)));
    node.begin_flush();
    assert_eq!(acked(&node.say()), support::NONE);
    assert_eq!(
        (node.raft.last(), node.raft.commit(), node.raft.durable()),
        (at(5, 7), 7, 0)
    );
    node.raft.flushed();
    assert_eq!(acked(&node.say()), [7]);
    let mut node = node.restart();
    assert_eq!(
        (node.raft.last(), node.raft.commit(), node.raft.durable()),
        (at(5, 7), 7, 7)
    );
    node.settle();
    assert_eq!(node.store.purged(), at(5, 7));
}

#[test]
fn a_crash_between_snapshot_install_and_log_reset_is_repaired() {
    let mut node = One::new(3).follow(2, 4);
    let append = node.append(at(0, 0), 0, entries(1, 4, 10));
    node.receive(2, append);
    let mut node = node.follow(2, 5);
    node.take(2, snapshot_send(at(5, 7)));
    // The snapshot is installed, but the log was not reset yet.
    let mut store = node.store.clone();
    for _ in 0..2 {
        node.raft.poll_write().unwrap().apply_to(&mut store);
    }
    assert_eq!((store.purged(), store.last()), (at(0, 0), 10));
    let mut node = One::with(3, store, *node.raft.limits());
    assert_eq!((node.raft.last(), node.raft.commit()), (at(5, 7), 7));
    node.settle();
    assert_eq!((node.store.purged(), node.store.last()), (at(5, 7), 7));
}

#[test]
fn a_snapshot_with_a_wrong_checksum_or_position_is_refused() {
    let mut node = One::new(3).follow(2, 5);
    let snapshot = Snapshot::new(at(5, 7), 9, 1);
    let part = SnapshotPart::new(snapshot, 0, b"123456789"[..].into());
    node.receive(
        2,
        RaftMessage::InstallSnapshot(InstallSnapshot::new(LogHeader::new(5, 0), part)),
    );
    assert_eq!(
        (node.raft.last(), node.raft.stats().malformed),
        (at(0, 0), 1)
    );
    for (position, offset, len) in [
        (at(6, 7), 0, 9),
        (at(5, u64::MAX), 0, 9),
        (at(5, 7), u64::MAX, 9),
        (at(5, 7), 0, 3),
        (at(0, 7), 0, 9),
    ] {
        let snapshot = Snapshot::new(position, len, 1);
        let part = SnapshotPart::new(snapshot, offset, b"123456789"[..].into());
        node.receive(
            2,
            RaftMessage::InstallSnapshot(InstallSnapshot::new(LogHeader::new(5, 0), part)),
        );
    }
    assert_eq!(
        (node.raft.last(), node.raft.stats().malformed),
        (at(0, 0), 6)
    );
}

/// A part of a snapshot of 40 bytes.
fn part(offset: u64) -> RaftMessage<u64> {
    let snapshot = Snapshot::new(at(5, 7), 40, 0);
    let part = SnapshotPart::new(snapshot, offset, b"1234"[..].into());
    RaftMessage::InstallSnapshot(InstallSnapshot::new(LogHeader::new(5, 0), part))
}

#[test]
fn snapshot_parts_are_refused_while_the_disk_is_busy() {
    let limits = LogLimits::default().window(7).uncommitted(7);
    let mut node = One::with(3, MemoryLog::new(), limits).follow(2, 5);
    let mut parts = 0;
    for number in 0..10 {
        node.take(2, part(4 * number));
        while let Some(write) = node.raft.poll_write() {
            parts += usize::from(matches!(write, Write::WriteSnapshot(_)));
            write.apply_to(&mut node.store);
        }
        if node.raft.wants_flush() {
            node.raft.begin_flush(node.now);
        }
    }
    assert_eq!((parts, node.raft.stats().busy), (2, 8));
    node.raft.flushed();
    node.settle();
    node.take(2, part(8));
    assert!(matches!(
        node.raft.poll_write(),
        Some(Write::WriteSnapshot(_))
    ));
}

/// Found by the model check: a late message of entries discarded the parts that had arrived, and the leader sent them again.
#[test]
fn a_late_append_does_not_discard_snapshot_parts() {
    let mut node = One::new(3).follow(2, 5);
    let late = node.append(at(0, 0), 0, None);
    let mut parts = 0;
    for offset in [0, 4, 0, 8] {
        node.take(2, part(offset));
        node.take(2, late.clone());
        while let Some(write) = node.raft.poll_write() {
            parts += usize::from(matches!(write, Write::WriteSnapshot(_)));
            write.apply_to(&mut node.store);
        }
    }
    assert_eq!(parts, 3, "each one is written once");
}

#[test]
fn a_leader_sends_no_more_unacknowledged_bytes_than_the_window() {
    // Each entry has 6 bytes and a message of its own.
    let limits = LogLimits::default().message(6).window(30);
    let mut node = One::with(3, MemoryLog::new(), limits).lead();
    let ack = node.ack(1);
    node.receive(2, ack);
    let mut sent = Vec::new();
    for _ in 0..20 {
        node.propose(1);
        sent.extend(appends(&node.settle(), 2));
    }
    assert_eq!(sent.len(), 5, "{sent:?}");
    let ack = node.ack(4);
    let more = appends(&node.receive(2, ack), 2);
    assert_eq!(more.len(), 3, "as many as were answered: {more:?}");
    assert_eq!(more.last(), Some(&(at(1, 8), 9)));
}

#[test]
fn an_append_carries_no_more_bytes_than_the_message_limit() {
    let limits = LogLimits::default().message(30);
    let mut node = One::with(3, MemoryLog::new(), limits).lead();
    let ack = node.ack(1);
    node.receive(2, ack);
    // One batch with entries of 6 bytes.
    node.propose(20);
    let said = node.settle();
    let sizes = said.iter().filter_map(|(to, message)| match message {
        RaftMessage::AppendEntries(append) if *to == 2 => append.entries.as_ref().map(Batch::size),
        _ => None,
    });
    assert_eq!(sizes.collect::<Vec<_>>(), [30; 4]);
}

/// Paper 5.3: "the protocol can be optimized to reduce the number of rejected `AppendEntries` RPCs".
#[test]
fn a_refusal_names_the_position_where_the_logs_may_agree() {
    let mut node = One::new(3).follow(2, 4);
    let append = node.append(at(0, 0), 0, entries(1, 4, 3));
    node.receive(2, append);
    let mut node = node.follow(2, 6);
    let append = node.append(at(5, 9), 0, None);
    let said = node.receive(2, append);
    let refused = said.iter().find_map(|(_, message)| match message {
        RaftMessage::AppendEntriesResponse(ack) => ack.conflict,
        _ => None,
    });
    assert_eq!(refused, Some(Conflict::new(9, at(4, 3))));
}

#[test]
fn a_leader_uses_a_conflict_hint_to_go_back_in_one_step() {
    for (hint, previous) in [(at(5, 3), at(5, 3)), (at(4, 8), at(0, 0))] {
        let mut node = One::new(3).follow(2, 5);
        let append = node.append(at(0, 0), 0, entries(1, 5, 10));
        node.receive(2, append);
        let mut node = node.lead();
        let refusal = node.refusal(10, hint);
        let sent = appends(&node.receive(2, refusal), 2);
        assert_eq!(sent.first().map(|sent| sent.0), Some(previous), "{hint:?}");
    }
}

#[test]
fn late_responses_do_not_undo_an_acknowledgement() {
    let mut node = One::new(5).lead();
    node.propose(3);
    node.settle();
    for matched in [4, 1] {
        let ack = node.ack(matched);
        node.receive(2, ack);
    }
    let refusal = node.refusal(3, at(0, 0));
    assert_eq!(appends(&node.receive(2, refusal), 2), []);
    let ack = node.ack(4);
    node.receive(3, ack);
    assert_eq!(node.raft.commit(), 4);
    node.propose(1);
    assert_eq!(appends(&node.settle(), 2), [(at(1, 4), 5)]);
}

#[test]
fn a_leader_refuses_proposals_during_a_transfer() {
    let mut node = One::new(3).lead();
    let last = node.propose(5);
    let said = node.wait(ms(40));
    node.answer_heartbeats(2, &said);
    // Node 2 is alive, and its log is incomplete.
    node.raft.command(node.now, Command::Transfer(2)).unwrap();
    let refused = node.raft.propose(b"x");
    assert_eq!(refused, Err(ClientError::Transferring { to: 2 }));
    assert_eq!(node.raft.last().index, last);
}

#[test]
fn only_the_next_part_of_a_snapshot_is_taken() {
    let mut node = One::new(3).follow(2, 5);
    let middle = SnapshotPart::new(Snapshot::new(at(5, 7), 9, 0xcbf4_3926), 4, b"56"[..].into());
    let middle = RaftMessage::InstallSnapshot(InstallSnapshot::new(LogHeader::new(5, 0), middle));
    let said = node.receive(2, middle);
    assert!(node.raft.poll_write().is_none() && node.raft.snapshot().is_none());
    let received = said.iter().find_map(|(_, message)| match message {
        RaftMessage::InstallSnapshotResponse(ack) => Some(ack.received),
        _ => None,
    });
    assert_eq!(received, Some(0), "the leader is told where to begin");
}

#[test]
fn a_snapshot_with_a_newer_term_than_its_leader_is_refused() {
    let mut node = One::new(3).follow(2, 5);
    node.receive(2, snapshot_send(at(6, 7)));
    assert_eq!(
        (node.raft.last(), node.raft.stats().malformed),
        (at(0, 0), 1)
    );
    node.receive(2, snapshot_send(at(5, 7)));
    assert_eq!(node.raft.last(), at(5, 7));
}

#[test]
fn a_snapshot_older_than_the_commit_index_is_ignored() {
    let limits = LogLimits::default().trailing(0);
    let mut node = One::with(3, MemoryLog::new(), limits).follow(2, 5);
    let append = node.append(at(0, 0), 4, entries(1, 5, 5));
    node.receive(2, append);
    node.raft.compact(&own(at(5, 4))).unwrap();
    node.settle();
    assert_eq!((node.raft.purged(), node.raft.commit()), (at(5, 4), 4));
    node.receive(2, snapshot_send(at(5, 3)));
    let snapshot = node.raft.snapshot().unwrap();
    assert_eq!((snapshot.position, node.raft.commit()), (at(5, 4), 4));
    assert_eq!(node.raft.last(), at(5, 5));
}

/// A complete snapshot of the node's own state machine.
fn own(position: LogPosition) -> SnapshotPart {
    let data = Bytes::from_static(b"123456789");
    SnapshotPart::new(Snapshot::new(position, 9, 0xcbf4_3926), 0, data)
}

#[test]
fn compact_fails_beyond_the_commit_index_or_during_an_install() {
    let mut node = One::new(3).lead();
    node.propose(3);
    node.settle();
    let ack = node.ack(2);
    node.receive(2, ack);
    let refused = node.raft.compact(&own(at(1, 3)));
    assert!(
        matches!(refused, Err(CompactError::Position { commit: 2, .. })),
        "{refused:?}"
    );
    assert_eq!(node.raft.compact(&own(at(1, 2))), Ok(()));

    let mut node = One::new(3).follow(2, 5);
    let append = node.append(at(0, 0), 4, entries(1, 5, 4));
    node.receive(2, append);
    let first = SnapshotPart::new(
        Snapshot::new(at(5, 7), 9, 0xcbf4_3926),
        0,
        b"1234"[..].into(),
    );
    let first = RaftMessage::InstallSnapshot(InstallSnapshot::new(LogHeader::new(5, 0), first));
    node.receive(2, first);
    let refused = node.raft.compact(&own(at(5, 4)));
    assert_eq!(refused, Err(CompactError::Busy));
}

#[test]
fn a_snapshot_is_sent_only_after_it_is_flushed() {
    let limits = LogLimits::default().trailing(0);
    let mut node = One::with(3, MemoryLog::new(), limits).lead();
    node.propose(3);
    node.settle();
    let ack = node.ack(4);
    node.receive(2, ack);
    let said = node.wait(ms(40));
    node.answer_heartbeats(2, &said);
    node.raft.compact(&own(at(1, 4))).unwrap();
    node.begin_flush();
    node.now += ms(40);
    node.raft.handle_timeout(node.now);
    let is_snapshot =
        |(_, message): &(u64, RaftMessage<u64>)| matches!(message, RaftMessage::InstallSnapshot(_));
    let said = node.say();
    assert!(!said.is_empty() && !said.iter().any(is_snapshot));
    node.raft.flushed();
    node.settle();
    assert!(node.wait(ms(40)).iter().any(is_snapshot));
}

#[test]
fn a_failed_flush_is_retried() {
    let mut node = One::new(3).follow(2, 5);
    let append = node.append(at(0, 0), 0, entries(1, 5, 2));
    node.take(2, append);
    node.begin_flush();
    node.raft.flush_failed(node.now);
    assert_eq!(node.raft.durable(), 0);
    assert!(node.raft.wants_flush());
    assert_eq!(acked(&node.settle()), [2]);
}

#[test]
fn a_draining_leader_whose_flush_fails_still_stops() {
    let tune = |config: Config<u64>| config.drain_timeout(ms(5_000));
    let node = One::tuned(3, MemoryLog::new(), LogLimits::default(), tune);
    let mut node = node.lead();
    beats(&mut node, 2, &[2, 3]);
    node.raft.command(node.now, Command::Stop).unwrap();
    assert!(node.raft.state().is_draining());
    node.propose(1);
    node.begin_flush();
    node.raft.flush_failed(node.now);
    assert!(node.raft.election().is_stopped());
}

#[test]
fn a_state_machine_gets_only_committed_entries() {
    let mut node = One::new(3).lead();
    node.propose(5);
    node.settle();
    let ack = node.ack(3);
    node.receive(2, ack);
    assert_eq!(node.raft.commit(), 3);
    let last = node.raft.committed(2, usize::MAX).map(|batch| batch.last());
    assert_eq!(last, Some(3));
    assert!(node.raft.committed(4, usize::MAX).is_none());
}

#[test]
fn a_batch_outside_the_valid_index_range_cannot_be_built() {
    assert!(Batch::of_proposals(u64::MAX - (1 << 41), 1, ["x"]).is_some());
    for first in [0, u64::MAX - (1 << 40), u64::MAX - 5, u64::MAX] {
        assert!(Batch::of_proposals(first, 1, ["x"]).is_none(), "at {first}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_entry_counts_as_applied_once_the_next_item_is_polled() {
    let config = Config::new("a", ["a"]).unwrap();
    let mut raft = Raft::new(config, LogLimits::default(), MemoryLog::new()).unwrap();
    let (client, mut applied) = (raft.client(), raft.applied(0));
    let node = async { while raft.next().await.is_some() {} };
    let test = async {
        let proposed = async {
            while client.propose("x").await.is_err() {
                tokio::time::sleep(ms(1)).await;
            }
        };
        tokio::pin!(proposed);
        tokio::select! {
            item = applied.next() => assert!(item.is_some()),
            () = &mut proposed => panic!("nobody has applied it"),
        }
        let waits = tokio::time::timeout(ms(1_000), &mut proposed).await;
        assert!(waits.is_err(), "who has it may still be at it");
        tokio::select! {
            _ = applied.next() => panic!("there is no more"),
            () = &mut proposed => {}
        }
    };
    tokio::select! { () = node => panic!("it goes on"), () = test => {} }
}

#[tokio::test(start_paused = true)]
async fn a_replaced_proposal_is_reported_as_unknown() {
    let config = Config::with_id(1_u64, 1..=3).unwrap();
    let config = config.heartbeat_interval(ms(40)).seed(1);
    let mut raft = Raft::new(config, LogLimits::default(), plain_log(3)).unwrap();
    while raft.state().node_type() != NodeType::Leader {
        let Some(Ok(MsgRouter::ToNode(2, RaftMessage::Election(asked)))) = raft.next().await else {
            continue;
        };
        let (granted, leader) = (true, None);
        let kind = match asked.kind {
            MessageKind::PreVoteRequest { round, .. } => MessageKind::PreVoteResponse {
                round,
                granted,
                leader,
            },
            _ => MessageKind::VoteResponse { granted, leader },
        };
        let answer = Message::new(asked.term, asked.membership_version, kind);
        raft.on_receive(2, answer.into());
    }
    let client = raft.client();
    let proposed = client.propose("mine");
    tokio::pin!(proposed);
    while raft.log().last().index < 2 {
        tokio::select! {
            _ = &mut proposed => panic!("nobody else has it"),
            _ = tokio::time::timeout(ms(1), raft.next()) => {}
        }
    }
    // Another node is elected, and commits its own entry at this index.
    let term = raft.state().term() + 1;
    let (round, succession) = (1, None);
    let membership_version = raft.state().hard_state().membership().version;
    let heartbeat = Message::new(
        term,
        membership_version,
        MessageKind::Heartbeat {
            round,
            succession,
            lease_ms: 0,
        },
    );
    raft.on_receive(2, heartbeat.into());
    let append = AppendEntries::new(LogHeader::new(term, 0), at(0, 0), 2, entries(1, term, 2));
    raft.on_receive(2, RaftMessage::AppendEntries(append));
    assert_eq!(raft.log().commit(), 2);
    let result = tokio::select! {
        result = proposed => result,
        () = async { while raft.next().await.is_some() {} } => panic!("it goes on"),
    };
    let leader = Some(2);
    assert_eq!(result, Err(ClientError::Unknown { leader }));
}

#[test]
fn a_follower_accepts_entries_only_from_its_leader() {
    let mut node = One::new(3).follow(2, 5);
    let append = node.append(at(0, 0), 0, entries(1, 5, 2));
    assert_eq!(acked(&node.receive(3, append.clone())), support::NONE);
    assert_eq!((node.raft.last(), node.raft.stats().stale), (at(0, 0), 1));
    assert_eq!(acked(&node.receive(2, append)), [2]);
}

#[test]
fn entries_from_another_cluster_are_ignored() {
    let mut node = One::new(3).follow(2, 5);
    let mut head = LogHeader::new(5, 0);
    head.cluster = ClusterTag::new("another");
    let append = AppendEntries::new(head, at(0, 0), 0, entries(1, 5, 2));
    node.receive(2, RaftMessage::AppendEntries(append));
    assert_eq!(
        (node.raft.last(), node.raft.stats().foreign_cluster),
        (at(0, 0), 1)
    );
}

/// Terms never decrease from one entry to the next, and no entry has a term without a leader.
#[test]
fn entries_with_decreasing_or_future_terms_are_refused() {
    let mut node = One::new(3).follow(2, 5);
    let append = node.append(at(0, 0), 0, entries(1, 4, 2));
    assert_eq!(acked(&node.receive(2, append)), [2]);
    for (term, malformed) in [(3, 1), (6, 2)] {
        let append = node.append(at(4, 2), 0, entries(3, term, 1));
        node.receive(2, append);
        assert_eq!(
            (node.raft.last(), node.raft.stats().malformed),
            (at(4, 2), malformed)
        );
    }
}

#[test]
fn a_read_without_a_lease_waits_for_a_quorum() {
    let mut node = One::new(5).lead();
    for from in [2, 3] {
        let ack = node.ack(1);
        node.receive(from, ack);
    }
    assert_eq!(node.raft.commit(), 1);
    // The leader has no lease, since nobody has responded to a heartbeat.
    let read = node.raft.read(node.now).unwrap();
    node.settle();
    for (from, state) in [(2, Ok(false)), (3, Ok(true))] {
        assert_eq!(node.raft.confirm_read(&read), Ok(false));
        let ack = node.ack_round(1, 1);
        node.receive(from, ack);
        assert_eq!(node.raft.confirm_read(&read), state, "{from} has answered");
    }
}

#[test]
fn a_read_fails_if_the_leader_has_stepped_down_since() {
    let mut node = One::new(3).lead();
    let read = node.raft.read(node.now).unwrap();
    node.wait(ms(400));
    assert!(!node.leads());
    let mut node = node.lead();
    let last = node.raft.last().index;
    let ack = node.ack_round(last, 0);
    node.receive(2, ack);
    assert_eq!(node.raft.commit(), last);
    assert!(node.raft.confirm_read(&read).is_err());
}

#[test]
fn a_follower_with_a_slow_disk_accepts_a_bounded_backlog() {
    let limits = LogLimits::default().window(50).uncommitted(50);
    let mut node = One::with(3, MemoryLog::new(), limits).follow(2, 5);
    for first in 1..=20 {
        let term = if first == 1 { 0 } else { 5 };
        let append = node.append(at(term, first - 1), 0, entries(first, 5, 1));
        node.take(2, append);
        node.write();
    }
    let (last, busy) = (node.raft.last().index, node.raft.stats().busy);
    assert!((5..=8).contains(&last) && busy > 0, "{last}, {busy}");
    node.settle();
    let append = node.append(at(5, last), 0, entries(last + 1, 5, 1));
    node.receive(2, append);
    assert_eq!(node.raft.last().index, last + 1);
}

/// The writes to the store for entries after this position.
fn writes(node: &mut One, previous: LogPosition, batch: Option<Batch>) -> Vec<Write<u64>> {
    let append = node.append(previous, 0, batch);
    node.take(2, append);
    std::iter::from_fn(|| node.raft.poll_write()).collect()
}

/// Paper figure 2, rules 3 and 4 for `AppendEntries`: "If an existing entry conflicts with a new one (same index but
/// different terms), delete the existing entry and all that follow it. Append any new entries not already in the log."
#[test]
fn a_late_append_does_not_truncate_newer_entries() {
    let mut node = One::new(3).follow(2, 5);
    let append = node.append(at(0, 0), 0, entries(1, 5, 4));
    assert_eq!(acked(&node.receive(2, append)), [4]);
    for (first, count) in [(1, 1), (1, 4), (2, 2), (4, 1), (5, 0)] {
        let previous = at(if first == 1 { 0 } else { 5 }, first - 1);
        let written = writes(&mut node, previous, entries(first, 5, count));
        assert_eq!(written, [], "{count} from {first}");
        assert_eq!(
            (node.raft.last(), node.raft.durable()),
            (at(5, 4), 4),
            "{count} from {first}"
        );
    }
    assert_eq!(node.restart().raft.last(), at(5, 4));
}

/// A crash between the removal and the new write would lose acknowledged entries.
#[test]
fn matching_entries_are_not_truncated_and_rewritten() {
    for first in 1..=4 {
        let mut node = One::new(3).follow(2, 5);
        let append = node.append(at(0, 0), 0, entries(1, 5, 4));
        assert_eq!(acked(&node.receive(2, append)), [4]);
        let previous = at(if first == 1 { 0 } else { 5 }, first - 1);
        let written = writes(&mut node, previous, entries(first, 5, 8 - first));
        let new = entries(1, 5, 7).and_then(|batch| batch.from(5)).unwrap();
        assert_eq!(written, [Write::Append(new)], "from {first}");
        assert_eq!((node.raft.last(), node.raft.durable()), (at(5, 7), 4));
    }
}

#[test]
fn the_log_is_truncated_at_the_first_conflicting_entry() {
    let mut node = One::new(3).follow(2, 5);
    let append = node.append(at(0, 0), 0, entries(1, 5, 3));
    node.receive(2, append);
    let mut node = node.follow(2, 6);
    let append = node.append(at(5, 3), 0, entries(4, 6, 4));
    assert_eq!(acked(&node.receive(2, append)).last(), Some(&7));
    // The new leader has only entries of term 5.
    let mut node = node.follow(2, 7);
    let written = writes(&mut node, at(5, 1), entries(2, 5, 4));
    let new = entries(4, 5, 2).unwrap();
    assert_eq!(written, [Write::Truncate(3), Write::Append(new)]);
    assert_eq!((node.raft.last(), node.raft.durable()), (at(5, 5), 3));
}

#[test]
fn a_leader_commits_no_old_term_entry_by_counting_replicas() {
    // Paper figure 8: a quorum has entry 2, which is of an older term.
    let mut node = One::new(3).follow(2, 5);
    let append = node.append(at(0, 0), 0, entries(1, 5, 2));
    node.receive(2, append);
    let mut node = node.lead();
    let ack = node.ack(2);
    node.receive(2, ack);
    assert_eq!(node.raft.commit(), 0);
    let ack = node.ack(3);
    node.receive(2, ack);
    assert_eq!(
        node.raft.commit(),
        3,
        "with the first of its own all before it is committed"
    );
}

#[test]
fn a_leader_pipelines_entries_and_resends_lost_entries() {
    let mut node = One::new(3).lead();
    let ack = node.ack(1);
    node.receive(2, ack);
    for index in 2..5 {
        node.propose(1);
        assert_eq!(appends(&node.settle(), 2), [(at(1, index - 1), index)]);
    }
    // The second message was lost.
    let refusal = node.refusal(3, at(1, 2));
    assert_eq!(appends(&node.receive(2, refusal), 2), [(at(1, 2), 3)]);
    let ack = node.ack(3);
    assert_eq!(appends(&node.receive(2, ack), 2), [(at(1, 3), 4)]);
    // The last message is lost too. The next heartbeat finds out.
    let said = node.wait(ms(40));
    assert_eq!(appends(&said, 2), [(at(1, 4), 4)]);
}

#[test]
fn an_inconsistent_log_store_is_refused() {
    use streamraft::raft::{LogStore, Recovered, Replication};

    let start = |recovered: Recovered<u64>| {
        let config = Config::with_id(1, 1..=3).unwrap();
        Replication::new(
            config,
            LogLimits::default(),
            recovered,
            std::time::Instant::now(),
        )
    };
    assert!(start(MemoryLog::new().recovered()).is_ok());
    let mut store = MemoryLog::new();
    store.append(&entries(1, 5, 2).unwrap());
    let error = start(store.recovered()).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("newer term than the stored vote"),
        "{error}"
    );
    let mut recovered = Recovered::default();
    recovered.purged = at(2, 7);
    recovered.last = 7;
    recovered.hard_state = Some(HardState::new(5, None, Membership::initial([1, 2, 3])));
    let error = start(recovered.clone()).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("between the snapshot and the start of the log"),
        "{error}"
    );
    recovered.terms = vec![at(3, 9)];
    let error = start(recovered).unwrap_err();
    assert!(error.to_string().contains("terms do not match"), "{error}");
}

/// A follower came back on an empty disk before its leader noticed. Whatever it acknowledges does not make a quorum.
#[test]
fn an_acknowledgement_from_another_disk_commits_nothing() {
    let disks = [0, 11, 12, 13];
    let mut membership = Membership::initial([1, 2, 3]);
    (membership.version.term, membership.version.number) = (5, 2);
    (membership.cluster_id, membership.disks) = (7, disks[1..].into());
    let mut store = MemoryLog::new();
    store.save(&HardState::new(5, None, membership).with_disk(disks[1]));
    let mut node = One::with(3, store, LogLimits::default());

    while node.raft.state().node_type() != NodeType::Leader {
        for (to, message) in node.wait(ms(10)) {
            let RaftMessage::Election(Message { term, kind, .. }) = message else {
                continue;
            };
            let (granted, leader) = (true, None);
            let kind = match kind {
                MessageKind::PreVoteRequest { round, .. } => MessageKind::PreVoteResponse {
                    round,
                    granted,
                    leader,
                },
                MessageKind::VoteRequest { .. } => MessageKind::VoteResponse { granted, leader },
                _ => continue,
            };
            let answer = node.message(term, kind).with_origin(7, disks[to as usize]);
            node.receive(to, answer);
        }
    }
    let last = node.raft.last().index;
    let acknowledge = |node: &mut One, disk| {
        let mut header = LogHeader::new(node.term(), 0);
        (header.cluster_id, header.disk) = (7, disk);
        let response = AppendEntriesResponse::new(header, last, 0, None);
        node.receive(2, RaftMessage::AppendEntriesResponse(response));
        node.raft.commit()
    };
    assert_eq!(acknowledge(&mut node, 99), 0);
    assert_eq!(acknowledge(&mut node, disks[2]), last);
}
