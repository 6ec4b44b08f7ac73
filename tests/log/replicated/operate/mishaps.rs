//! Slips that could empty, shrink or split a cluster under load. Each ends when the operator reads the error and corrects the slip.

use std::{fs, mem};

use rand::RngExt;
use tokio::time::sleep;

use super::operator::without;
use super::procedures::WithLog;
use super::site::{OUTAGE, new_ports, skip};

fn assert_none_ready(it: &WithLog, nodes: &str) {
    assert!(
        !nodes
            .chars()
            .any(|node| it.site.nodes[&node].bank.is_ready())
    );
}

pub(super) async fn unmount_volumes(it: &mut WithLog) {
    it.found("abc").await;
    it.stop("abc").await;
    let volume = |it: &WithLog, node: char| it.site.folder.join(format!("volume-{node}"));
    for node in "abc".chars() {
        fs::rename(it.site.directory(node), volume(it, node)).unwrap();
    }
    it.start("abc").await;
    it.site.logs("no listed node has any data").await;
    it.site.logs("(2020-01-01 is not valid today)").await;
    assert_none_ready(it, "abc");
    it.lose("abc").await;
    for node in "abc".chars() {
        fs::rename(volume(it, node), it.site.folder.join(node.to_string())).unwrap();
    }
    it.start("abc").await;
}

/// The node's disk is then lost, which only a cluster of three survives.
pub(super) async fn truncate_list(it: &mut WithLog) {
    let name: &str = it.found("abc").await.to_string().leak();
    it.site.list = name;
    it.stop(name).await;
    it.start(name).await;
    it.site.logs("this node's peer list is ignored").await;
    sleep(OUTAGE / 6).await;
    it.lose(name).await;
    it.site.list = "abc";
    it.start(name).await;
}

pub(super) async fn list_only_itself(it: &mut WithLog) {
    it.found("abc").await;
    it.site.list = "d";
    it.start("d").await;
    it.site.logs("no listed node has any data").await;
    assert_none_ready(it, "d");
    it.stop("d").await;
    it.site.list = "abcd";
    it.start("d").await;
    it.roll("abc").await;
}

/// A node restarts with a valid position while it is cut off, sometimes with a list that replaces one of its peers.
pub(super) async fn leave_recovery_set(it: &mut WithLog) {
    let node = it.found("abc").await;
    let name = node.to_string();
    it.stop(&name).await;
    let main = mem::replace(&mut it.site.ports, new_ports());
    it.start(&name).await;
    it.site.recover_from = it.site.position(node).await;
    if it.rng.random() {
        it.site.list = without("abcd", &without("abc", &name)[..1]);
    }
    it.stop(&name).await;
    it.start(&name).await;
    skip(OUTAGE).await;
    it.site
        .logs("do not answer, and may have a leader of their own")
        .await;
    assert_none_ready(it, &name);
    it.stop(&name).await;
    (it.site.ports, it.site.list) = (main, "abc");
    it.start(&name).await;
}
