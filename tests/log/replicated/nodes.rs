//! `Replicated` with real sockets and disks, in this process.

use std::future::pending;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use example_support::reserved_port::ReservedPort;
use futures::future::join_all;
use streamraft::replicated::{Replicated, ReplicatedHandle};
use streamraft::{Leadership, Replica, ReplicaConfig, ReplicaError, ReplicaHandle};
use support::folder::Folder;
use support::until_async;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::Instrument;

use super::{Bank, Command, deposit};

/// No request takes this long, however busy the machine is.
pub(super) const PATIENCE: Duration = Duration::from_secs(120);

pub(super) const PEERS_SECRET: &str = "peers-peers-peers-peers-peers-peers";
pub(super) const CLIENT_SECRET: &str = "client-client-client-client-client";

/// `B` is `()` for a replica without a log.
pub(super) struct Running<B = ReplicatedHandle<Bank>> {
    pub(super) bank: B,
    pub(super) handle: ReplicaHandle,
    pub(super) leadership: Leadership,
    pub(super) client_addr: Option<SocketAddr>,
    stop: oneshot::Sender<()>,
    pub(super) task: JoinHandle<Result<(), ReplicaError>>,
}

impl Running {
    pub(super) fn new(node: Replicated<Bank>) -> Self {
        let (stop, stopped) = oneshot::channel();
        Self {
            bank: node.handle().with_timeout(PATIENCE),
            handle: node.replica_handle(),
            leadership: node.leadership(),
            client_addr: node.client_addr(),
            stop,
            task: tokio::spawn(node.run(pending::<()>(), stopped).in_current_span()),
        }
    }

    pub(super) fn start(config: &ReplicaConfig) -> Self {
        Self::new(Replicated::new(config.clone()).unwrap())
    }
}

impl Running<()> {
    pub(super) fn without_log(node: Replica) -> Self {
        let (stop, stopped) = oneshot::channel();
        Self {
            bank: (),
            handle: node.handle(),
            leadership: node.leadership(),
            client_addr: None,
            stop,
            task: tokio::spawn(node.run(pending::<()>(), stopped).in_current_span()),
        }
    }
}

impl<B> Running<B> {
    pub(super) async fn stop(self) {
        drop(self.stop);
        self.task.await.unwrap().unwrap();
    }
}

pub(super) async fn stop_all<B>(nodes: impl IntoIterator<Item = Running<B>>) {
    join_all(nodes.into_iter().map(Running::stop)).await;
}

pub(super) fn alone(data_dir: &Path) -> ReplicaConfig {
    ReplicaConfig::new("bank", [""; 0], data_dir).new_cluster("always")
}

/// The settings of three nodes, and the ports that stay reserved for them.
pub(super) fn cluster(data_dir: &Path) -> ([ReplicaConfig; 3], [ReservedPort; 3]) {
    let (ids, ports) = (
        ["a", "b", "c"],
        [(); 3].map(|()| ReservedPort::new().unwrap()),
    );
    let peers = [0, 1, 2].map(|at| format!("{}={}", ids[at], ports[at].address()));
    let config = ReplicaConfig::new("bank", peers, data_dir)
        .new_cluster("always")
        .peers_secret(PEERS_SECRET);
    (ids.map(|id| config.clone().id(id)), ports)
}

#[tokio::test]
async fn one_node_needs_only_a_directory_and_keeps_its_state() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    for total in 1..=2 {
        let node = Running::start(&alone(&folder));
        assert_eq!(node.bank.write(deposit(1)).await, Ok(total));
        node.stop().await;
    }
    assert!(folder.join("local.node/log").exists());
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_node_restarts_right_after_its_task_was_aborted_during_writes() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    for total in 1..=5 {
        let node = Running::start(&alone(&folder));
        assert_eq!(node.bank.write(deposit(1)).await, Ok(total));
        let notes = (0..8).map(|_| Box::pin(node.bank.write(Command::Note("x".repeat(50_000)))));
        let (first, _, _unfinished) = futures::future::select_all(notes).await;
        first.unwrap();
        node.task.abort();
        assert!(node.task.await.unwrap_err().is_cancelled());
    }
}

#[tokio::test]
async fn a_node_does_not_start_empty_beside_the_log_that_it_had_under_other_settings() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    drop(Replicated::<Bank>::new(alone(&folder)).unwrap());
    let ([listed, ..], _ports) = cluster(&folder);
    let error = Replicated::<Bank>::new(listed.clone())
        .unwrap_err()
        .to_string();
    assert!(error.contains("log of the node \"local\""), "{error}");

    std::fs::remove_dir_all(folder.join("local.node")).unwrap();
    drop(Replicated::<Bank>::new(listed).unwrap());
    let error = Replicated::<Bank>::new(alone(&folder))
        .unwrap_err()
        .to_string();
    assert!(error.contains("log of the node \"a\""), "{error}");
}

#[tokio::test]
async fn a_command_that_blocks_delays_neither_the_node_nor_its_runtime() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let node = Running::start(&alone(&folder));
    node.bank.write(deposit(1)).await.unwrap();
    let bank = node.bank.clone();
    let slow = tokio::spawn(async move { bank.write(Command::Sleep(PATIENCE)).await });
    // This test has one thread, which the node and the reader share.
    let impatient = node.bank.with_timeout(Duration::from_millis(50));
    let blocked = async { while impatient.read(Bank::total).await.is_ok() {} };
    timeout(PATIENCE / 2, blocked).await.unwrap();
    let lease = node.leadership.lease();
    until_async(PATIENCE / 2, async || node.leadership.lease() > lease).await;
    assert!(!slow.is_finished());
}

#[tokio::test]
async fn a_job_writes_while_it_drains_and_starts_on_the_latest_state() {
    if !support::program::in_own_process(256) {
        return;
    }
    support::clock::ignore_stalls();
    let folder = Folder::new();
    for total in [0, 1] {
        let node = Replicated::<Bank>::new(alone(&folder)).unwrap();
        let (bank, started) = (
            node.handle().with_timeout(PATIENCE),
            tokio::sync::Notify::new(),
        );
        let job = node.leadership().each(async |mut term| {
            assert_eq!(bank.read(Bank::total).await, Ok(total));
            started.notify_one();
            term.ending().await;
            assert_eq!(bank.write(deposit(1)).await, Ok(total + 1));
        });
        node.run(job, started.notified()).await.unwrap();
    }
}

/// A stopping node waits 5 s for its writes, which a slow host can exceed. On virtual time,
/// `a_rolling_restart_fails_no_accepted_write` allows no failure at all.
#[tokio::test]
async fn a_rolling_restart_fails_an_accepted_write_only_after_the_stop_timeout() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let (configs, _ports) = cluster(&folder);
    let mut nodes = Vec::from(configs.each_ref().map(Running::start));
    let (mut answers, mut unknown) = (Vec::new(), 0);
    for config in &configs {
        let node = nodes.remove(0);
        let bank = node.bank.clone();
        bank.caught_up().await.unwrap();
        let mut writes = join_all((0..25).map(|_| bank.write(deposit(1))));
        assert!(futures::poll!(&mut writes).is_pending());
        let began = Instant::now();
        node.stop().await;
        let has_timed_out = began.elapsed() >= Duration::from_secs(5);
        for written in writes.await {
            match written {
                Ok(total) => answers.push(total),
                Err(error) => {
                    assert!(has_timed_out, "{error}");
                    unknown += u64::from(error.may_have_been_applied());
                }
            }
        }
        nodes.push(Running::start(config));
    }
    let total = nodes[2].bank.read(Bank::total).await.unwrap();
    let confirmed = answers.len() as u64;
    assert!(
        (confirmed..=confirmed + unknown).contains(&total),
        "{total}"
    );
    answers.sort_unstable();
    assert!(answers.is_sorted_by(|a, b| a < b), "{answers:?}");
    stop_all(nodes).await;
}

#[tokio::test]
async fn an_unused_log_and_a_restore_do_not_keep_a_cluster_from_forming() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let ((configs, _ports), file) = (cluster(&folder), folder.join("backup"));
    let ports = [(); 2].map(|()| ReservedPort::new().unwrap());
    let peers = |ids: [&str; 2]| [0, 1].map(|at| format!("{}={}", ids[at], ports[at].address()));
    let pair = |ids| {
        ReplicaConfig::new("bank", peers(ids), &*folder)
            .new_cluster("always")
            .peers_secret(PEERS_SECRET)
    };
    drop(Replicated::<Bank>::new(pair(["typo", "b"]).id("typo")).unwrap());
    let nodes = configs.each_ref().map(Running::start);
    nodes[0].bank.write(deposit(5)).await.unwrap();
    nodes[0].bank.backup(&file).await.unwrap();
    stop_all(nodes).await;

    let renamed = ["x", "y"].map(|id| pair(["x", "y"]).id(id));
    for config in &renamed {
        Replicated::<Bank>::restore(config.clone(), &file)
            .await
            .unwrap();
    }
    let nodes = renamed.each_ref().map(Running::start);
    assert_eq!(nodes[0].bank.write(deposit(1)).await, Ok(6));
    stop_all(nodes).await;
}

#[tokio::test]
async fn nodes_that_share_a_directory_grow_and_found_a_cluster_from_one_restored_log() {
    if !support::program::in_own_process(256) {
        return;
    }
    let [old, new] = [Folder::new(), Folder::new()];
    let node = Running::start(&alone(&old));
    node.bank.write(deposit(5)).await.unwrap();
    node.bank.backup(old.join("backup")).await.unwrap();
    node.stop().await;
    let ports = ["local", "b"].map(|id| (id, ReservedPort::new().unwrap()));
    let peers = ports
        .each_ref()
        .map(|(id, port)| format!("{id}={}", port.address()));
    let config = |folder: &Path, id| {
        ReplicaConfig::new("bank", peers.clone(), folder)
            .new_cluster("always")
            .id(id)
    };
    Replicated::<Bank>::restore(config(&new, "local"), old.join("backup"))
        .await
        .unwrap();
    for folder in [&old, &new] {
        let nodes = ["b", "local"].map(|id| Running::start(&config(folder, id)));
        assert_eq!(nodes[0].bank.write(deposit(1)).await, Ok(6));
        stop_all(nodes).await;
    }
}
