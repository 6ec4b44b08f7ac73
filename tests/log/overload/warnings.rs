//! Stuck followers and slow stores cause a warning, and healthy ones cause none.

use std::cell::RefMut;
use std::time::Duration;

use futures::{FutureExt, SinkExt, StreamExt};
use streamraft::MsgRouter;
use streamraft::raft::{LogLimits, LogStoreError};
use support::traces::{Log, listen};
use tracing::Level;

use crate::ms;
use crate::node::{Group, SlowLink, Trouble};

const BY_LEADER: &str = "a follower is stuck: [3]";
const BY_ITSELF: &str = "this node is stuck";
const SLOW: &str = "this node's store is slow";

/// Three nodes, of which node 1 leads.
async fn start(limits: LogLimits) -> (Group, Log, impl Sized) {
    let (log, guard) = listen(Level::WARN);
    let mut group = Group::new(3, limits);
    group.run(ms(1_000)).await;
    assert_eq!(group.leader(), Some(1));
    (group, log, guard)
}

fn disk(group: &Group, id: u64) -> RefMut<'_, Trouble> {
    group.nodes[&id].store().trouble.borrow_mut()
}

async fn write(group: &mut Group, len: usize) -> u64 {
    let client = group.client(group.leader().unwrap());
    group.until(client.propose(vec![0; len])).await.unwrap()
}

/// Makes node 3 need a snapshot of this size.
async fn leave_behind(group: &mut Group, len: usize) {
    group.deaf = Some(3);
    group.run(ms(1_000)).await;
    let (client, index) = (group.client(1), write(group, 1).await);
    let compacted = client.compact(index, vec![7; len]);
    group.until(compacted).await.unwrap();
    group.deaf = None;
}

fn without_old_entries() -> LogLimits {
    let limits = LogLimits::default().proposal(1_000).message(4_000);
    limits.trailing(0).cache(0)
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_follower_that_lacks_one_entry_is_reported_by_both_sides_until_it_catches_up() {
    let (mut group, log, _guard) = start(LogLimits::default()).await;
    group.mtu = Some((3, 1_400));
    write(&mut group, 5_000).await;
    group.run(ms(19_500)).await;
    assert_eq!(log.lines(), [""; 0]);
    group.run(ms(1_000)).await;
    assert_eq!([BY_LEADER, BY_ITSELF].map(|it| log.count(it)), [1, 1]);

    for _ in 0..20 {
        group.run(Duration::from_secs(30)).await;
    }
    assert!((2..=5).contains(&log.count(BY_LEADER)), "{:#?}", log.take());
    group.mtu = None;
    log.take();
    for _ in 0..3 {
        group.run(Duration::from_secs(30)).await;
    }
    assert_eq!((log.count("ended: "), log.lines().len()), (2, 2));
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn reconnecting_does_not_reset_the_time() {
    for (silence, reported_after) in [(4_000, 21_000), (15_000, 35_000)] {
        let (mut group, log, _guard) = start(LogLimits::default()).await;
        group.mtu = Some((3, 1_400));
        write(&mut group, 5_000).await;
        for _ in 0..=reported_after / (silence + 200) + 1 {
            group.deaf = None;
            group.run(ms(200)).await;
            group.deaf = Some(3);
            group.run(ms(silence)).await;
        }
        assert!(log.count(BY_LEADER) > 0, "{silence}: {:#?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_follower_that_is_idle_absent_or_just_back_is_not_stuck() {
    let (mut group, log, _guard) = start(LogLimits::default()).await;
    group.run(ms(30_000)).await;
    for absence in [19_000, 50_000] {
        group.starved = Some(3);
        write(&mut group, 1).await;
        group.run(ms(500)).await;
        group.deaf = Some(3);
        group.run(ms(absence)).await;
        group.deaf = None;
        group.run(ms(5_000)).await;
        group.starved = None;
        group.run(ms(500)).await;
    }
    assert_eq!(log.count("stuck"), 0, "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_never_arrives_is_reported_and_a_slow_one_is_not() {
    let (mut group, log, _guard) = start(without_old_entries().window(4_000)).await;
    leave_behind(&mut group, 400_000).await;
    group.slow = Some(SlowLink::new(3, 10));
    group.run(ms(30_000)).await;
    assert_eq!((disk(&group, 3).resets, log.count("stuck")), (0, 0));
    (group.slow, group.mtu) = (None, Some((3, 1_400)));
    group.run(ms(21_000)).await;
    assert_eq!([BY_LEADER, BY_ITSELF].map(|it| log.count(it)), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn installing_a_snapshot_counts_as_progress() {
    let (mut group, log, _guard) = start(without_old_entries()).await;
    leave_behind(&mut group, 100).await;
    disk(&group, 3).flush_time = ms(40_000);
    group.run(ms(35_000)).await;
    assert_eq!(disk(&group, 3).resets, 1);
    assert!(group.nodes[&3].log().durable() < group.nodes[&1].log().commit());
    assert_eq!(log.count("stuck"), 0, "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn a_follower_whose_store_hangs_names_its_store_and_not_the_network() {
    let (mut group, log, _guard) = start(LogLimits::default()).await;
    disk(&group, 3).stalls = true;
    write(&mut group, 1).await;
    group.run(ms(25_000)).await;
    let hung = format!("{SLOW}: flushing the log has not finished after 10.0s");
    let counts = [&hung, SLOW, BY_LEADER, BY_ITSELF].map(|it| log.count(it));
    assert_eq!(counts, [1, 1, 1, 0], "{:#?}", log.lines());
    disk(&group, 3).stalls = false;
    group.run(ms(100)).await;
    assert_eq!(log.count("flushing the log took 25.0s"), 1);
}

#[tokio::test(start_paused = true)]
async fn slow_flushes_of_a_follower_are_reported_only_if_they_recur() {
    let (mut group, log, _guard) = start(LogLimits::default()).await;
    for time in [3_000, 0, 3_000, 0, 3_000, 3_000, 3_000] {
        assert_eq!(log.lines(), [""; 0]);
        disk(&group, 3).flush_time = ms(time);
        write(&mut group, 1).await;
        group.run(ms(4_000)).await;
    }
    let line = format!("{SLOW}: flushing the log took 3.0s");
    assert_eq!(log.count(&line), 1, "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn one_slow_flush_that_costs_the_leadership_is_reported_with_its_duration() {
    let (mut group, log, _guard) = start(LogLimits::default()).await;
    let client = group.client(1);
    disk(&group, 1).flush_time = ms(1_500);
    let _ = group.until(client.propose("x")).await;
    disk(&group, 1).flush_time = ms(1);
    group.run(ms(5_000)).await;
    assert_ne!(group.leader(), Some(1));
    let line = format!("{SLOW}: flushing the log took 1.5s");
    assert_eq!(log.count(&line), 1, "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn a_successor_whose_store_has_failed_does_not_call_that_harmless() {
    let (mut group, log, _guard) = start(LogLimits::default()).await;
    disk(&group, 2).fails = Some(LogStoreError::Damaged);
    let mut successor = group.nodes.remove(&2).unwrap();
    let leader = group.nodes.get_mut(&1).unwrap();
    leader.transfer(2).unwrap();
    while let Some(Some(Ok(output))) = leader.next().now_or_never() {
        if let MsgRouter::ToNode(2, message) = output {
            successor.on_receive(1, message);
        }
    }
    assert!(successor.state().term() > leader.state().term());
    while successor.next().await.is_some() {}
    successor.close().await.unwrap();
    let counts = ["the log store has failed", "harmless"].map(|it| log.count(it));
    assert_eq!(counts, [1, 0], "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn a_leader_does_not_blame_its_peers_while_it_saves_a_membership() {
    let (mut group, log, _guard) = start(LogLimits::default()).await;
    disk(&group, 1).flush_time = ms(3_000);
    group.nodes.get_mut(&1).unwrap().set_nodes(1..=4).unwrap();
    group.run(ms(2_900)).await;
    let lines = log.lines();
    let own: Vec<_> = lines
        .iter()
        .filter(|it| it.contains("node=1") || it.contains("no leader"))
        .collect();
    assert!(
        !own.is_empty() && own.iter().all(|it| it.contains("store")),
        "{lines:#?}"
    );
}

/// Lets a follower's disk switch 40 times between a fault and health, in a few minutes.
async fn flap(group: &mut Group, set: impl Fn(&mut Trouble, bool)) {
    for is_faulty in [true, false].repeat(40) {
        set(&mut disk(group, 3), is_faulty);
        write(group, 1).await;
        group.run(ms(400)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_is_full_now_and_then_does_not_flood_the_log_or_hide_a_fatal_error() {
    let (mut group, log, _guard) = start(LogLimits::default()).await;
    flap(&mut group, |disk, is_full| {
        disk.fails = is_full.then_some(LogStoreError::Full);
    })
    .await;
    assert_eq!(log.count("the log store has failed"), 16);
    assert!((1..=16).contains(&log.count("the log store has recovered")));
    disk(&group, 3).fails = Some(LogStoreError::Broken);
    write(&mut group, 1).await;
    group.run(ms(400)).await;
    assert_eq!(log.count("the log store has failed"), 17);
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_is_nearly_full_now_and_then_does_not_flood_the_log() {
    let (mut group, log, _guard) = start(LogLimits::default()).await;
    flap(&mut group, |disk, is_low| {
        disk.room_left = is_low.then_some(1 << 20);
    })
    .await;
    let counts = ["nearly full", "enough free space"].map(|it| log.count(it));
    assert_eq!(counts, [16, 16]);
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_state_machine_that_hangs_at_every_entry_does_not_flood_the_log() {
    let (mut group, log, _guard) = start(LogLimits::default()).await;
    let mut applied = group.nodes.get_mut(&3).unwrap().applied(0);
    for _ in 0..20 {
        write(&mut group, 1).await;
        group.run(ms(11_000)).await;
        let applying = tokio::time::timeout(ms(200), applied.by_ref().count());
        group.until(applying).await.unwrap_err();
    }
    let counts = ["has applied nothing", "making progress"].map(|it| log.count(it));
    assert_eq!(counts, [16, 16]);
}
