//! Disks that hang, fail, are full or old, and snapshots.

use super::troubled::Cause;
use super::*;

#[tokio::test(start_paused = true)]
async fn proposals_and_reads_do_not_wait_for_a_snapshot_write() {
    let mut group = Group::new(3, LogLimits::default().message(100));
    group.run(ms(100)).await;
    let client = group.client(1);
    let index = group.until(client.propose("x")).await.unwrap();
    let trouble = Rc::clone(&group.nodes[&1].store().trouble);
    trouble.borrow_mut().stalls = true;
    let mut compacting = Box::pin(client.compact(index, vec![0; 3 << 20]));
    group.run(ms(5)).await;
    assert_eq!(futures::poll!(&mut compacting), Poll::Pending);
    group.run(ms(5)).await;
    assert_eq!(
        group.until(client.compact(index, vec![1; 10])).await,
        Err(CompactError::Busy)
    );
    // The disks of the other two nodes are a quorum.
    assert_eq!(group.until(client.propose("y")).await, Ok(index + 1));
    assert_eq!(group.until(client.read()).await, Ok(index + 1));
    assert_eq!(futures::poll!(&mut compacting), Poll::Pending);
    trouble.borrow_mut().stalls = false;
    assert_eq!(group.until(compacting).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_given_up_if_its_only_part_finds_the_disk_full() {
    let mut group = Group::new(1, LogLimits::default());
    group.run(ms(200)).await;
    let (client, trouble) = (group.client(1), Rc::clone(&group.nodes[&1].store().trouble));
    trouble.borrow_mut().fails = Some(LogStoreError::Full);
    let mut compacting = pin!(client.compact(1, vec![7; 100_000]));
    assert!(futures::poll!(&mut compacting).is_pending());
    group.run(ms(10)).await;
    trouble.borrow_mut().fails = None;
    assert_eq!(group.until(compacting).await, Err(CompactError::Full));
}

#[tokio::test(start_paused = true)]
async fn a_nearly_full_disk_refuses_a_snapshot_that_does_not_fit() {
    let mut group = Group::new(1, LogLimits::default());
    group.nodes[&1].store().trouble.borrow_mut().room_left = Some(1_000);
    group.run(ms(200)).await;
    let client = group.client(1);
    for (len, result) in [(1_001, Err(CompactError::Full)), (1_000, Ok(()))] {
        assert_eq!(group.until(client.compact(1, vec![7; len])).await, result);
    }
}

#[tokio::test(start_paused = true)]
async fn a_nearly_full_disk_keeps_no_trailing_entries_unless_purging_is_disabled() {
    for (trailing, purged) in [(1 << 20, 2), (u64::MAX, 0)] {
        let mut group = Group::new(1, LogLimits::default().trailing(trailing));
        group.run(ms(200)).await;
        let client = group.client(1);
        let index = group.until(client.propose("x")).await.unwrap();
        group.until(client.compact(index, "state")).await.unwrap();
        assert_eq!(group.nodes[&1].store().log.purged().index, 0);
        group.nodes[&1].store().trouble.borrow_mut().room_left = Some(1_000);
        group.until(client.propose("y")).await.unwrap();
        group.run(ms(100)).await;
        assert_eq!(group.nodes[&1].store().log.purged().index, purged);
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_keeps_the_parts_of_the_leaders_snapshot() {
    let limits = LogLimits::default().trailing(0).cache(0).message(1_000);
    let mut group = Group::new(3, limits);
    group.run(ms(100)).await;
    let (behind, client) = (group.nodes.remove(&3).unwrap(), group.client(1));
    let index = group.until(client.propose("x")).await.unwrap();
    group.run(ms(1_000)).await;
    let compacted = group.until(client.compact(index, vec![7; 50_000])).await;
    assert_eq!(compacted, Ok(()));
    let trouble = Rc::clone(&behind.store().trouble);
    group.nodes.insert(3, behind);
    group.slow = Some(SlowLink::new(3, 50));
    group.run(ms(500)).await;
    trouble.borrow_mut().fails = Some(LogStoreError::Full);
    group.run(ms(100)).await;
    trouble.borrow_mut().fails = None;
    assert!(!group.failures.is_empty() && group.nodes[&3].log().snapshot().is_none());
    group.run(ms(3_000)).await;
    let (_, data) = group.nodes[&3].store().log.snapshot().unwrap();
    assert_eq!(*data, vec![7; 50_000]);
}

/// openraft#1795: a failed read was taken for the end of the log.
#[tokio::test(start_paused = true)]
async fn openraft_1795_a_failed_log_read_ends_the_node() {
    let mut group = Group::new(3, LogLimits::default().cache(0));
    group.run(ms(100)).await;
    let client = group.client(1);
    for _ in 0..5 {
        group.until(client.propose("x")).await.unwrap();
    }
    // A new state machine needs entries that are no longer in memory.
    let mut applied = group.nodes.get_mut(&1).unwrap().applied(0);
    let trouble = Rc::clone(&group.nodes[&1].store().trouble);
    trouble.borrow_mut().fails = Some(LogStoreError::Damaged);
    group.run(ms(1_000)).await;
    assert!(matches!(
        group.failures[..],
        [(1, LogStoreError::Damaged(_))]
    ));
    assert_eq!(group.ended, [1]);
    assert_eq!(
        applied.next().now_or_never(),
        Some(None),
        "nothing comes of it"
    );
    assert_eq!(client.propose("x").await, Err(ClientError::Stopped));
    assert!(group.leader().is_some_and(|leader| leader != 1));
}

#[tokio::test(start_paused = true)]
async fn a_stopped_node_waits_for_a_slow_flush_but_not_for_one_that_hangs() {
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    let mut group = Group::new(3, LogLimits::default());
    group.run(ms(100)).await;
    group.nodes[&1].store().trouble.borrow_mut().stalls = true;
    group.nodes[&2].store().trouble.borrow_mut().flush_time = ms(1_000);
    let _ = group.client(1).propose("x").now_or_never();
    group.run(ms(1)).await;
    group.nodes.values_mut().for_each(Raft::stop);
    while group.ended.len() < 2 {
        group.run(ms(100)).await;
    }
    assert_eq!(group.ended, [3, 2]);
    let hanging = group.nodes.remove(&1).unwrap();
    group.until(hanging.count()).await;
    assert_eq!(traced.count("without waiting for the last write"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_node_stops_although_its_disk_is_full() {
    let mut group = Group::new(1, LogLimits::default());
    group.run(ms(200)).await;
    let client = group.client(1);
    let trouble = Rc::clone(&group.nodes[&1].store().trouble);
    trouble.borrow_mut().fails = Some(LogStoreError::Full);
    let _ = client.propose("x").now_or_never();
    group.run(ms(1_000)).await;
    assert!(group.ended.is_empty(), "there may be room again");
    group.nodes.get_mut(&1).unwrap().stop();
    group.run(ms(1_000)).await;
    assert_eq!(group.ended, [1]);
}

#[tokio::test(start_paused = true)]
async fn two_forwards_outlast_a_full_disk_and_end_with_any_other_error() {
    use streamraft::transport::{Adapter, Both};

    let (traced, _guard) = support::traces::listen(tracing::Level::ERROR);
    let node = Raft::new(config(1, 1), LogLimits::default(), Troubled::default()).unwrap();
    let (client, trouble) = (node.client(), Rc::clone(&node.store().trouble));
    let node = node.stop_on(std::future::pending::<()>());
    let nothing = futures::stream::pending::<Result<_, String>>();
    let transport = Both::new(nothing, futures::sink::drain());
    let (to_peers, from_peers) = Adapter::new(&node, transport).split();
    let (to_node, from_node) = node.split();
    let story = async {
        let full: fn(Cause) -> LogStoreError = LogStoreError::Full;
        sleep(ms(1_000)).await;
        for fails in [Some(full), None, Some(LogStoreError::Broken)] {
            trouble.borrow_mut().fails = fails;
            sleep(ms(1_000)).await;
            assert_eq!(client.propose("x").await.is_ok(), fails.is_none());
            assert!(traced.count("the log store has failed") > 0);
        }
    };
    let (outgoing, incoming) = (from_node.forward(to_peers), from_peers.forward(to_node));
    let ended = tokio::join!(outgoing, incoming, story);
    assert!(matches!(ended, (Err(LogStoreError::Broken(_)), Ok(()), ())));
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_full_disk_steps_down_and_later_catches_up() {
    let (traced, _guard) = support::traces::listen(tracing::Level::INFO);
    let mut group = Group::new(3, LogLimits::default());
    group.run(ms(100)).await;
    let trouble = Rc::clone(&group.nodes[&1].store().trouble);
    trouble.borrow_mut().fails = Some(LogStoreError::Full);
    let client = group.client(1);
    let outcome = group.until(client.propose("x")).await;
    assert!(
        matches!(outcome, Err(ClientError::Unknown { .. })),
        "{outcome:?}"
    );
    group.run(ms(1_000)).await;
    let leader = group.leader().expect("another one leads");
    assert_ne!(leader, 1);
    assert!(
        group
            .failures
            .iter()
            .all(|failure| matches!(failure, (1, LogStoreError::Full(_))))
    );
    let tries = group.failures.len();
    assert!(
        (2..20).contains(&tries),
        "it tries again now and then: {tries}"
    );
    let told = traced.count("the log store has failed");
    assert_eq!(
        told,
        tries.ilog2() as usize + 1,
        "ever more rarely: {:#?}",
        traced.lines()
    );
    assert_eq!(traced.count("stepped down: resigned node=1"), 1);
    trouble.borrow_mut().fails = None;
    let client = group.client(leader);
    let index = group.until(client.propose("y")).await.unwrap();
    group.run(ms(500)).await;
    assert_eq!(group.nodes[&1].log().commit(), index, "it has caught up");
    assert_eq!(group.nodes[&1].log().durable(), index);
    assert_eq!(traced.count("the log store has recovered"), 1);
}

/// The node has forgotten the commit index that its leader has announced, and there are no new proposals.
#[tokio::test(start_paused = true)]
async fn a_restarted_follower_learns_the_commit_index() {
    let mut group = Group::new(3, LogLimits::default());
    group.run(ms(100)).await;
    let client = group.client(1);
    let index = group.until(client.propose("x")).await.unwrap();
    group.run(ms(100)).await;
    let node = group.nodes.remove(&3).unwrap();
    assert_eq!(node.log().commit(), index);
    let node = Raft::new(config(3, 3), LogLimits::default(), node.into_store()).unwrap();
    assert_eq!((node.log().commit(), node.log().durable()), (0, index));
    group.nodes.insert(3, node);
    group.run(ms(100)).await;
    assert_eq!(group.leader(), Some(1), "of the same term");
    assert_eq!(group.nodes[&3].log().commit(), index);
}

/// An operator has restored an older copy of the folder. The leader still counted the lost entries as stored
/// (etcd-io/etcd#13509).
#[tokio::test(start_paused = true)]
async fn a_follower_restored_from_an_old_disk_copy_catches_up() {
    let mut group = Group::new(3, LogLimits::default());
    group.run(ms(100)).await;
    let client = group.client(1);
    group.until(client.propose("x")).await.unwrap();
    group.run(ms(100)).await;
    let copy = Troubled {
        log: group.nodes[&3].store().log.clone(),
        ..Troubled::default()
    };
    for _ in 0..20 {
        group.until(client.propose("y")).await.unwrap();
    }
    group.run(ms(100)).await;
    let last = group.nodes[&3].log().last();
    group.nodes.remove(&3);
    let back = Raft::new(config(3, 3), LogLimits::default(), copy).unwrap();
    assert!(back.log().last() < last);
    group.nodes.insert(3, back);
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    group.run(ms(500)).await;
    let log = group.nodes[&3].log();
    assert_eq!((log.last(), log.commit()), (last, last.index));
    assert_eq!(
        traced.count("is missing entries that it has acknowledged"),
        1
    );

    // A start script that restores the copy each time must not flood the leader's log.
    let copy = group.nodes[&3].store().log.clone();
    group.until(client.propose("z")).await.unwrap();
    for _ in 0..30 {
        group.run(ms(500)).await;
        let store = Troubled {
            log: copy.clone(),
            ..Troubled::default()
        };
        let back = Raft::new(config(3, 3), LogLimits::default(), store).unwrap();
        group.nodes.insert(3, back);
    }
    assert_eq!(traced.count("is missing entries"), 16);
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_hangs_is_replaced_and_nothing_is_lost() {
    let mut group = Group::new(3, LogLimits::default());
    group.run(ms(100)).await;
    let client = group.client(1);
    group.until(client.propose("x")).await.unwrap();
    let trouble = Rc::clone(&group.nodes[&1].store().trouble);
    trouble.borrow_mut().stalls = true;
    // The other two nodes have the entry on disk.
    let index = group.until(client.propose("y")).await.unwrap();
    for _ in 0..100 {
        group.run(ms(10)).await;
    }
    let leader = group.leader().expect("another one leads");
    assert_ne!(leader, 1);
    assert!(group.nodes[&leader].log().commit() > index);
}

/// The leader's process was suspended during a flush.
#[tokio::test(start_paused = true)]
async fn a_leader_that_stood_still_does_not_blame_its_log_store() {
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    let mut group = Group::new(3, LogLimits::default());
    group.run(ms(100)).await;
    let trouble = Rc::clone(&group.nodes[&1].store().trouble);
    trouble.borrow_mut().stalls = true;
    let client = group.client(1);
    group.until(client.propose("x")).await.unwrap();
    tokio::time::advance(ms(12_000)).await;
    group.run(ms(10)).await;
    trouble.borrow_mut().stalls = false;
    group.run(ms(1_000)).await;
    assert!(group.leader().is_some());
    assert_eq!(traced.count("stalled"), 1, "{:#?}", traced.lines());
    assert_eq!(traced.count("the log store"), 0, "{:#?}", traced.lines());
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_purges_the_log_and_brings_a_follower_up_to_date() {
    let limits = LogLimits::default().trailing(12).cache(0).message(100);
    let mut group = Group::new(3, limits);
    group.run(ms(100)).await;
    let behind = group.nodes.remove(&3).unwrap();
    let client = group.client(1);
    for number in 0..50_u8 {
        group.until(client.propose(vec![number])).await.unwrap();
    }
    group.run(ms(1_000)).await;
    let state = Bytes::from(vec![7; 1_000]);
    let kept = group.until(client.compact(40, state.clone())).await;
    assert_eq!(kept, Ok(()));
    assert_eq!(group.nodes[&1].log().purged().index, 38);
    assert!(
        group
            .until(client.compact(40, state.clone()))
            .await
            .is_err(),
        "not twice"
    );
    assert!(
        group
            .until(client.compact(99, state.clone()))
            .await
            .is_err(),
        "not applied"
    );

    group.nodes.insert(3, behind);
    let mut applied = group.nodes.get_mut(&3).unwrap().applied(0);
    let machine = async {
        let (mut got, mut entries) = (Vec::new(), 0);
        while entries < 11 {
            match applied.next().await {
                Some(Applied::Snapshot(part)) => {
                    assert_eq!(part.offset, got.len() as u64);
                    got.extend_from_slice(&part.data);
                }
                Some(Applied::Entry(entry)) => {
                    assert_eq!(entry.index, 41 + entries);
                    entries += 1;
                }
                other => panic!("{other:?}"),
            }
        }
        got
    };
    assert_eq!(group.until(machine).await, state);
    // The snapshot is still there after a restart.
    let store = group.nodes.remove(&3).unwrap().into_store();
    let mut node = Raft::new(config(3, 3), limits, store).unwrap();
    assert_eq!(
        node.log()
            .snapshot()
            .map(|snapshot| snapshot.position.index),
        Some(40)
    );
    let mut applied = node.applied(0);
    group.nodes.insert(3, node);
    let first = group.until(applied.next()).await;
    assert!(matches!(first, Some(Applied::Snapshot(part)) if part.offset == 0));
}
