//! Interrupted snapshots: the sender or the receiver fails, or another snapshot arrives. The log stays usable, and no
//! part is sent twice without need.

use bytes::Bytes;
use futures::StreamExt;
use streamraft::raft::{
    Applied, CompactError, InstallSnapshot, InstallSnapshotResponse, LogHeader, LogLimits, Raft,
    RaftMessage, Snapshot, SnapshotPart, Write,
};

use crate::ms;
use crate::node::{Group, config};
use crate::protocol::one::{One, acked, at, entries};

const LEN: usize = 2_000;

/// A message carries a tenth of the snapshot, and no purged entries remain.
fn limits() -> LogLimits {
    LogLimits::default().trailing(0).cache(0).message(LEN / 10)
}

/// Three nodes and a log of 41 entries. The third node is away.
async fn without_the_third() -> (Group, crate::node::Node) {
    let mut group = Group::new(3, limits());
    group.run(ms(100)).await;
    let away = group.nodes.remove(&3).unwrap();
    let client = group.client(1);
    for number in 0..40_u8 {
        group.until(client.propose(vec![number])).await.unwrap();
    }
    // The leader keeps the entries for a node that was there a moment ago, so the test waits.
    group.run(ms(1_000)).await;
    (group, away)
}

async fn compact(group: &mut Group, id: u64, index: u64, byte: u8) {
    let state = Bytes::from(vec![byte; LEN]);
    let client = group.client(id);
    assert_eq!(group.until(client.compact(index, state)).await, Ok(()));
}

/// Runs the nodes until the third one was sent `count` parts, of which the last is lost. Returns the offsets of the
/// parts.
async fn parts_to_the_third(group: &mut Group, count: usize) -> Vec<u64> {
    let mut offsets = Vec::new();
    let some = async {
        std::future::poll_fn(|cx| {
            group.poll_while(cx, |to, message| {
                if let RaftMessage::InstallSnapshot(send) = message
                    && to == 3
                    && !send.part.data.is_empty()
                {
                    offsets.push(send.part.offset);
                }
                offsets.len() < count
            })
        })
        .await;
    };
    let done = tokio::time::timeout(std::time::Duration::from_secs(60), some).await;
    assert!(done.is_ok(), "{offsets:?}");
    offsets
}

/// The state and the entries that the third node's state machine gets, up to the entry `last`.
async fn applied_by_the_third(group: &mut Group, last: u64) -> (Vec<u8>, Vec<u64>) {
    let mut stream = group.nodes.get_mut(&3).unwrap().applied(0);
    let machine = async {
        let (mut state, mut indices) = (Vec::new(), Vec::new());
        while indices.last() != Some(&last) {
            match stream.next().await {
                Some(Applied::Snapshot(part)) => {
                    if part.offset == 0 {
                        state.clear();
                    }
                    assert_eq!(part.offset, state.len() as u64);
                    state.extend_from_slice(&part.data);
                }
                Some(Applied::Entry(entry)) => indices.push(entry.index),
                other => panic!("{other:?}"),
            }
        }
        (state, indices)
    };
    group.until(machine).await
}

/// The leader fails. The next one has the same snapshot and sends only the missing parts.
#[tokio::test(start_paused = true)]
async fn a_new_leader_with_the_same_snapshot_sends_only_missing_parts() {
    let (mut group, away) = without_the_third().await;
    for id in [1, 2] {
        compact(&mut group, id, 30, 7).await;
    }
    group.nodes.insert(3, away);
    let step = LEN as u64 / 10;
    let before = parts_to_the_third(&mut group, 4).await;
    assert_eq!(before, [0, step, 2 * step, 3 * step]);
    group.nodes.remove(&1);
    let after = parts_to_the_third(&mut group, 7).await;
    assert_eq!(group.leader(), Some(2));
    let rest: Vec<u64> = (3..10).map(|part| part * step).collect();
    assert_eq!(after, rest, "nothing twice");
    let (state, indices) = applied_by_the_third(&mut group, 41).await;
    assert_eq!(state, vec![7; LEN]);
    assert_eq!(indices, (31..=41).collect::<Vec<_>>());
}

/// The next leader has another snapshot, so the first parts are discarded.
#[tokio::test(start_paused = true)]
async fn a_new_leader_with_a_different_snapshot_starts_over() {
    let (mut group, away) = without_the_third().await;
    compact(&mut group, 1, 30, 7).await;
    compact(&mut group, 2, 35, 8).await;
    group.nodes.insert(3, away);
    parts_to_the_third(&mut group, 4).await;
    group.nodes.remove(&1);
    let after = parts_to_the_third(&mut group, 10).await;
    assert_eq!(after[0], 0);
    let (state, indices) = applied_by_the_third(&mut group, 41).await;
    assert_eq!(state, vec![8; LEN]);
    assert_eq!(indices, (36..=41).collect::<Vec<_>>());
}

/// The next leader still has all entries and sends those.
#[tokio::test(start_paused = true)]
async fn a_new_leader_with_all_entries_sends_them_instead_of_a_snapshot() {
    let (mut group, away) = without_the_third().await;
    compact(&mut group, 1, 30, 7).await;
    group.nodes.insert(3, away);
    parts_to_the_third(&mut group, 4).await;
    group.nodes.remove(&1);
    let (state, indices) = applied_by_the_third(&mut group, 41).await;
    assert!(state.is_empty());
    assert_eq!(indices, (2..=41).collect::<Vec<_>>());
    assert_eq!(group.nodes[&3].log().snapshot(), None);
}

/// The leader cannot replace its snapshot while it sends it to a live follower.
#[tokio::test(start_paused = true)]
async fn a_snapshot_is_not_replaced_until_its_follower_has_it() {
    let (mut group, away) = without_the_third().await;
    compact(&mut group, 1, 30, 7).await;
    group.nodes.insert(3, away);
    // The follower counts as live once it has responded to a heartbeat.
    parts_to_the_third(&mut group, 4).await;
    let state = Bytes::from(vec![8; LEN]);
    let part = SnapshotPart::new(
        Snapshot::new(at(group.nodes[&1].state().term(), 35), LEN as u64, 0),
        0,
        state.slice(..10),
    );
    let mut core = group.nodes[&1].log().clone();
    assert!(core.state().followers().contains(&3));
    assert_eq!(core.compact(&part), Err(CompactError::Busy));
    let (state, _) = applied_by_the_third(&mut group, 41).await;
    assert_eq!(state, vec![7; LEN]);
    compact(&mut group, 1, 35, 8).await;
}

/// The receiver restarts with its old log and without the incomplete snapshot. It gets the snapshot from the beginning.
#[tokio::test(start_paused = true)]
async fn a_follower_restarted_mid_snapshot_keeps_its_log_and_starts_over() {
    let (mut group, away) = without_the_third().await;
    compact(&mut group, 1, 30, 7).await;
    let before = away.log().last();
    assert!(before.index > 0, "it has something");
    group.nodes.insert(3, away);
    parts_to_the_third(&mut group, 4).await;
    let store = group.nodes.remove(&3).unwrap().into_store();
    let back = Raft::new(config(3, 3), limits(), store).unwrap();
    assert_eq!((back.log().last(), back.log().snapshot()), (before, None));
    assert_eq!(back.log().durable(), before.index);
    group.nodes.insert(3, back);
    let after = parts_to_the_third(&mut group, 10).await;
    let all: Vec<u64> = (0..10).map(|part| part * LEN as u64 / 10).collect();
    assert_eq!(after, all, "the first question finds out");
    let (state, indices) = applied_by_the_third(&mut group, 41).await;
    assert_eq!(state, vec![7; LEN]);
    assert_eq!(indices, (31..=41).collect::<Vec<_>>());
}

/// A part of a snapshot of nine bytes.
fn part(snapshot: Snapshot, range: std::ops::Range<usize>) -> RaftMessage<u64> {
    let (offset, data) = (range.start as u64, &b"123456789"[range]);
    let part = SnapshotPart::new(snapshot, offset, Bytes::from_static(data));
    RaftMessage::InstallSnapshot(InstallSnapshot::new(LogHeader::new(5, 0), part))
}

fn arrived(said: &[(u64, RaftMessage<u64>)]) -> Vec<u64> {
    let acks = said.iter().filter_map(|(_, message)| match message {
        RaftMessage::InstallSnapshotResponse(InstallSnapshotResponse { received, .. }) => {
            Some(*received)
        }
        _ => None,
    });
    acks.collect()
}

/// The log takes entries, and the node can be elected, while a snapshot stays incomplete.
#[test]
fn an_incomplete_snapshot_leaves_the_log_unchanged() {
    let mut node = One::new(3).follow(2, 5);
    let append = node.append(at(0, 0), 2, entries(1, 5, 4));
    node.receive(2, append);
    let whole = Snapshot::new(at(5, 7), 9, 0xcbf4_3926);
    assert_eq!(arrived(&node.receive(2, part(whole, 0..3))), [3]);
    // Parts that are repeated, outdated or early.
    for (range, received) in [(0..3, 3), (6..9, 3), (3..6, 6), (3..6, 6), (0..9, 6)] {
        let said = node.receive(2, part(whole, range.clone()));
        assert_eq!(arrived(&said), [received], "{range:?}");
    }
    assert_eq!(
        (node.raft.last(), node.raft.commit(), node.raft.snapshot()),
        (at(5, 4), 2, None)
    );
    let append = node.append(at(5, 4), 5, entries(5, 5, 3));
    assert_eq!(acked(&node.receive(2, append)), [7]);
    assert_eq!((node.raft.last(), node.raft.commit()), (at(5, 7), 5));
    // The log has everything that is in the snapshot.
    assert_eq!(acked(&node.receive(2, part(whole, 6..9))), [7]);
    let node = node.restart();
    assert_eq!((node.raft.last(), node.raft.snapshot()), (at(5, 7), None));
    let mut node = node.lead();
    assert_eq!(node.propose(1), 9);
}

/// A snapshot with a wrong checksum is discarded, and can be sent again.
#[test]
fn a_corrupt_snapshot_is_discarded_and_can_be_sent_again() {
    let mut node = One::new(3).follow(2, 5);
    let append = node.append(at(0, 0), 2, entries(1, 5, 4));
    node.receive(2, append);
    let whole = Snapshot::new(at(5, 7), 9, 0xcbf4_3926);
    node.receive(2, part(whole, 0..3));
    let changed = SnapshotPart::new(whole, 3, Bytes::from_static(b"45678!"));
    let said = node.receive(
        2,
        RaftMessage::InstallSnapshot(InstallSnapshot::new(LogHeader::new(5, 0), changed)),
    );
    assert_eq!(arrived(&said), [0]);
    assert_eq!(
        (node.raft.last(), node.raft.stats().malformed),
        (at(5, 4), 1)
    );
    assert_eq!(arrived(&node.receive(2, part(whole, 0..6))), [6]);
    assert_eq!(acked(&node.receive(2, part(whole, 6..9))), [7]);
    let (kept, data) = node.store.snapshot().unwrap();
    assert_eq!((kept, &data[..]), (&whole, &b"123456789"[..]));
}

/// The first attempt still waits for the store when the second one arrives.
#[test]
fn a_snapshot_that_starts_over_is_stored_without_the_parts_of_its_first_attempt() {
    let mut node = One::new(3).follow(2, 5);
    let whole = Snapshot::new(at(5, 7), 9, 0xcbf4_3926);
    for (offset, data) in [(0, "12!"), (3, "456789"), (0, "123"), (3, "456789")] {
        let part = SnapshotPart::new(whole, offset, data.into());
        let install = InstallSnapshot::new(LogHeader::new(5, 0), part);
        node.take(2, RaftMessage::InstallSnapshot(install));
    }
    assert_eq!(acked(&node.settle()), [7]);
    let (kept, data) = node.store.snapshot().unwrap();
    assert_eq!((kept, &data[..]), (&whole, &b"123456789"[..]));
}

/// The parts may be what has filled the disk. A store discards them when it gets a part at offset 0.
#[test]
fn a_failed_flush_frees_the_space_of_an_unfinished_snapshot() {
    let mut node = One::new(3).follow(2, 5);
    let append = node.append(at(0, 0), 4, entries(1, 5, 4));
    node.receive(2, append);
    let whole = Snapshot::new(at(5, 4), 9, 0xcbf4_3926);
    let first = SnapshotPart::new(whole, 0, "123".into());
    node.raft.compact(&first).unwrap();
    node.begin_flush();
    node.raft.flush_failed(node.now);
    let write = node.raft.poll_write();
    assert!(
        matches!(&write, Some(Write::WriteSnapshot(part)) if part.offset == 0 && part.data.is_empty()),
        "{write:?}"
    );
}
