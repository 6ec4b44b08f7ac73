//! Procedures that overlap: a disk is replaced and a node restarts while a growth, move or removal is unfinished.

use std::time::Duration;

use rand::RngExt;
use tokio::time::sleep;

use super::operator::{Operator, without};
use super::procedures::{replace_disk, retire};
use super::site::Kind;

pub(super) async fn interrupt_growth<B: Kind>(it: &mut Operator<B>) {
    let node = it.found("abc").await;
    it.site.list = "abcde";
    roll_with_interruptions(it, "abc", node).await;
    start_or_give_up(it, "de").await;
}

/// The cluster has four nodes, so that those that stay survive the loss of a disk at any step.
pub(super) async fn interrupt_move<B: Kind>(it: &mut Operator<B>) {
    let (old, mark) = (it.found("abcd").await.to_string(), it.mark());
    let staying = without("abcd", &old);
    it.site.list = without("abcde", &old);
    let node = it.shuffled(staying)[0];
    roll_with_interruptions(it, staying, node).await;
    start_or_give_up(it, "e").await;
    retire(it, mark, &old).await;
}

pub(super) async fn interrupt_removal<B: Kind>(it: &mut Operator<B>) {
    let (old, mark) = (it.found("abcd").await.to_string(), it.mark());
    it.site.list = without("abcd", &old);
    let order = it.shuffled(it.site.list);
    let first = order[0].to_string();
    it.stop(&first).await;
    it.start(&first).await;
    // A removal waits for no new node, so it is only unfinished for a few heartbeats.
    sleep(Duration::from_millis(it.rng.random_range(0..150))).await;
    replace_disk(it, order[1]).await;
    it.roll(it.site.list).await;
    retire(it, mark, &old).await;
}

/// Restarts these nodes with the new list. At any point after the first of them, `lost` gets a new disk, and any node restarts once more.
async fn roll_with_interruptions<B: Kind>(it: &mut Operator<B>, nodes: &str, lost: char) {
    let order = it.shuffled(nodes);
    let [loss_at, restart_at] = [(); 2].map(|()| it.rng.random_range(0..order.len()));
    for (at, node) in order.into_iter().enumerate() {
        it.roll(&node.to_string()).await;
        if at == loss_at {
            replace_disk(it, lost).await;
        }
        if at == restart_at {
            let node = it.shuffled(nodes)[0];
            it.roll(&node.to_string()).await;
        }
    }
}

/// Starts some of these listed nodes. The others never start, so the operator takes them off the list again.
async fn start_or_give_up<B: Kind>(it: &mut Operator<B>, new: &str) {
    let (started, absent) = new.split_at(it.rng.random_range(0..=new.len()));
    it.start(started).await;
    if !absent.is_empty() {
        it.site.list = without(it.site.list, absent);
        it.roll(it.site.list).await;
    }
}
