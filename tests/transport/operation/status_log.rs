//! The lines that tell who leads and who votes.

use futures::prelude::*;
use streamraft::{Command, Config, TinyRaft};
use support::traces::{Log, listen};
use tokio::time::{sleep, timeout};
use tracing::Level;

use super::world::{Kind, World, ms};

#[track_caller]
pub(super) fn assert_count(log: &Log, text: &str, count: usize) {
    assert_eq!(log.count(text), count, "{text}: {:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn every_node_names_the_new_leader_its_token_and_its_predecessor_once() {
    for (kind, size) in [(Kind::Votes, 3), (Kind::Witness, 2)] {
        let (world, old, rest) = World::stable(kind, size).await;
        let (log, _guard) = listen(Level::INFO);
        world.kill(old);
        sleep(ms(20_000)).await;
        let new = world.leader().unwrap();
        let token = world.node(new).view.token().unwrap();
        for id in &rest {
            let name = if *id == new {
                "this node"
            } else {
                &new.to_string()
            };
            assert_count(
                &log,
                &format!("{name} leads node={id} token={token} previous={old}"),
                1,
            );
        }
        assert_count(&log, "status_log", rest.len());
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_log_keeps_its_wording() {
    let (log, _guard) = listen(Level::INFO);
    let _cluster = World::stable(Kind::Log, 3).await;
    assert_count(&log, "this replica leads token=", 1);
    assert_count(&log, " leads token=", 3);
    assert_count(&log, "status_log", 3);
}

#[tokio::test(start_paused = true)]
async fn a_removal_is_logged_once_it_is_safe_and_the_removed_node_says_so() {
    let (world, leader, rest) = World::stable(Kind::Votes, 3).await;
    let ((log, _guard), stays, leaver) = (listen(Level::INFO), rest[0], rest[1]);
    let removal = format!("{leaver} is no longer a voter");
    world.lock().save_ms.insert(stays, 200);
    world.node(leader).request(&[leader, stays]).await.unwrap();
    while world.lock().disks[&stays].membership().is_voter(&leaver) {
        assert_count(&log, &removal, 0);
        sleep(ms(1)).await;
    }
    sleep(ms(5_000)).await;
    assert_count(&log, &removal, 2);
    assert_count(&log, "this node was removed", 1);
    assert_count(&log, "this node is not a member", 1);
    assert_count(&log, "no leader", 1);
    assert_count(&log, " node=", log.lines().len());
}

#[tokio::test(start_paused = true)]
async fn a_stuck_change_is_logged_repeatedly_until_it_completes() {
    let (world, _, rest) = World::stable(Kind::Votes, 3).await;
    let (log, _guard) = listen(Level::INFO);
    world.node(rest[0]).request(&[1, 2, 3, 4]).await.unwrap();
    sleep(ms(30_000)).await;
    assert_count(
        &log,
        "the change of the voters is waiting: no answer from [4]",
        2,
    );
    world.start(4, &[]);
    sleep(ms(65_000)).await;
    assert_count(&log, "4 is now a voter", 4);
    assert_count(&log, "ended: the change of the voters is waiting", 1);
    assert_count(&log, " node=", log.lines().len());
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_store_or_a_view_logs_a_change_of_the_voters() {
    let (log, _guard) = listen(Level::INFO);
    let mut node = TinyRaft::new(Config::with_id(1_u64, [1, 2]).unwrap()).unwrap();
    let _ = timeout(ms(3_000), node.by_ref().count()).await;
    node.force_nodes([1]).unwrap();
    let _ = timeout(ms(3_000), node.by_ref().count()).await;
    for line in [
        "no leader",
        "a leader again",
        "this node leads",
        "2 is no longer a voter",
    ] {
        assert_count(&log, line, 1);
    }
    assert_count(&log, " node=1", log.lines().len());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_waits_to_join_says_that_it_is_not_a_member() {
    let (log, _guard) = listen(Level::INFO);
    let _ = timeout(
        ms(3_000),
        TinyRaft::new(Config::join(4_u64)).unwrap().count(),
    )
    .await;
    assert_count(&log, "this node is not a member", 1);
}

#[tokio::test(start_paused = true)]
async fn leaders_that_keep_changing_are_counted_and_the_last_one_is_named() {
    let (log, _guard) = listen(Level::INFO);
    let (world, mut leader, _) = World::stable(Kind::Votes, 2).await;
    for _ in 0..40 {
        let node = world.node(leader);
        leader = 3 - leader;
        node.handle.send(Command::Transfer(leader)).await.unwrap();
        sleep(ms(200)).await;
    }
    assert_count(&log, " leads", 2 * 16);
    assert_count(&log, "rate_limited=true", 2);
    sleep(ms(30_000)).await;
    let token = world.node(leader).view.token().unwrap();
    assert_count(&log, &format!("token={token} omitted=25"), 2);
    assert_count(&log, " leads", 2 * 17);
}
