//! Mistakes of callers and limits out of range. Each is an error that names the mistake, and the node continues.

use bytes::Bytes;
use futures::{FutureExt, SinkExt};
use streamraft::raft::{
    Applied, ClientError, CompactError, LogLimits, MemoryLog, Raft, Recovered, Replication,
    Snapshot, SnapshotPart, StartError,
};
use streamraft::{Command, Config, Error, Inbound};

use crate::ms;
use crate::node::{Group, Troubled, config};
use crate::protocol::one::{One, at};

const AT_ONCE: usize = LogLimits::MAX_AT_ONCE;
const MOST: u64 = LogLimits::MAX_BYTES;

#[test]
fn invalid_limits_are_refused_with_name_value_and_rule() {
    let with = LogLimits::default();
    let at_once = format!("it must be from 1 to {AT_ONCE} bytes");
    let some = format!("it must be from 1 to {MOST} bytes");
    let cases = [
        (with.proposal(0), "proposal: 0", &*at_once),
        (
            with.proposal(AT_ONCE + 1),
            "proposal: 1073741697",
            &*at_once,
        ),
        (
            with.proposal(usize::MAX),
            "proposal: 18446744073709551615",
            &*at_once,
        ),
        (with.message(0), "message: 0", &*at_once),
        (with.message(AT_ONCE + 1), "message: 1073741697", &*at_once),
        (with.uncommitted(0).window(0), "uncommitted: 0", &*some),
        (
            with.uncommitted(MOST + 1),
            "uncommitted: 1099511627777",
            &*some,
        ),
        (
            with.uncommitted(u64::MAX).window(u64::MAX),
            "uncommitted: 18446744073709551615",
            &*some,
        ),
        (
            with.window(1001).uncommitted(1000),
            "window: 1001",
            "it must be at most uncommitted (1000)",
        ),
        (
            with.window(u64::MAX),
            "window: 18446744073709551615",
            "it must be at most uncommitted (67108864)",
        ),
        (
            with.cache(MOST + 1),
            "cache: 1099511627777",
            "it must be from 0 to 1099511627776 bytes",
        ),
        (
            with.cache(u64::MAX),
            "cache: 18446744073709551615",
            "it must be from 0 to 1099511627776 bytes",
        ),
    ];
    for (limits, value, rule) in cases {
        let refused = Raft::new(config(1, 3), limits, MemoryLog::new()).unwrap_err();
        assert_eq!(refused.to_string(), format!("{value}: {rule}"));
        assert!(matches!(refused, StartError::Limit { .. }), "{refused:?}");
        let now = std::time::Instant::now();
        let core = Replication::new(
            config(1, 3).first_term(1),
            limits,
            Recovered::default(),
            now,
        );
        assert_eq!(core.unwrap_err(), refused);
        assert_eq!(limits.check(), Err(refused));
    }
    let error = Raft::new(
        Config::with_id(1, 2..=3).unwrap_or_else(|_| config(1, 3).heartbeat_interval(ms(0))),
        with,
        MemoryLog::new(),
    );
    assert!(matches!(error, Err(StartError::Config(_))));
}

/// Limits at the ends of their ranges work: entries are committed, and a node that was away catches up.
#[tokio::test(start_paused = true)]
async fn limits_at_the_edges_of_their_ranges_work() {
    let with = LogLimits::default();
    for (what, limits) in [
        ("the least proposal", with.proposal(1)),
        ("the greatest proposal", with.proposal(AT_ONCE)),
        ("the least message", with.message(1)),
        ("the greatest message", with.message(AT_ONCE)),
        ("no window", with.window(0)),
        ("the least uncommitted", with.uncommitted(1).window(1)),
        (
            "the greatest",
            with.uncommitted(MOST).window(MOST).cache(MOST),
        ),
        ("no cache", with.cache(0)),
        ("none trailing", with.trailing(0)),
        ("all trailing", with.trailing(u64::MAX)),
    ] {
        let mut group = Group::new(3, limits);
        group.run(ms(100)).await;
        let away = group.nodes.remove(&3).unwrap();
        let client = group.client(1);
        for _ in 0..20 {
            let taken = group.until(client.propose("x")).await;
            assert!(taken.is_ok(), "{what}: {taken:?}");
        }
        assert_eq!(
            group.until(client.compact(15, "state")).await,
            Ok(()),
            "{what}"
        );
        let purged = group.nodes[&1].log().purged().index;
        let trailing = limits.get_trailing();
        assert_eq!(purged, 15_u64.saturating_sub(trailing), "{what}");
        group.nodes.insert(3, away);
        group.run(ms(5_000)).await;
        assert_eq!(group.nodes[&3].log().last().index, 21, "{what}");
        assert_eq!(group.nodes[&3].log().commit(), 21, "{what}");
    }
}

#[test]
fn a_leader_accepts_proposals_up_to_the_uncommitted_limit() {
    // Each entry has 6 bytes.
    let limits = LogLimits::default().window(60).uncommitted(60);
    let mut node = One::with(3, MemoryLog::new(), limits).lead();
    for _ in 0..2 {
        let ack = node.ack(node.raft.last().index);
        node.receive(2, ack);
        node.propose(10);
        assert_eq!(node.raft.propose(b"x"), Err(ClientError::Busy));
        node.settle();
    }
}

fn refused<T: std::fmt::Debug>(outcome: Result<T, ClientError<u64>>) -> String {
    outcome.unwrap_err().to_string()
}

#[tokio::test(start_paused = true)]
async fn an_oversized_proposal_is_refused_with_its_length_and_limit() {
    let mut group = Group::new(3, LogLimits::default().proposal(100));
    group.run(ms(100)).await;
    // Every node refuses the proposal, since every leader would.
    for id in [1, 2] {
        let client = group.client(id);
        let outcome = group.until(client.propose(vec![7; 101])).await;
        assert_eq!(outcome, Err(ClientError::TooLarge { len: 101, max: 100 }));
        assert_eq!(
            refused(outcome),
            "proposal of 101 bytes: it must be at most 100 bytes; split it, or raise LogLimits::proposal"
        );
    }
    let client = group.client(1);
    assert!(group.until(client.propose(vec![7; 100])).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn an_empty_proposal_is_applied_like_any_other() {
    let mut group = Group::new(3, LogLimits::default());
    let mut streams = [1, 2, 3].map(|id| group.nodes.get_mut(&id).unwrap().applied(0));
    group.run(ms(100)).await;
    let client = group.client(1);
    let proposing = async { client.propose(Bytes::new()).await };
    let applying = async {
        let mut seen = Vec::new();
        for stream in &mut streams {
            seen.push(futures::StreamExt::next(stream).await);
            let _ = futures::StreamExt::next(stream).now_or_never();
        }
        seen
    };
    let both = async { tokio::join!(proposing, applying) };
    let (index, seen) = group.until(both).await;
    let index = index.unwrap();
    for item in seen {
        let Some(Applied::Entry(entry)) = item else {
            panic!("{item:?}");
        };
        assert_eq!((entry.index, entry.data.len()), (index, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_non_leader_refuses_requests_and_names_the_known_leader() {
    let mut group = Group::new(3, LogLimits::default());
    let client = group.client(2);
    let nobody = "this node is not the leader and does not know the leader";
    assert_eq!(refused(group.until(client.propose("x")).await), nobody);
    assert_eq!(refused(group.until(client.read()).await), nobody);
    group.run(ms(100)).await;
    for outcome in [
        group.until(client.propose("x")).await,
        group.until(client.read()).await,
    ] {
        let error = outcome.unwrap_err();
        assert_eq!(error.leader(), Some(&1));
        assert_eq!(error.to_string(), "this node is not the leader; ask 1");
    }
}

/// Requests, commands and messages after a stop.
#[tokio::test(start_paused = true)]
async fn a_stopped_raft_node_refuses_all_requests_without_hanging() {
    let mut group = Group::new(1, LogLimits::default());
    group.run(ms(500)).await;
    let client = group.client(1);
    group.until(client.propose("x")).await.unwrap();
    let log = {
        let node = group.nodes.get_mut(&1).unwrap();
        node.stop();
        node.stop();
        assert_eq!(node.transfer(2), Err(Error::Stopped));
        let fed = node.send(Inbound::FromSelf(Command::Resign));
        assert_eq!(fed.now_or_never(), Some(Err(Error::Stopped)));
        let before = (*node.log().stats(), node.log().last());
        let message = One::new(3).ack(1);
        let fed = node.send(Inbound::FromNode(2, message.clone()));
        assert_eq!(fed.now_or_never(), Some(Err(Error::Stopped)));
        node.on_receive(2, message);
        assert_eq!((*node.log().stats(), node.log().last()), before);
        assert_eq!(node.close().now_or_never(), Some(Ok(())));
        Error::Stopped.to_string()
    };
    assert!(log.contains("stopped"), "{log}");
    // Before the node is polled to its end, and after.
    for _ in 0..2 {
        assert_eq!(
            refused(group.until(client.propose("y")).await),
            "the node has stopped"
        );
        assert_eq!(
            refused(group.until(client.read()).await),
            "the node has stopped"
        );
        let kept = group.until(client.compact(1, "state")).await;
        assert_eq!(kept.unwrap_err().to_string(), "the node has stopped");
        group.run(ms(10)).await;
        assert_eq!(group.ended, [1]);
    }
    // A node that was dropped without a stop.
    let node: Raft<Troubled, u64> =
        Raft::new(config(1, 1), LogLimits::default(), Troubled::default()).unwrap();
    let client = node.client();
    drop(node);
    assert_eq!(client.propose("x").await, Err(ClientError::Stopped));
    assert_eq!(client.read().await, Err(ClientError::Stopped));
    assert_eq!(client.compact(1, "x").await, Err(CompactError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn compact_at_an_invalid_index_names_the_valid_range() {
    let limits = LogLimits::default().trailing(0).message(100);
    let mut group = Group::new(3, limits);
    group.run(ms(100)).await;
    let client = group.client(1);
    for _ in 0..20 {
        group.until(client.propose("x")).await.unwrap();
    }
    group.run(ms(100)).await;
    // On the leader and on a follower.
    for id in [1, 2] {
        let client = group.client(id);
        let state = || Bytes::from(vec![7; 1_000]);
        let position = |index, installed| {
            Err(CompactError::Position {
                index,
                installed,
                commit: 21,
            })
        };
        for index in [0, 22, u64::MAX] {
            let kept = group.until(client.compact(index, state())).await;
            assert_eq!(kept, position(index, 0), "node {id}");
        }
        assert_eq!(group.until(client.compact(15, state())).await, Ok(()));
        for index in [0, 14, 15, 22] {
            let kept = group.until(client.compact(index, state())).await;
            assert_eq!(kept, position(index, 15), "node {id}");
        }
        assert_eq!(
            position(22, 15).unwrap_err().to_string(),
            "snapshot ends at entry 22: it must end after entry 15 (the end of the installed snapshot), but not after entry \
             21 (the last committed one)"
        );
        assert_eq!(group.nodes[&id].log().purged().index, 15);
        // An empty state.
        assert_eq!(group.until(client.compact(16, "")).await, Ok(()));
        assert_eq!(group.nodes[&id].log().purged().index, 16);
    }
}

/// The parts of a snapshot, written by hand.
#[test]
fn out_of_order_snapshot_parts_are_refused_and_the_log_is_kept() {
    let mut node = One::new(1).lead();
    node.propose(9);
    node.settle();
    let whole = Snapshot::new(at(1, 5), 9, 0xcbf4_3926);
    let part = |snapshot, offset, data: &'static [u8]| {
        SnapshotPart::new(snapshot, offset, Bytes::from_static(data))
    };
    let other = Snapshot::new(at(1, 6), 9, 0xcbf4_3926);
    let far = Snapshot::new(at(1, 5), u64::MAX, 1);
    let wrong = [
        part(whole, 3, b"456"),
        part(whole, u64::MAX, b"9"),
        part(whole, 0, b"1234567890"),
        part(whole, 0, b""),
        part(far, u64::MAX - 1, b"456"),
    ];
    for part in &wrong {
        assert_eq!(
            node.raft.compact(part),
            Err(CompactError::Order),
            "{part:?}"
        );
        node.settle();
    }
    // While a snapshot is incomplete.
    assert_eq!(node.raft.compact(&part(whole, 0, b"123")), Ok(()));
    let next = part(whole, 3, b"456789");
    assert_eq!(
        node.raft.compact(&next),
        Err(CompactError::Busy),
        "the first is not written"
    );
    node.settle();
    for part in wrong.iter().skip(1).chain([&part(other, 3, b"456789")]) {
        assert_eq!(
            node.raft.compact(part),
            Err(CompactError::Order),
            "{part:?}"
        );
        node.settle();
    }
    let changed = part(whole, 3, b"45678!");
    assert_eq!(node.raft.compact(&changed), Err(CompactError::Checksum));
    assert_eq!(node.raft.snapshot(), None);
    for wrong in [at(2, 5), at(0, 5), at(u64::MAX, 5)] {
        let wrong = part(Snapshot::new(wrong, 9, 1), 0, b"123");
        let refused = node.raft.compact(&wrong).unwrap_err();
        assert!(
            matches!(refused, CompactError::Position { .. }),
            "another term: {refused}"
        );
    }
    assert_eq!(node.raft.compact(&part(whole, 0, b"123456789")), Ok(()));
    node.settle();
    assert_eq!(node.raft.snapshot(), Some(&whole));
    let node = node.restart();
    assert_eq!(node.raft.snapshot(), Some(&whole));
    assert_eq!(node.raft.last(), at(1, 10));
}
