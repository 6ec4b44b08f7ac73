//! A follower with a stalled disk or a slow state machine does not slow down the others.

use std::rc::Rc;
use std::time::Duration;

use futures::StreamExt;
use streamraft::raft::LogLimits;
use tokio::time::Instant;

use crate::ms;
use crate::node::{Group, SlowLink};

fn limits() -> LogLimits {
    let limits = LogLimits::default().proposal(1_000).message(4_000);
    limits.window(8_000).uncommitted(20_000).cache(0)
}

/// Proposes one entry at a time for two seconds, many more bytes than a node holds in memory.
async fn propose_much(group: &mut Group) {
    let (client, term) = (group.client(1), group.nodes[&1].state().term());
    for _ in 0..200 {
        let before = Instant::now();
        group.until(client.propose(vec![0; 1_000])).await.unwrap();
        assert_eq!(
            before.elapsed(),
            Duration::ZERO,
            "who is slow is waited for"
        );
        group.run(ms(10)).await;
        let follower = group.nodes[&3].state();
        assert_eq!(
            (follower.leader(), follower.term()),
            (Some(&1), term),
            "it hears heartbeats all the while"
        );
    }
    assert_eq!(
        (group.leader(), group.nodes[&1].state().term()),
        (Some(1), term)
    );
}

#[tokio::test(start_paused = true)]
async fn a_follower_whose_disk_hangs_slows_nobody_and_catches_up() {
    let mut group = Group::new(3, limits());
    group.run(ms(100)).await;
    let trouble = Rc::clone(&group.nodes[&3].store().trouble);
    trouble.borrow_mut().stalls = true;
    propose_much(&mut group).await;
    let (follower, leader) = (group.nodes[&3].log(), group.nodes[&1].log());
    assert!(
        follower.last().index < 40 && follower.durable() < 3,
        "it lets go of what its disk does not take: {follower:?}"
    );
    assert_eq!(leader.commit(), leader.last().index);
    trouble.borrow_mut().stalls = false;
    // The test store wakes no task after a stall, but a heartbeat does.
    group.run(ms(500)).await;
    let (follower, leader) = (group.nodes[&3].log(), group.nodes[&1].log());
    assert_eq!(follower.durable(), leader.last().index);
}

#[tokio::test(start_paused = true)]
async fn a_follower_whose_state_machine_hangs_slows_nobody_and_misses_nothing() {
    let mut group = Group::new(3, limits());
    let mut slow = group.nodes.get_mut(&3).unwrap().applied(0);
    group.run(ms(100)).await;
    propose_much(&mut group).await;
    let (follower, leader) = (group.nodes[&3].log(), group.nodes[&1].log());
    assert_eq!(
        follower.durable(),
        leader.last().index,
        "its disk is not slow"
    );
    group.run(ms(100)).await;
    let applying = async {
        for _ in 0..200 {
            slow.next().await.unwrap();
        }
    };
    group.until(applying).await;
}

/// A snapshot of 300 KB is sent over a link with 100 bytes per millisecond, while the leader goes on writing and compacting (hashicorp/raft#212).
#[tokio::test(start_paused = true)]
async fn a_snapshot_over_a_slow_link_is_sent_once_and_the_leader_stays() {
    let limits = limits().window(20_000).trailing(1);
    let mut group = Group::new(3, limits);
    group.run(ms(100)).await;
    let (client, term) = (group.client(1), group.nodes[&1].state().term());
    let away = group.nodes.remove(&3).unwrap();
    group.run(ms(1_000)).await;
    let state = || vec![7; 300_000];
    let index = group.until(client.propose("x")).await.unwrap();
    group.until(client.compact(index, state())).await.unwrap();
    group.nodes.insert(3, away);
    group.slow = Some(SlowLink::new(3, 100));

    let began = Instant::now();
    let mut compacted = 0;
    while group.nodes[&3].log().commit() + 3 < group.nodes[&1].log().commit() {
        let index = group.until(client.propose("y")).await.unwrap();
        let tried = group.until(client.compact(index, state())).await;
        compacted += u32::from(tried.is_ok());
        group.run(ms(20)).await;
    }
    let (took, carried) = (began.elapsed(), group.slow.take().unwrap().carried);
    assert!(took < ms(3_600), "{took:?} for 300 KB");
    assert!(carried < 360_000, "{carried} bytes for 300 KB");
    assert_eq!(compacted, 0, "the log is still smaller than the snapshot");
    assert_eq!(
        (group.leader(), group.nodes[&1].state().term()),
        (Some(1), term)
    );
}

/// A slower snapshot would let the log grow forever, because it keeps all entries after the last complete snapshot.
#[tokio::test(start_paused = true)]
async fn a_snapshot_is_complete_before_the_log_has_grown_by_half_its_size() {
    let mut group = Group::new(1, LogLimits::default());
    group.run(ms(200)).await;
    group.nodes[&1].store().trouble.borrow_mut().flush_time = ms(20);
    let client = group.client(1);
    let index = group.until(client.propose("x")).await.unwrap();
    let (len, entry) = (20_000_000, 500_000);
    let mut grown = 0;
    let writing = async {
        loop {
            client.propose(vec![0; entry]).await.unwrap();
            grown += entry;
        }
    };
    let compacting = client.compact(index, vec![7; len]);
    let both = async {
        tokio::select! {
            () = writing => {}
            done = compacting => done.unwrap(),
        }
    };
    group.until(both).await;
    // The first part, the rest and the last byte each take a flush.
    assert!(grown <= len / 2 + 3 * entry, "{grown} bytes meanwhile");
    assert!(grown >= len / 4, "{grown} bytes: clients go on meanwhile");
}
