//! What callers and operators see while a voter that may not lead passes on its log.

use streamraft::ReplicaConfig;
use streamraft::raft::{LogLimits, Raft};
use support::folder::Folder;
use support::traces::listen;
use support::until_async;
use tracing::Level;

use super::clients::{client, serving};
use super::nodes::{CLIENT_SECRET, PATIENCE, PEERS_SECRET, Running, cluster, stop_all};
use super::{Bank, deposit, restart, start};
use crate::ms;
use crate::node::{Group, Troubled, config};

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_stand_in_keeps_warning_and_writes_wait_for_a_leader() {
    let mut group = Group::default();
    let banks = [1, 2, 3].map(|id| {
        let config = config(id, 3).can_lead(id == 1);
        let node = Raft::new(config, LogLimits::default(), Troubled::default());
        group.nodes.insert(id, node.unwrap());
        start::<Bank>(&mut group, id).with_timeout(ms(600_000))
    });
    assert_eq!(group.until(banks[0].write(deposit(1))).await, Ok(1));
    let store = group.nodes.remove(&1).unwrap().into_store();
    let views = [2, 3].map(|id| group.nodes[&id].leadership());
    let [_, second, third] = banks;
    let writes = [second, third].map(|it| tokio::spawn(async move { it.write(deposit(1)).await }));

    let (log, _guard) = listen(Level::WARN);
    for _ in 0..600 {
        group.run(ms(100)).await;
        assert!(
            views
                .iter()
                .all(|it| !it.is_leader() && it.token().is_none())
        );
    }
    assert!(writes.iter().all(|it| !it.is_finished()));
    let warnings = log.count("this node is standing in");
    assert!((3..=5).contains(&warnings), "{:#?}", log.lines());

    let bank = restart::<Bank>(&mut group, 1, store);
    for write in writes {
        group.until(write).await.unwrap().unwrap();
    }
    assert_eq!(group.until(bank.read(Bank::total)).await, Ok(3));
}

#[tokio::test]
async fn a_remote_client_writes_through_any_node_after_a_stand_in() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let ([a, b, c], _ports) = cluster(&folder);
    let run = |config| Running::new(serving(config));
    let c = c.can_lead(false);
    let [first, second, third] = [&a, &b, &c].map(run);
    for node in [&first, &second, &third] {
        until_async(PATIENCE, async || node.bank.is_ready()).await;
    }
    second.stop().await;
    let through_third = client::<Bank>([&third], CLIENT_SECRET);
    assert_eq!(through_third.write(deposit(1)).await, Ok(1));
    first.stop().await;

    let second = run(&b);
    let through_second = client::<Bank>([&second], CLIENT_SECRET);
    tokio::try_join!(
        through_second.write(deposit(1)),
        through_third.write(deposit(1))
    )
    .unwrap();
    assert_eq!(third.bank.read(Bank::total).await, Ok(3));
    stop_all([second, third]).await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_cluster_is_recovered_from_a_survivor_that_may_not_lead() {
    if !support::program::in_own_process(256) {
        return;
    }
    let (folder, (log, _guard)) = (Folder::new(), listen(Level::WARN));
    let ([a, b, c], ports) = cluster(&folder);
    let c = c.can_lead(false);
    let [first, second, survivor] = [&a, &b, &c].map(Running::start);
    assert_eq!(survivor.bank.write(deposit(7)).await, Ok(7));
    stop_all([first, second]).await;
    for name in ["a.node", "b.node"] {
        std::fs::remove_dir_all(folder.join(name)).unwrap();
    }
    log.take();
    let prefix = "the log position of this node is ";
    let line = until_async(PATIENCE, async || {
        log.lines().into_iter().find(|it| it.contains(prefix))
    })
    .await;
    let position = line
        .split_once(prefix)
        .unwrap()
        .1
        .split(' ')
        .next()
        .unwrap();
    survivor.stop().await;

    // A recovery waits while the listed nodes that are silent could be a majority, so a new node replaces the lost ones.
    let peers = [("c", &ports[2]), ("d", &ports[0])];
    let peers = peers.map(|(id, port)| format!("{id}={}", port.address()));
    let config = ReplicaConfig::new("bank", peers, &*folder).peers_secret(PEERS_SECRET);
    let c = config.clone().id("c").can_lead(false);
    let survivor = Running::start(&c.recover_from(position));
    until_async(PATIENCE, async || log.count("this node is standing in") > 0).await;
    log.take();
    // A node that counted this time as an outage would log its position before this line.
    until_async(PATIENCE, async || {
        log.count("this node is the only voter") > 0
    })
    .await;
    assert_eq!(log.count(prefix), 0, "no advice to recover again");
    let new = Running::start(&config.id("d"));
    assert_eq!(new.bank.write(deposit(1)).await, Ok(8));
    stop_all([new, survivor]).await;
}
