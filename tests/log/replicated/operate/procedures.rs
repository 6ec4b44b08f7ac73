//! Every procedure in the guide's tables, on whole nodes under load, with and without a log.
//!
//! A seed decides who leads, the order of the restarts, and who is killed right after a line that the guide tells the operator to wait
//! for. The nodes have real sockets and disks, so a seed repeats the operator's choices but not the timing.

use std::fs;
use std::thread;

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use rand::RngExt;
use rand::seq::IndexedRandom;
use streamraft::replicated::{Replicated, ReplicatedHandle};
use support::seeds::seeds;
use support::until_async;
use tokio::task::LocalSet;

use super::super::Bank;
use super::super::nodes::{PATIENCE, alone};
use super::habits::{
    back_up_after_restart, keep_refused_setting, mix_up_volumes, replace_disks_when_ready,
    scale_up_in_order,
};
use super::mishaps::{leave_recovery_set, list_only_itself, truncate_list, unmount_volumes};
use super::operator::{Operator, without};
use super::overlaps::{interrupt_growth, interrupt_move, interrupt_removal};
use super::site::{Kind, OUTAGE, skip};

pub(super) type WithLog = Operator<ReplicatedHandle<Bank>>;

type Procedure<B> = for<'a> fn(&'a mut Operator<B>) -> LocalBoxFuture<'a, ()>;

macro_rules! named {
    ($($name:ident),*) => { vec![$((stringify!($name), |it| $name(it).boxed_local())),*] };
}

fn of_any_peer_list<B: Kind>() -> Vec<(&'static str, Procedure<B>)> {
    named![
        deploy,
        transfer,
        add,
        remove,
        replace_dead,
        replace_disks,
        move_healthy,
        change_address,
        shrink,
        interrupt_growth,
        interrupt_move,
        interrupt_removal
    ]
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn every_procedure_of_the_guide_completes_and_loses_nothing() {
    if !support::program::in_own_process(4_096) {
        return;
    }
    let without_log = [of_any_peer_list(), named![found_again]].concat();
    let own: Vec<(_, Procedure<_>)> = named![
        grow,
        restore,
        recover,
        forget_list,
        replace_disks_when_ready,
        scale_up_in_order,
        mix_up_volumes,
        back_up_after_restart,
        keep_refused_setting,
        unmount_volumes,
        truncate_list,
        list_only_itself,
        leave_recovery_set
    ];
    let with_log = [of_any_peer_list(), own].concat();
    for seed in seeds(1) {
        thread::scope(|scope| {
            scope.spawn(|| perform("Replica", &without_log, seed));
            perform("Replicated", &with_log, seed);
        });
    }
}

/// The procedures mostly wait for timers, so they run at the same time. Each has its own thread, clock and site.
fn perform<B: Kind>(kind: &str, procedures: &[(&str, Procedure<B>)], seed: u64) {
    thread::scope(|scope| {
        for (number, (name, procedure)) in (0..).zip(procedures) {
            let thread = thread::Builder::new().name(format!("{name} with {kind}"));
            let run = move || {
                let mut runtime = tokio::runtime::Builder::new_current_thread();
                let runtime = runtime.enable_all().build().unwrap();
                LocalSet::new().block_on(&runtime, async {
                    let mut operator = Operator::new(seed, number);
                    procedure(&mut operator).await;
                    operator.finish().await;
                });
            };
            thread.spawn_scoped(scope, run).unwrap();
        }
    });
}

async fn deploy<B: Kind>(it: &mut Operator<B>) {
    it.found("abc").await;
    it.roll("abc").await;
}

async fn transfer<B: Kind>(it: &mut Operator<B>) {
    it.found("abc").await;
    let (leader, mark) = (it.leader().await, it.mark());
    let handle = it.site.nodes[&leader].handle.clone();
    handle.set_fit(false);
    it.wait_for(mark, &["this replica leads"]).await;
    handle.set_fit(true);
}

async fn add<B: Kind>(it: &mut Operator<B>) {
    it.found("abc").await;
    it.site.list = "abcd";
    it.start("d").await;
    it.roll("abc").await;
}

async fn remove<B: Kind>(it: &mut Operator<B>) {
    let list = *["abc", "abcd"].choose(&mut it.rng).unwrap();
    let (old, mark) = (it.found(list).await.to_string(), it.mark());
    it.site.list = without(list, &old);
    it.roll(it.site.list).await;
    retire(it, mark, &old).await;
}

/// Stops a node that was removed from the list, as early as the guide allows.
pub(super) async fn retire<B: Kind>(it: &mut Operator<B>, mark: usize, old: &str) {
    let line = format!(" {old} is no longer a voter");
    it.wait_for(mark, &[&line]).await;
    it.lose(old).await;
}

async fn replace_dead<B: Kind>(it: &mut Operator<B>) {
    let dead = it.found("abc").await.to_string();
    it.lose(&dead).await;
    it.site.list = without("abcd", &dead);
    it.start("d").await;
    it.roll(without("abc", &dead)).await;
}

/// If the node that has logged the line still has its first disk, it is next, because no other node may know of the new voter yet.
async fn replace_disks<B: Kind>(it: &mut Operator<B>) {
    let (mut next, mut left) = (it.found("abc").await, "abc");
    while let Some(first) = left.chars().next() {
        let node = if left.contains(next) { next } else { first };
        left = without(left, &node.to_string());
        next = replace_disk(it, node).await;
    }
}

/// Returns the node that has logged that the new disk has its vote.
pub(super) async fn replace_disk<B: Kind>(it: &mut Operator<B>, node: char) -> char {
    it.lose(&node.to_string()).await;
    let mark = it.mark();
    it.start(&node.to_string()).await;
    let line = format!(" {node} is now a voter");
    it.wait_for(mark, &[&line]).await
}

async fn move_healthy<B: Kind>(it: &mut Operator<B>) {
    let (old, mark) = (it.found("abc").await.to_string(), it.mark());
    it.site.list = without("abcd", &old);
    it.start("d").await;
    it.roll(without("abc", &old)).await;
    retire(it, mark, &old).await;
}

/// The node keeps its id and its disk.
async fn change_address<B: Kind>(it: &mut Operator<B>) {
    let node = it.found("abc").await;
    it.site.readdress(node);
    it.roll(&node.to_string()).await;
    it.roll(without("abc", &node.to_string())).await;
}

async fn shrink<B: Kind>(it: &mut Operator<B>) {
    let (last, mark) = (it.found("abc").await.to_string(), it.mark());
    let others = without("abc", &last);
    for old in others.chars() {
        it.site.list = without(it.site.list, &old.to_string());
        it.roll(it.site.list).await;
        retire(it, mark, &old.to_string()).await;
    }
}

/// Recovers from a lost majority without a log.
async fn found_again(it: &mut Operator<()>) {
    let survivor = it.found("abc").await;
    let lost = without("abc", &survivor.to_string());
    it.lose(lost).await;
    it.site.list = without("abc", lost);
    it.stop(it.site.list).await;
    fs::remove_file(it.site.directory(survivor).join(format!("{survivor}.vote"))).unwrap();
    it.start(it.site.list).await;
}

async fn grow(it: &mut WithLog) {
    it.site.list = "l";
    it.start_with('l', alone(&it.site.directory('l'))).await;
    it.finish().await;
    it.site.list = "lab";
    it.start("ab").await;
    it.roll("l").await;
}

async fn restore(it: &mut WithLog) {
    let (node, file) = (it.found("abc").await, it.site.folder.join("backup"));
    let before = it.ledger.lock().unwrap().acknowledged.clone();
    it.site.nodes[&node].bank.backup(&file).await.unwrap();
    it.stop("abc").await;
    it.lose("abc").await;
    it.ledger.lock().unwrap().acknowledged = before;
    for node in "abc".chars() {
        let restored = Replicated::<Bank>::restore(it.site.config(node), &file);
        restored.await.unwrap();
    }
    it.start("abc").await;
}

async fn recover(it: &mut WithLog) {
    let list = *["abc", "abcd"].choose(&mut it.rng).unwrap();
    let first = it.found(list).await.to_string();
    let lost = &without(list, &first)[..2];
    let survivors = without(list, lost);
    it.lose(lost).await;
    // A leader of four that hears an empty node before its lease ends could still repair the cluster.
    until_async(PATIENCE, async || {
        let mut states = it.site.nodes.values().map(|it| it.leadership.state());
        states.all(|it| it.leader().is_none())
    })
    .await;
    let starts_early = it.rng.random();
    if starts_early {
        it.start(lost).await;
    }
    let mut positions = Vec::new();
    for node in survivors.chars() {
        positions.push(it.site.position(node).await);
    }
    it.maybe_kill(first.chars().next().unwrap()).await;
    // A survivor has every write that it has acknowledged itself.
    let has_survived = |(node, _): &(char, String)| survivors.contains(*node);
    it.ledger.lock().unwrap().acknowledged.retain(has_survived);
    it.site.recover_from = positions.join(",");
    it.stop(survivors).await;
    let mark = it.mark();
    it.start(survivors).await;
    if !starts_early {
        it.start(lost).await;
    }
    skip(OUTAGE / 2).await;
    let mut last = ' ';
    for node in lost.chars() {
        let line = format!(" {node} is now a voter");
        last = it.wait_for(mark, &[&line]).await;
    }
    // The cluster is whole, so it survives the loss of any disk.
    it.lose(&last.to_string()).await;
    it.start(&last.to_string()).await;
}

/// A member starts without its list, and later on an empty disk too.
async fn forget_list(it: &mut WithLog) {
    let node = it.found("abc").await;
    let name = node.to_string();
    for list in ["", "abc"] {
        it.site.list = list;
        it.roll(&name).await;
    }
    it.finish().await;
    it.lose(&name).await;
    it.site.list = "";
    for permission in ["", "always"] {
        let error =
            Replicated::<Bank>::new(it.site.config(node).new_cluster(permission)).unwrap_err();
        assert!(error.to_string().starts_with("peers: not set"), "{error}");
    }
    it.site.list = "abc";
    it.start(&name).await;
}
