//! A node that crashes while it receives a snapshot.

use std::time::Duration;

use futures::StreamExt;
use streamraft::raft::{
    AppendEntries, Applied, DiskLog, InstallSnapshot, LogHeader, LogLimits, Raft, RaftMessage,
};
use streamraft::{Config, LogPosition, MembershipVersion, Message, MessageKind, MsgRouter, NodeId};
use tokio::time::timeout;

use crate::disk::tools::{CLUSTER, NodeFolder, batch, me, noise, parts, snapshot, when_free};

type Node = Raft<DiskLog, NodeId>;

const TERM: u64 = 5;

fn leader() -> NodeId {
    "b".parse().unwrap()
}

fn node(folder: &NodeFolder) -> Node {
    let store = when_free(|| DiskLog::open(&**folder, &me(), CLUSTER)).unwrap();
    let config = Config::new("a", ["a", "b"]).unwrap().cluster(CLUSTER);
    // The node must not campaign during the test.
    let config = config.election_timeout(Duration::from_secs(600));
    let limits = LogLimits::default().trailing(0);
    Raft::new(config, limits, store).unwrap()
}

fn head() -> LogHeader {
    let mut head = LogHeader::new(TERM, 0);
    head.cluster = streamraft::ClusterTag::new(CLUSTER);
    head
}

/// Receives a heartbeat from the leader, and then this message.
fn hear(node: &mut Node, message: RaftMessage) {
    let membership = node.state().hard_state().membership();
    let membership_version = membership.version.max(MembershipVersion::new(0, 1));
    let (round, succession) = (1, None);
    let mut heartbeat = Message::new(
        TERM,
        membership_version,
        MessageKind::Heartbeat {
            round,
            succession,
            lease_ms: 0,
        },
    );
    heartbeat.cluster = head().cluster;
    node.on_receive(leader(), heartbeat.into());
    node.on_receive(leader(), message);
}

/// The next response of the node: its matching index, or how many bytes of a snapshot it has.
async fn answer(node: &mut Node) -> (Option<u64>, Option<u64>) {
    let answer = async {
        loop {
            match node.next().await {
                Some(Ok(MsgRouter::ToNode(_, RaftMessage::AppendEntriesResponse(ack)))) => {
                    return (Some(ack.matched), None);
                }
                Some(Ok(MsgRouter::ToNode(_, RaftMessage::InstallSnapshotResponse(ack)))) => {
                    return (None, Some(ack.received));
                }
                Some(Err(failure)) => panic!("{failure}"),
                Some(_) => {}
                None => panic!("it goes on"),
            }
        }
    };
    let answer = timeout(support::PATIENCE, answer).await;
    answer.expect("it answers")
}

#[tokio::test]
#[cfg_attr(windows, ignore = "copies the locked file of an open log")]
async fn a_node_killed_mid_snapshot_keeps_its_log_and_starts_over() {
    let folder = NodeFolder::new();
    let mut raft = node(&folder);
    let entries = batch(1, 3, &vec![b"entry".to_vec(); 10]);
    let append = AppendEntries::new(head(), LogPosition::default(), 4, Some(entries));
    hear(&mut raft, RaftMessage::AppendEntries(append));
    assert_eq!(answer(&mut raft).await, (Some(10), None));

    let data = noise(500_000);
    let whole = snapshot(TERM, 20, &data);
    let parts = parts(whole, &data, 100_000);
    let send = |part: usize| {
        RaftMessage::InstallSnapshot(InstallSnapshot::new(head(), parts[part].clone()))
    };
    for killed_after in 1..=5_usize {
        for (number, part) in parts.iter().enumerate().take(killed_after.min(4)) {
            hear(&mut raft, send(number));
            if number == 0 && killed_after > 1 {
                // After its restart, the node first reports matching index 0.
                assert_eq!(answer(&mut raft).await, (Some(0), None));
            }
            assert_eq!(answer(&mut raft).await, (None, Some(part.end())));
        }
        if killed_after == 5 {
            break;
        }
        assert!(folder.names().contains(&"snapshot.part".to_owned()));
        // The files that a kill would leave now. The kill may also truncate the incomplete snapshot.
        let left = folder.copy();
        let part = std::fs::File::options()
            .write(true)
            .open(left.join("snapshot.part"))
            .unwrap();
        part.set_len(70_000 * killed_after as u64).unwrap();
        let mut back = node(&left);
        assert_eq!(left.names(), ["flushed", "journal", "log"], "tidied up");
        assert_eq!(back.log().last(), LogPosition::new(3, 10));
        assert_eq!(back.log().durable(), 10);
        assert_eq!((back.log().snapshot(), back.log().commit()), (None, 0));
        // The node can continue with entries instead of the snapshot.
        let more = batch(11, TERM, &[b"more".to_vec()]);
        let append = AppendEntries::new(head(), LogPosition::new(3, 10), 11, Some(more));
        hear(&mut back, RaftMessage::AppendEntries(append));
        // The first response covers the durable entries from before the kill.
        assert_eq!(answer(&mut back).await, (Some(10), None));
        assert_eq!(answer(&mut back).await, (Some(11), None));
        // The snapshot starts over.
        hear(&mut back, send(killed_after));
        assert_eq!(answer(&mut back).await, (None, Some(0)));
        drop(back);
        drop(raft);
        raft = node(&folder);
    }
    hear(&mut raft, send(4));
    assert_eq!(answer(&mut raft).await, (Some(20), None));
    drop(raft);

    // A complete snapshot survives a restart, and reaches the state machine.
    let mut raft = node(&folder);
    assert_eq!(raft.log().snapshot(), Some(&whole));
    let mut applied = raft.applied(0);
    let mut state = Vec::new();
    while state.len() < data.len() {
        let item = tokio::select! {
            item = applied.next() => item,
            _ = async { while raft.next().await.is_some() {} } => panic!("it goes on"),
        };
        let Some(Applied::Snapshot(part)) = item else {
            panic!("{item:?}");
        };
        assert_eq!(part.offset, state.len() as u64);
        state.extend_from_slice(&part.data);
    }
    assert!(state == data);
}
