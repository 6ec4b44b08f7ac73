//! Repeated dropouts of the network cause a warning, which names a setting and a value that bridges them.

use std::time::Duration;

use futures::prelude::*;
use streamraft::replicated::Replicated;
use streamraft::{Leadership, Replica, ReplicaConfig};
use support::PATIENCE;
use support::folder::Folder;
use support::reserved_port::ReservedPort;
use support::traces::{Log, listen};
use tokio::time::{sleep, timeout};
use tracing::Level;

use super::replicas::Counter;
use super::status_log::assert_count;
use super::world::{Kind, World, ms};

const WARNING: &str = "the lease has expired again";

async fn start(kind: Kind, durations: Option<(Duration, Duration)>) -> World {
    let world = World::new(kind, 0);
    world.lock().durations = durations;
    (1..=3).for_each(|id| world.start(id, &[1, 2, 3]));
    assert!(world.has_leader_of(&[1, 2, 3]).await);
    world
}

/// Cuts off all nodes, or only the leader. Returns whether its lease has survived.
async fn drop_out(world: &World, hits_all: bool, length: Duration) -> bool {
    let leader = world.leader().unwrap();
    let token = world.node(leader).view.token().unwrap();
    world.lock().cut_off = (1..=3).filter(|id| hits_all || *id == leader).collect();
    sleep(length).await;
    world.lock().cut_off.clear();
    // Each dropout begins at another point between two heartbeats.
    sleep(ms(3_023)).await;
    world.node(leader).view.token() == Some(token)
}

/// The milliseconds after this text in the log.
#[track_caller]
fn advice(log: &Log, setting: &str) -> u64 {
    let lines = log.lines().join("\n");
    let (_, value) = lines.split_once(setting).expect(&lines);
    value.split_once("ms").unwrap().0.parse().unwrap()
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn the_second_dropout_names_a_lease_that_bridges_it() {
    for (kind, hits_all, length) in [
        (Kind::Votes, true, 450),
        (Kind::Votes, true, 700),
        (Kind::Votes, false, 700),
        (Kind::Votes, false, 2_500),
        (Kind::Log, true, 700),
        (Kind::Log, false, 700),
    ] {
        let (log, _guard) = listen(Level::WARN);
        let (world, length) = (start(kind, None).await, ms(length));
        for warnings in [0, 1] {
            sleep(ms(1_000)).await;
            assert!(!drop_out(&world, hits_all, length).await);
            assert_count(&log, WARNING, warnings);
        }
        (1..=3).for_each(|id| world.kill(id));
        let lease = ms(advice(&log, "set `lease_duration` to "));
        assert!(
            lease <= length * 10 / 9 + ms(600),
            "{lease:?} for {length:?}"
        );
        assert_count(&log, "with `max_lease_duration` at 8000ms", 1);
        assert_count(&log, "`election_timeout`", usize::from(lease > ms(1_000)));

        let world = start(kind, Some((lease, lease.max(ms(1_000))))).await;
        for _ in 0..5 {
            assert!(
                drop_out(&world, hits_all, length).await,
                "{lease:?} for {length:?}"
            );
        }
        (1..=3).for_each(|id| world.kill(id));
    }
}

#[tokio::test(start_paused = true)]
async fn neither_a_crash_nor_a_stall_counts_as_a_dropout() {
    let (log, _guard) = listen(Level::WARN);
    // The lease is fixed, so that the stall does not extend it.
    let world = start(Kind::Votes, Some((ms(500), ms(1_000)))).await;
    sleep(ms(1_000)).await;
    world.kill(world.leader().unwrap());
    sleep(ms(2_000)).await;
    assert!(!drop_out(&world, true, ms(700)).await);
    tokio::time::advance(ms(470)).await;
    sleep(ms(2_000)).await;
    assert_count(&log, "this node stalled", 1);
    assert_count(&log, WARNING, 0);
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_replica_names_its_own_setting_unless_the_program_overrides_that() {
    let promise = "set ORDERS_PROMISE=";
    expire_leases(|it| Replica::new(it).unwrap(), Replica::leadership, promise).await;
    let replicated = |it| Replicated::<Counter>::new(it).unwrap();
    expire_leases(replicated, Replicated::leadership, promise).await;
    let tuned = |it| Replica::tuned(it, |it| it.lease_duration(ms(400))).unwrap();
    expire_leases(tuned, Replica::leadership, "set `lease_duration` to ").await;
}

/// Restarts the only follower until the leader warns.
async fn expire_leases<N>(open: fn(ReplicaConfig) -> N, view: fn(&N) -> Leadership, setting: &str)
where
    N: Stream<Item: Send> + Send + 'static,
{
    let ((log, _guard), folder) = (listen(Level::WARN), Folder::new());
    let [a, b] = [(); 2].map(|()| ReservedPort::new().unwrap());
    let peers = format!("a={},b={}", a.address(), b.address());
    let node = |id: &str| {
        let variable = |name: &str| match name {
            "ORDERS_ID" => Some(id.to_owned()),
            "ORDERS_PEERS" => Some(peers.clone()),
            "ORDERS_NEW_CLUSTER" => Some("always".to_owned()),
            "ORDERS_DATA_DIR" => Some(folder.to_str()?.to_owned()),
            "ORDERS_CAN_LEAD" => Some((id == "a").to_string()),
            _ => None,
        };
        open(ReplicaConfig::from_variables("ORDERS", variable).unwrap())
    };
    let leader = node("a");
    let (view, leader) = (view(&leader), tokio::spawn(leader.count()));
    let restarts = async {
        while log.count(WARNING) == 0 {
            let follower = tokio::spawn(node("b").count());
            let token = view.elected().await;
            follower.abort();
            let _ = follower.await;
            view.lost(token).await;
        }
    };
    assert!(
        timeout(PATIENCE, restarts).await.is_ok(),
        "{:#?}",
        log.lines()
    );
    assert!(advice(&log, setting) > 500);
    leader.abort();
    let _ = leader.await;
}
