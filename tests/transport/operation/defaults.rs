//! A node with a plain `Config` is safe: through restarts, handovers, dead jobs and calls that were left in the program.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::prelude::*;
use streamraft::groups::Groups;
use streamraft::raft::{LogLimits, MemoryLog, Raft};
use streamraft::store::MemoryStore;
use streamraft::transport::{Adapter, MemoryNetwork};
use streamraft::{Command, Config, Error, Leadership, NodeHandle, Term, TinyRaft};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// A running node, which crashes when it is dropped.
struct Running {
    view: Leadership<u64>,
    handle: NodeHandle<Command<u64>>,
    task: JoinHandle<()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Runs a `TinyRaft`, with or without a store.
macro_rules! run {
    ($network:expr, $id:expr, $node:expr) => {{
        let node = $node;
        let view = node.leadership();
        let node = node.stop_on(future::pending::<()>());
        let handle = node.handle();
        let (to_peers, from_peers) = Adapter::new(&node, $network.connect($id)).split();
        let (to_node, from_node) = node.split();
        let both = future::join(from_node.forward(to_peers), from_peers.forward(to_node));
        let task = tokio::spawn(both.map(drop));
        Running { view, handle, task }
    }};
}

/// One of three nodes, of which the first is preferred.
fn config(id: u64) -> Config<u64> {
    let config = Config::with_id(id, 1..=3).unwrap();
    config.leader_priority((id == 1).into())
}

fn plain(network: &MemoryNetwork<u64>, id: u64) -> Running {
    run!(network, id, TinyRaft::new(config(id)).unwrap())
}

fn on_new_disk(network: &MemoryNetwork<u64>, config: Config<u64>) -> Running {
    let id = *config.node_id();
    run!(
        network,
        id,
        TinyRaft::new(config).unwrap().durable(MemoryStore::new())
    )
}

/// The only token, ten seconds from now.
async fn token(nodes: &[Running]) -> u64 {
    sleep(10 * SECOND).await;
    let tokens = Vec::from_iter(nodes.iter().filter_map(|it| it.view.token()));
    assert_eq!(tokens.len(), 1, "{tokens:?}");
    tokens[0].get()
}

#[tokio::test(start_paused = true)]
async fn tokens_rise_after_all_nodes_or_a_majority_have_restarted() {
    let network = MemoryNetwork::new();
    let mut nodes = [1, 2, 3].map(|id| plain(&network, id));
    let mut tokens = vec![token(&nodes).await];
    for restarted in [3, 2, 3] {
        // The third node misses an election.
        network.isolate(&3);
        nodes[0].handle.send(Command::Resign).await.unwrap();
        tokens.push(token(&nodes).await);
        for (id, node) in (1..=restarted).zip(&mut nodes) {
            *node = plain(&network, id);
        }
        network.heal();
        tokens.push(token(&nodes).await);
    }
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

#[tokio::test(start_paused = true)]
async fn a_group_has_dated_terms_unless_it_has_a_seed_on_a_paused_clock() {
    let config = Config::with_id(1_u64, [1, 2]).unwrap();
    let mut groups = Groups::new(&config).unwrap();
    groups.insert(0_u64, config.clone()).unwrap();
    groups.insert(1, config.seed(1)).unwrap();
    let _ = timeout(3 * SECOND, groups.by_ref().count()).await;
    let terms = [0, 1].map(|key| {
        groups.force_nodes(&key, [1]).unwrap();
        groups.remove(&key).unwrap().term()
    });
    assert!(terms[0] > 1 << 39 && terms[1] == 1 << 20, "{terms:?}");
}

#[tokio::test(start_paused = true)]
async fn a_handover_waits_for_the_item_in_progress() {
    for command in [Command::Stop, Command::Resign] {
        let network = MemoryNetwork::new();
        let nodes = [1, 2, 3].map(|id| plain(&network, id));
        let first = token(&nodes).await;
        let (view, finished) = (nodes[0].view.clone(), Arc::new(AtomicU64::new(0)));
        let count = Arc::clone(&finished);
        tokio::spawn(nodes[0].view.each(async move |_term| {
            sleep(5 * SECOND).await;
            count.fetch_add(view.is_leader().into(), Relaxed);
        }));
        sleep(SECOND).await;
        nodes[0].handle.send(command).await.unwrap();
        assert!(token(&nodes).await > first);
        assert_eq!(finished.load(Relaxed), 1);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_node_that_has_lost_a_job_follows_until_another_starts() {
    let orders = |term: Term<u64>| term.gate(stream::repeat(())).then(|_| sleep(SECOND));
    for (panics, has_other_job) in [(true, false), (false, false), (true, true), (false, true)] {
        let network = MemoryNetwork::new();
        let nodes = [1, 2, 3].map(|id| plain(&network, id));
        let view = &nodes[0].view;
        let work = |name| tokio::spawn(view.named(name).terms().flat_map(orders).count());
        if has_other_job {
            work("other");
        }
        match panics {
            true => tokio::spawn(view.each(async |_term| panic!("a bug"))),
            false => tokio::spawn(view.terms().flat_map(orders).take(3).count().map(drop)),
        };
        sleep(150 * SECOND).await;
        token(&nodes).await;
        assert!(!view.is_leader(), "{panics}, {has_other_job}");
        // A job that has come and gone replaces nothing.
        let mut terms = view.named("once").terms();
        assert!(timeout(SECOND, terms.next()).await.is_err());
        terms.finish();
        drop(terms);
        assert!(timeout(150 * SECOND, view.elected()).await.is_err());
        work("new");
        assert!(timeout(150 * SECOND, view.elected()).await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_have_all_lost_a_job_do_not_trade_the_leadership() {
    let network = MemoryNetwork::new();
    let nodes = [1, 2, 3].map(|id| plain(&network, id));
    for node in &nodes {
        tokio::spawn(node.view.each(async |_term| panic!("a bug")));
        tokio::spawn(node.view.each(async |mut term| term.ending().await));
    }
    sleep(240 * SECOND).await;
    let settled = token(&nodes).await;
    sleep(120 * SECOND).await;
    assert_eq!(token(&nodes).await, settled);
}

#[tokio::test(start_paused = true)]
async fn the_item_in_progress_finishes_when_the_followers_stop_first() {
    let network = MemoryNetwork::new();
    let nodes = [1, 2, 3].map(|id| plain(&network, id));
    token(&nodes).await;
    let (view, finished) = (nodes[0].view.clone(), Arc::new(AtomicU64::new(0)));
    let count = Arc::clone(&finished);
    tokio::spawn(nodes[0].view.each(async move |_term| {
        sleep(5 * SECOND).await;
        count.fetch_add(view.is_leader().into(), Relaxed);
    }));
    for node in nodes.iter().rev() {
        sleep(SECOND).await;
        node.handle.send(Command::Stop).await.unwrap();
    }
    sleep(3 * SECOND).await;
    assert_eq!(finished.load(Relaxed), 1);
    assert!(nodes.iter().all(|it| it.task.is_finished()));
}

#[tokio::test(start_paused = true)]
async fn force_nodes_is_refused_until_the_majority_is_really_gone() {
    let mut early = TinyRaft::new(config(1)).unwrap();
    assert_eq!(early.force_nodes([1]), Err(Error::JustStarted));
    assert_eq!(early.state().voters(), [1, 2, 3]);

    let network = MemoryNetwork::new();
    let mut nodes = Vec::from([3, 2, 1].map(|id| on_new_disk(&network, config(id))));
    let first = token(&nodes).await;
    for node in &nodes {
        let refusal = node.handle.send(Command::ForceNodes(vec![3])).await;
        assert_eq!(refusal, Err(Error::HasLeader { leader: "1".into() }));
    }
    assert_eq!(token(&nodes).await, first);
    nodes.truncate(1);
    sleep(3 * SECOND).await;
    let force = Command::ForceNodes(vec![3]);
    nodes[0].handle.send(force).await.unwrap();
    assert!(token(&nodes).await > first);
}

#[tokio::test(start_paused = true)]
async fn the_time_before_the_first_poll_does_not_allow_force_nodes() {
    async fn check<N: Stream + Unpin>(mut node: N, force: fn(&mut N) -> Result<(), Error>) {
        sleep(5 * SECOND).await;
        assert_eq!(force(&mut node), Err(Error::JustStarted));
        sleep(5 * SECOND).await;
        let _ = timeout(SECOND / 2, node.by_ref().count()).await;
        assert_eq!(force(&mut node), Err(Error::JustStarted));
        let _ = timeout(SECOND, node.by_ref().count()).await;
        assert_eq!(force(&mut node), Ok(()));
    }
    check(TinyRaft::new(config(1)).unwrap(), |it| it.force_nodes([1])).await;
    let raft = Raft::new(config(1), LogLimits::default(), MemoryLog::new());
    check(raft.unwrap(), |it| it.force_nodes([1])).await;
    let mut groups = Groups::new(&config(1)).unwrap();
    groups.insert(0_u64, config(1)).unwrap();
    check(groups, |it| it.force_nodes(&0, [1])).await;
}

#[tokio::test(start_paused = true)]
async fn with_a_store_bootstrap_founds_no_cluster_early_but_force_nodes_does() {
    let alone = Config::with_id(1, [1]).unwrap().bootstrap();
    let alone = on_new_disk(&MemoryNetwork::new(), alone);
    assert!(
        timeout(SECOND * 9 / 10, alone.view.elected())
            .await
            .is_err()
    );
    token(&[alone]).await;

    let network = MemoryNetwork::new();
    let nodes = [1, 2].map(|id| on_new_disk(&network, config(id).bootstrap()));
    sleep(30 * SECOND).await;
    assert!(nodes.iter().all(|it| it.view.state().term() == 0));
    let force = Command::ForceNodes(vec![1, 2]);
    nodes[0].handle.send(force).await.unwrap();
    token(&nodes).await;
}
