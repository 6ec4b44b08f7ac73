//! A `Replica` or a `Replicated` node copes with stalls of all nodes, over real sockets.

use std::time::Duration;

use futures::prelude::*;
use streamraft::replicated::Replicated;
use streamraft::{Leadership, Replica, ReplicaConfig};
use support::folder::Folder;
use support::program::in_own_process;
use support::reserved_port::ReservedPort;
use support::row::Row;
use support::traces::listen;
use support::{PATIENCE, until_async};
use tokio::time::{advance, sleep};
use tracing::Level;

use super::replicas::Counter;
use super::world::ms;

/// Long enough for a slow disk, whose thread the test's clock does not wait for.
const PROMISE: Duration = Duration::from_secs(2);

fn spawn(node: impl Stream + Send + 'static, view: Leadership) -> Leadership {
    tokio::spawn(node.count());
    view
}

fn spawn_replica(replica: Replica) -> Leadership {
    let view = replica.leadership();
    spawn(replica, view)
}

async fn check(ids: &[&str], hands_over: bool, start: impl Fn(ReplicaConfig, &str) -> Leadership) {
    if !in_own_process(256) {
        return;
    }
    support::clock::ignore_stalls();
    let ((log, _guard), folder) = (listen(Level::WARN), Folder::new());
    let ports = Vec::from_iter(ids.iter().map(|id| (id, ReservedPort::new().unwrap())));
    let peers = (ports.iter()).map(|(id, it)| format!("{id}={}", it.address()));
    let config = ReplicaConfig::new("orders", peers, &*folder)
        .new_cluster("always")
        .promise(PROMISE);
    let views = Vec::from_iter(ids.iter().map(|id| start(config.clone().id(*id), id)));
    let leader = || views.iter().position(Leadership::is_leader);
    until_async(PATIENCE, async || leader().is_some()).await;
    sleep(PROMISE).await;
    if !hands_over {
        let token = || views.iter().find_map(Leadership::token);
        let mut tokens = Vec::new();
        for _ in 0..6 {
            advance(ms(4_500)).await;
            until_async(PATIENCE, async || token().is_some()).await;
            sleep(ms(1_000)).await;
            tokens.push(token());
        }
        return assert_eq!(tokens[4], tokens[5], "{:#?}", log.lines());
    }
    let first = leader();
    for stall in [1_400, 4_500, 4_500, 4_500] {
        assert_eq!(leader(), first, "{:#?}", log.lines());
        advance(ms(stall)).await;
        sleep(ms(1_000)).await;
    }
    until_async(PATIENCE, async || leader().is_some() && leader() != first).await;
    let lines = log.count("this node keeps stalling, so it hands over to");
    assert_eq!(lines, 1, "{:#?}", log.lines());
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_stalling_replica_with_a_peer_list_extends_its_lease() {
    check(&["a", "b", "c"], false, |it, _| {
        spawn_replica(Replica::new(it).unwrap())
    })
    .await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_stalling_replica_with_a_witness_extends_its_lease() {
    let row = Row::new(Vec::new());
    let open = |config| Replica::with_witness(config, row.clone(), |it| it).unwrap();
    check(&["a", "b"], false, |it, _| spawn_replica(open(it))).await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_stalling_replica_with_a_register_hands_over() {
    let (row, config) = (Row::new(Vec::new()), ReplicaConfig::named("orders"));
    let config = config.address("127.0.0.1").promise(PROMISE);
    let open = |id: &str| Replica::with_register(&config.clone().id(id), row.clone()).unwrap();
    check(&["a", "b", "c"], true, |_, id| spawn_replica(open(id))).await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_stalling_replicated_node_extends_its_lease() {
    check(&["a", "b", "c"], false, |config, _| {
        let node = Replicated::<Counter>::new(config).unwrap();
        let view = node.leadership();
        spawn(node, view)
    })
    .await;
}
