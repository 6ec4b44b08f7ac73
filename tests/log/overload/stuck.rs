//! Followers that need a snapshot and are slow or stuck. They cost the leader a bounded amount of disk space, and get no part twice.

use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use streamraft::raft::{
    CompactError, InstallSnapshot, InstallSnapshotResponse, LogHeader, LogLimits, MemoryLog,
    RaftMessage, Snapshot, SnapshotPart,
};

use streamraft::sim::{Cluster, LogInput, LogNode, World};

use crate::ms;
use crate::protocol::one::{One, at};
use support::seeds::seeds;

const LEN: u64 = 100;

const LIMIT: Duration = Duration::from_secs(30);

/// A snapshot of the entries up to `index`, in one part.
fn snapshot(index: u64) -> SnapshotPart {
    let data = Bytes::from(vec![7; LEN as usize]);
    let snapshot = Snapshot::new(at(1, index), LEN, crc32fast::hash(&data));
    SnapshotPart::new(snapshot, 0, data)
}

/// Node 1 leads, and node 3 has all entries. Node 2 is alive, and needs the snapshot of the first ten entries.
fn leader(limits: LogLimits) -> One {
    let mut node = One::with(3, MemoryLog::new(), limits).lead();
    write(&mut node, 9);
    node.raft.compact(&snapshot(10)).unwrap();
    node.settle();
    let conflict = node.refusal(10, at(0, 0));
    node.receive(2, conflict);
    let said = node.wait(ms(40));
    node.answer_heartbeats(2, &said);
    node
}

/// Commits entries of 15 bytes each.
fn write(node: &mut One, count: u64) {
    for _ in 0..count {
        node.raft.propose(b"0123456789").unwrap();
    }
    node.settle();
    let ack = node.ack(node.raft.last().index);
    node.receive(3, ack);
}

/// The parts that node 2 gets while nobody responds.
fn sent(node: &mut One, heartbeats: u32) -> Vec<InstallSnapshot> {
    let mut cx = Context::from_waker(Waker::noop());
    let mut sent = Vec::new();
    for _ in 0..=heartbeats * 4 {
        node.raft.read_from(&mut node.store, &mut cx).unwrap();
        let said = node.wait(ms(10));
        node.answer_heartbeats(2, &said);
        node.answer_heartbeats(3, &said);
        sent.extend(said.into_iter().filter_map(|(to, message)| match message {
            RaftMessage::InstallSnapshot(install) if to == 2 => Some(install),
            _ => None,
        }));
    }
    sent
}

fn offsets(sent: &[InstallSnapshot]) -> Vec<u64> {
    let parts = sent.iter().filter(|it| !it.part.data.is_empty());
    parts.map(|it| it.part.offset).collect()
}

/// Node 2 has received this many bytes, and responds to a message of this attempt.
fn respond(node: &mut One, received: u64, attempt: u32, is_incomplete: bool) {
    let header = LogHeader::new(1, 0);
    let mut response = InstallSnapshotResponse::new(header, snapshot(10).snapshot, received);
    (response.attempt, response.is_incomplete) = (attempt, is_incomplete);
    node.take(2, RaftMessage::InstallSnapshotResponse(response));
}

#[test]
fn snapshot_parts_are_pipelined_and_resent_only_if_lost() {
    let limits = LogLimits::default().trailing(0).cache(0);
    let mut node = leader(limits.message(10).window(40));
    let asked = sent(&mut node, 3);
    assert!(asked.len() >= 3, "an answer can be lost: {asked:?}");
    assert_eq!(offsets(&asked), support::NONE, "it may have some");

    respond(&mut node, 10, 0, false);
    // A slow link: many heartbeats pass before the first response.
    let first = sent(&mut node, 20);
    assert_eq!(
        offsets(&first),
        [10, 20, 30, 40],
        "as many as the window has"
    );
    assert!(first.len() >= 20, "the follower is asked about losses");
    let attempt = first[0].attempt;
    respond(&mut node, 30, attempt, false);
    assert_eq!(offsets(&sent(&mut node, 5)), [50, 60]);

    // The part at 40 is lost. The parts after it were on their way, and the follower misses it at each of them.
    respond(&mut node, 40, attempt, true);
    let again = sent(&mut node, 5);
    assert_eq!(offsets(&again), [40, 50, 60, 70]);
    respond(&mut node, 40, attempt, true);
    respond(&mut node, 60, attempt, false);
    assert_eq!(offsets(&sent(&mut node, 5)), support::NONE, "outdated");
    respond(&mut node, 40, again[0].attempt, true);
    assert_eq!(offsets(&sent(&mut node, 5)), [40, 50, 60, 70], "lost again");
}

/// A follower with a full disk stopped the whole cluster: the leader's disk filled up, because it waited for the follower.
#[test]
fn a_follower_stuck_on_a_snapshot_does_not_block_compaction() {
    for trailing in [0, 500] {
        let mut node = leader(LogLimits::default().trailing(trailing).cache(0));
        let (mut refused, mut compacted, mut most) = (0, 0, 0);
        for _ in 0..200 {
            write(&mut node, 2);
            sent(&mut node, 1);
            match node.raft.compact(&snapshot(node.raft.commit())) {
                Err(CompactError::Busy) => refused += 1,
                done => {
                    done.unwrap();
                    compacted += 1;
                }
            }
            node.settle();
            most = most.max(15 * (node.raft.last().index - node.raft.purged().index));
        }
        // With some trailing, the follower needs only entries.
        assert_eq!(refused > 100, trailing == 0, "it waits a little: {refused}");
        assert!(compacted > 10, "{compacted}");
        let bound = 2 * LEN.max(trailing) + 100;
        assert!(most < bound, "{most} bytes, not {bound}");
    }
}

/// The snapshot has arrived, and the link is slow. If the leader removed the entries after it, the follower would need another snapshot,
/// and then another one.
#[test]
fn compaction_keeps_entries_that_a_follower_is_reading() {
    let limits = LogLimits::default().trailing(1).cache(0);
    for reads in [false, true] {
        let mut node = leader(limits);
        write(&mut node, 4);
        if reads {
            let ack = node.ack(10);
            node.receive(2, ack);
        }
        // Too many for a leader that waits for a snapshot on its way.
        write(&mut node, 4);
        node.raft.compact(&snapshot(node.raft.commit())).unwrap();
        node.settle();
        let kept = node.raft.last().index - node.raft.purged().index;
        assert_eq!(
            kept,
            if reads { 6 } else { 0 },
            "as many bytes as the snapshot"
        );
    }
}

/// Reading a purged entry from the store would fail, and that would stop the leader.
#[test]
fn a_follower_whose_next_entry_is_purged_gets_the_snapshot() {
    let limits = LogLimits::default().trailing(0).cache(0).window(1);
    let mut node = One::with(3, MemoryLog::new(), limits).lead();
    let said = node.wait(ms(40));
    node.answer_heartbeats(2, &said);
    let ack = node.ack(1);
    node.receive(2, ack);
    // Entry 2 fills the window of node 2, so entry 3 is the next one to send.
    write(&mut node, 1);
    write(&mut node, 1);
    node.raft.compact(&snapshot(3)).unwrap();
    node.begin_flush();
    node.raft.flushed();
    assert_eq!(node.store.purged().index, 3);
    let first = sent(&mut node, 1).first().map(|it| it.part.snapshot);
    assert_eq!(first, Some(snapshot(3).snapshot));
}

/// The disk of one node writes no more. The others go on, and their logs stay small.
#[test]
fn a_quorum_commits_and_compacts_while_one_disk_is_stalled() {
    for seed in seeds(5) {
        let mut cluster = Cluster::logs(1..=3_u64).build(seed).unwrap();
        let leader = cluster.settle(LIMIT).unwrap();
        let stuck = leader % 3 + 1;
        cluster.stall(&stuck, Duration::from_secs(3_600));
        for round in 0..60 {
            let leader = cluster.settle(LIMIT).unwrap();
            let before = cluster.world().node(&leader).unwrap().raft().commit();
            cluster
                .ask(&leader, LogInput::ProposeMany(round, 3))
                .unwrap();
            let commits = |world: &World<LogNode<u64>>| {
                let mut nodes = world.running();
                nodes.any(|(_, node)| node.raft().commit() > before)
            };
            let took = cluster.run_until(LIMIT, commits).unwrap();
            assert!(took.is_some(), "seed {seed}, round {round}");
            for id in (1..=3).filter(|id| *id != stuck) {
                cluster.ask(&id, LogInput::Compact).unwrap();
                cluster.run(ms(20)).unwrap();
                let log = cluster.world().node(&id).unwrap().raft();
                let snapshot = log.snapshot().map_or(0, |snapshot| snapshot.len);
                // An entry has at least 13 bytes. The snapshot can be one round old.
                let most = 2 * snapshot.max(log.limits().get_trailing()) / 13 + 60;
                let kept = log.last().index - log.purged().index;
                assert!(
                    kept <= most,
                    "seed {seed}, round {round}: {kept} of {most} entries"
                );
            }
        }
    }
}
