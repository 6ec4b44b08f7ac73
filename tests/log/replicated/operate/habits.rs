//! Procedures of an operator who trusts readiness, mixes up volumes, restarts a node before a backup, and leaves old settings in place.

use std::net::SocketAddr;
use std::{fs, mem};

use rand::RngExt;
use rand::seq::IndexedRandom;
use streamraft::replicated::Replicated;
use support::until_async;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::super::Bank;
use super::super::nodes::PATIENCE;
use super::operator::without;
use super::procedures::WithLog;
use super::site::{OUTAGE, new_ports, skip};

pub(super) async fn replace_disks_when_ready(it: &mut WithLog) {
    it.found("abc").await;
    for node in it.shuffled("abc") {
        it.lose(&node.to_string()).await;
        it.start(&node.to_string()).await;
        it.wait_until_ready(node).await;
    }
}

/// A `StatefulSet` with the policy `OrderedReady` starts a pod only when the previous one is ready.
pub(super) async fn scale_up_in_order(it: &mut WithLog) {
    it.found("a").await;
    for (old, new) in [("a", "abc"), ("abc", "abcde")] {
        it.site.list = new;
        it.roll(old).await;
        for node in without(new, old).chars() {
            it.start(&node.to_string()).await;
            it.wait_until_ready(node).await;
        }
    }
}

pub(super) async fn mix_up_volumes(it: &mut WithLog) {
    it.found("abc").await;
    // The next volume that a node gets is never its own, until the third rotation.
    let order = it.shuffled("abc");
    let rotate = |it: &WithLog| {
        let mut free = it.site.folder.join("detached");
        let volumes = order.iter().map(|node| it.site.directory(*node));
        for volume in volumes.chain([free.clone()]) {
            fs::rename(&volume, &free).unwrap();
            free = volume;
        }
    };
    it.stop("abc").await;
    for _ in 0..2 {
        rotate(it);
        let mark = it.mark();
        it.start("abc").await;
        until_async(PATIENCE, async || {
            let mut nodes = it.site.nodes.values();
            assert!(
                !nodes.clone().any(|it| it.bank.is_ready()),
                "an empty cluster"
            );
            nodes.any(|it| it.task.is_finished())
        })
        .await;
        let lines = it.site.log.lines().split_off(mark);
        assert!(lines.iter().any(|it| it.contains("its own volume")));
        it.forget("abc");
        for mut node in mem::take(&mut it.site.nodes).into_values() {
            node.task.abort();
            // The node may have exited by itself.
            let _ = (&mut node.task).await;
        }
    }
    rotate(it);
    it.start("abc").await;
}

pub(super) async fn back_up_after_restart(it: &mut WithLog) {
    let (node, file) = (it.found("abc").await, it.site.folder.join("backup"));
    let (name, is_own) = (node.to_string(), |it: &(char, String)| it.0 == node);
    until_async(PATIENCE, async || {
        let ledger = it.ledger.lock().unwrap();
        ledger.acknowledged.iter().filter(|it| is_own(it)).count() > 3
    })
    .await;
    it.forget(&name);
    it.lose(without("abc", &name)).await;
    // A survivor has every write that it has acknowledged itself.
    it.ledger.lock().unwrap().acknowledged.retain(is_own);
    it.ledger.lock().unwrap().is_idle = true;
    for _ in 0..it.rng.random_range(1..=2) {
        it.stop(&name).await;
        it.start(&name).await;
    }
    it.site.nodes[&node].bank.backup_stale(&file).await.unwrap();
    it.lose(&name).await;
    for node in "abc".chars() {
        let restored = Replicated::<Bank>::restore(it.site.config(node), &file);
        restored.await.unwrap();
    }
    it.ledger.lock().unwrap().is_idle = false;
    it.start("abc").await;
}

/// Passes the connections to one address on to another.
async fn bridge(from: SocketAddr, to: SocketAddr) {
    let (listener, mut connections) = (TcpListener::bind(from).await.unwrap(), JoinSet::new());
    while let Ok((mut near, _)) = listener.accept().await {
        connections.spawn(async move {
            copy_bidirectional(&mut near, &mut TcpStream::connect(to).await?).await
        });
    }
}

/// Two nodes are cut off, and one of them refuses to recover without the other. It still has that setting in the next partition.
pub(super) async fn keep_refused_setting(it: &mut WithLog) {
    it.ledger.lock().unwrap().is_idle = true;
    it.found("abcde").await;
    let cut_off = &without("abcde", &it.leader().await.to_string())[..2];
    let name = *[&cut_off[..1], &cut_off[1..]].choose(&mut it.rng).unwrap();
    let node = name.chars().next().unwrap();
    it.stop(cut_off).await;
    let main = mem::replace(&mut it.site.ports, new_ports());
    it.start(cut_off).await;
    it.site.recover_from = it.site.position(node).await;
    it.stop(name).await;
    it.start(name).await;
    sleep(OUTAGE / 2).await;
    skip(OUTAGE / 2).await;
    it.site.logs("has survived too").await;

    let (island, mut bridges) = (
        mem::replace(&mut it.site.ports, new_ports()),
        JoinSet::new(),
    );
    for node in "abcde".chars() {
        let (main, island) = (main[&node].address(), island[&node].address());
        bridges.spawn(match cut_off.contains(node) {
            true => bridge(main, island),
            false => bridge(island, main),
        });
    }
    it.wait_until_ready(node).await;
    // Without this line, the operator goes on after a while.
    let _ = timeout(3 * OUTAGE, it.site.logs("its position is used up")).await;
    it.stop(cut_off).await;
    bridges.shutdown().await;
    it.start(name).await;
    skip(OUTAGE).await;
    until_async(PATIENCE, async || {
        assert_eq!(it.site.log.count("recovered the cluster"), 0, "two leaders");
        it.site.log.count("is used up, outdated") > 0
    })
    .await;
    it.stop(name).await;
    it.site.ports = main;
    it.ledger.lock().unwrap().is_idle = false;
    it.start(cut_off).await;
}
