//! A restart or a new release never changes what was acknowledged.

mod abstentions;
mod canaries;
mod commands;
mod edits;
mod false_refusals;
mod new_disks;
mod passes;
mod snapshots;
mod stops;
mod unconfirmed;
mod verdicts;
mod ways_out;

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures::StreamExt;
use serde::{Deserialize, Serialize};
use streamraft::raft::{LogLimits, LogStore, Raft, RaftMessage, SavedCommit};
use streamraft::replicated::{Replicated, ReplicatedHandle, RequestError, StateMachine};
use streamraft::{MsgRouter, ReplicaConfig};
use support::folder::Folder;
use support::traces::listen;
use tokio::sync::oneshot;
use tracing::Level;

use super::nodes::{PATIENCE, alone, cluster};
use super::{restart, short_log, three};
use crate::ms;
use crate::node::{Group, Troubled, config};

/// A release that rejects the orders below `MIN`, under all of its rules.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Orders<const MIN: u64, const RULES: u32 = 1, const IS_REBUILT: bool = false> {
    amounts: Vec<u64>,
}

type Lenient = Orders<0>;
type Strict = Orders<10>;

impl<const MIN: u64, const RULES: u32, const IS_REBUILT: bool> StateMachine
    for Orders<MIN, RULES, IS_REBUILT>
{
    type Command = u64;
    type Answer = ();
    const RULES: u32 = RULES;

    fn apply(&mut self, amount: u64, _: u32) {
        self.amounts.extend((amount >= MIN).then_some(amount));
    }
}

impl<const MIN: u64, const RULES: u32, const IS_REBUILT: bool> Orders<MIN, RULES, IS_REBUILT> {
    fn count(&self) -> usize {
        self.amounts.len()
    }
}

/// Writes 20 orders, of which the second half is too small for the strict release. The first snapshot has none of those.
async fn order<T: StateMachine<Command = u64>>(group: &mut Group, handle: &ReplicatedHandle<T>) {
    for amount in (0..20).rev() {
        group.until(handle.write(amount)).await.unwrap();
    }
    group.run(ms(100)).await;
}

/// Runs the nodes, and lets `alter` change each message. It also gets the sender and the receiver.
pub(super) async fn run_with(
    group: &mut Group,
    time: Duration,
    mut alter: impl FnMut([u64; 2], &mut RaftMessage<u64>),
) {
    let running = poll_fn(|cx| {
        loop {
            let mut letters = Vec::new();
            for (from, node) in &mut group.nodes {
                while let Poll::Ready(output) = node.poll_next_unpin(cx) {
                    if let MsgRouter::ToNode(to, message) = output.unwrap().unwrap() {
                        letters.push((*from, to, message));
                    }
                }
            }
            if letters.is_empty() {
                return Poll::<()>::Pending;
            }
            for (from, to, mut message) in letters {
                alter([from, to], &mut message);
                if let Some(node) = group.nodes.get_mut(&to) {
                    node.on_receive(from, message);
                }
            }
        }
    });
    tokio::time::timeout(time, running).await.unwrap_err();
}

fn crash(group: &mut Group, id: u64) -> Troubled {
    group.nodes.remove(&id).unwrap().into_store()
}

async fn stop(group: &mut Group, id: u64) -> Troubled {
    group.nodes.get_mut(&id).unwrap().stop();
    while group.nodes.contains_key(&id) {
        group.run(ms(1)).await;
    }
    group.stores.remove(&id).unwrap()
}

/// Starts a release that must be refused before it serves anything, and returns the store that it leaves.
async fn refuse<T: StateMachine>(group: &mut Group, id: u64, mut store: Troubled) -> Troubled {
    let commit = store.recovered().commit.unwrap().position;
    let refused = restart::<T>(group, id, store);
    assert_eq!(
        group.until(refused.read_stale(|_| ())).await,
        Err(RequestError::Stopped)
    );
    assert_eq!(
        group.until(refused.caught_up()).await,
        Err(RequestError::Stopped)
    );
    let error = group.failures.pop().unwrap().1.to_string();
    assert!(
        error.contains("start the release that ran before") && error.contains("not deterministic"),
        "{error}"
    );
    let mut store = group.stores.remove(&id).unwrap();
    assert!(store.recovered().commit.unwrap().position >= commit);
    store
}

#[tokio::test(start_paused = true)]
async fn a_changed_apply_is_refused_at_each_start_and_the_rollback_loses_nothing() {
    for (role, is_clean) in [(0, true), (1, true), (0, false), (1, false)] {
        let (mut group, ids, [orders, ..]) = three::<Lenient>(short_log()).await;
        order(&mut group, &orders).await;
        let mut store = if is_clean {
            stop(&mut group, ids[role]).await
        } else {
            group.run(ms(7_000)).await;
            group.until(orders.write(50)).await.unwrap();
            group.run(ms(300)).await;
            crash(&mut group, ids[role])
        };
        for _ in 0..2 {
            store = refuse::<Strict>(&mut group, ids[role], store).await;
        }
        let back = restart::<Lenient>(&mut group, ids[role], store);
        let count = group.until(back.read(Lenient::count)).await;
        assert_eq!(count, Ok(20 + usize::from(!is_clean)));
    }
}

#[tokio::test(start_paused = true)]
async fn new_rules_wait_for_the_check_so_that_a_refused_release_can_be_rolled_back() {
    let (mut group, ids, [orders, ..]) = three::<Lenient>(short_log()).await;
    order(&mut group, &orders).await;
    group.run(ms(7_000)).await;
    let replays = ids.map(|id| {
        let mut node = Raft::new(config(id, 3), short_log(), crash(&mut group, id)).unwrap();
        let (_, applying) = node.replicate::<Orders<10, 2>>();
        group.nodes.insert(id, node);
        applying
    });
    // The replays are slow.
    group.run(ms(3_000)).await;
    group.until(futures::future::join_all(replays)).await;
    assert_eq!(group.failures.len(), 3);
    let [back, ..] = ids.map(|id| {
        let store = group.stores.remove(&id).unwrap();
        restart::<Lenient>(&mut group, id, store)
    });
    assert_eq!(group.until(back.read(Lenient::count)).await, Ok(20));
}

fn start_alone<T: StateMachine>(group: &mut Group, store: Troubled) -> ReplicatedHandle<T> {
    let node = Raft::new(config(1, 1), LogLimits::default(), store).unwrap();
    group.nodes.insert(1, node);
    super::start(group, 1)
}

#[tokio::test(start_paused = true)]
async fn a_single_node_keeps_its_records_under_a_changed_apply() {
    for is_clean in [true, false] {
        let mut group = Group::default();
        let orders = start_alone::<Lenient>(&mut group, Troubled::default());
        order(&mut group, &orders).await;
        let store = if is_clean {
            stop(&mut group, 1).await
        } else {
            group.run(ms(5_500)).await;
            crash(&mut group, 1)
        };
        let strict = start_alone::<Strict>(&mut group, store);
        assert_eq!(group.until(strict.read(Strict::count)).await, Ok(20));
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_node_that_has_only_replayed_can_still_be_rolled_back() {
    for is_clean in [true, false] {
        let mut group = Group::default();
        let orders = start_alone::<Lenient>(&mut group, Troubled::default());
        order(&mut group, &orders).await;
        let store = crash(&mut group, 1);
        let strict = start_alone::<Strict>(&mut group, store);
        assert_eq!(group.until(strict.read(Strict::count)).await, Ok(10));
        group.run(ms(12_000)).await;
        let store = if is_clean {
            // Like 0.1.14, or an operator who accepts the mismatch, the rollback ignores the digest of the stop.
            let mut store = stop(&mut group, 1).await;
            store.save_commit(SavedCommit::default());
            store
        } else {
            crash(&mut group, 1)
        };
        let back = start_alone::<Lenient>(&mut group, store);
        assert_eq!(group.until(back.read(Lenient::count)).await, Ok(20));
    }
}

/// Runs a node until `work` is done, and returns its output or the error of the node.
async fn run<T: StateMachine, R>(
    config: ReplicaConfig,
    work: impl AsyncFnOnce(ReplicatedHandle<T>) -> R,
) -> Result<R, String> {
    let node = Replicated::<T>::new(config).map_err(|it| it.to_string())?;
    let (handle, (done, result)) = (node.handle().with_timeout(PATIENCE), oneshot::channel());
    let work = async { drop(done.send(work(handle).await)) };
    let ended = node.run(std::future::pending::<()>(), work).await;
    ended.map_err(|it| it.to_string())?;
    Ok(result.await.unwrap())
}

#[tokio::test]
async fn the_value_in_a_refusal_accepts_that_mismatch_and_no_other() {
    async fn count<const MIN: u64>(config: ReplicaConfig) -> Result<usize, String> {
        let read =
            async |it: ReplicatedHandle<Orders<MIN>>| match it.read_stale(Orders::count).await {
                Ok(count) => count,
                Err(_) => std::future::pending().await,
            };
        run(config, read).await
    }

    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let ([a, b, c], _ports) = cluster(&folder);
    let peers = [b, c].map(|it| {
        let node = Replicated::<Lenient>::new(it).unwrap();
        tokio::spawn(node.run(std::future::pending::<()>(), std::future::pending::<()>()))
    });
    let write = async |orders: ReplicatedHandle<Lenient>| {
        for amount in (0..20).rev() {
            orders.write(amount).await.unwrap();
        }
    };
    run(a.clone(), write).await.unwrap();
    // From here on, the node hears no verdict of its peers.
    peers.iter().for_each(tokio::task::JoinHandle::abort);
    let value_in = |error: String| error.split('"').nth(1).unwrap().to_owned();
    let value = value_in(count::<10>(a.clone()).await.unwrap_err());
    let accepting = a
        .clone()
        .accept_mismatch(format!(" '{}'\r\n", value.to_uppercase()));
    let (log, _guard) = listen(Level::WARN);
    assert_eq!(count::<10>(accepting.clone()).await, Ok(10));
    assert_eq!(
        (log.count("without a check"), log.count("is ignored")),
        (1, 0)
    );
    assert_eq!(count::<10>(a.clone()).await, Ok(10));

    let both = value_in(count::<15>(accepting).await.unwrap_err());
    assert!(both.starts_with(&format!("{value},")), "{both}");
    assert_eq!(count::<0>(a.accept_mismatch(both)).await, Ok(20));
    let error = count::<0>(alone(&Folder::new()).accept_mismatch("true"))
        .await
        .unwrap_err();
    assert!(error.starts_with("accept_mismatch: \"true\""), "{error}");
}
