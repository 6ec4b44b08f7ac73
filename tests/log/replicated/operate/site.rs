//! [`Site`]: the machines of an operator, who deploys the same settings on all of them.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use example_support::reserved_port::ReservedPort;
use streamraft::replicated::{Replicated, ReplicatedHandle};
use streamraft::{NodeId, Replica, ReplicaConfig, ReplicaError};
use support::folder::Folder;
use support::traces::{Log, listen};
use support::until_async;
use tracing::Level;
use tracing::subscriber::DefaultGuard;

use super::super::nodes::{PATIENCE, PEERS_SECRET, Running, stop_all};
use super::super::{Bank, deposit};

/// A node is named by a letter, and several nodes by a string. The letter `l` stands for the id `local`.
pub(super) struct Site<B = ReplicatedHandle<Bank>> {
    pub(super) nodes: BTreeMap<char, Running<B>>,
    pub(super) list: &'static str,
    pub(super) recover_from: String,
    /// The permission to found a cluster. It expires when the cluster is first full.
    pub(super) new_cluster: Cell<&'static str>,
    /// The sum of the acknowledged deposits.
    pub(super) total: u64,
    pub(super) log: Log,
    pub(super) folder: Folder,
    pub(super) ports: BTreeMap<char, ReservedPort>,
    /// They stay reserved, because nodes with an old list still dial them.
    old_ports: Vec<ReservedPort>,
    _listening: DefaultGuard,
}

/// The handle of a node's state, which is `()` for a `Replica` without a log.
pub(super) trait Kind: Clone + 'static {
    fn start(config: ReplicaConfig) -> Result<Running<Self>, ReplicaError>;

    fn state(&self) -> Option<&ReplicatedHandle<Bank>>;

    fn is_ready(&self) -> bool {
        self.state().is_none_or(ReplicatedHandle::is_ready)
    }
}

impl Kind for ReplicatedHandle<Bank> {
    fn start(config: ReplicaConfig) -> Result<Running, ReplicaError> {
        Replicated::new(config).map(Running::new)
    }

    fn state(&self) -> Option<&Self> {
        Some(self)
    }
}

impl Kind for () {
    fn start(config: ReplicaConfig) -> Result<Running<()>, ReplicaError> {
        Replica::new(config).map(Running::without_log)
    }

    fn state(&self) -> Option<&ReplicatedHandle<Bank>> {
        None
    }
}

/// Longer than a node waits without a leader before it logs its position or acts on the setting.
pub(super) const OUTAGE: Duration = Duration::from_secs(11);

/// Lets time pass in which the nodes only wait. The site's clock needs a thread switch for every 2 ms, which takes ten times as long on
/// an overloaded host. Do not use this while a node must hear from a peer or a disk in time.
pub(super) async fn skip(time: Duration) {
    const STEP: Duration = Duration::from_millis(50);
    for _ in 0..time.as_millis() / STEP.as_millis() {
        tokio::time::advance(STEP).await;
    }
}

pub(super) fn new_ports() -> BTreeMap<char, ReservedPort> {
    let reserve = |node| (node, ReservedPort::new().unwrap());
    "abcdel".chars().map(reserve).collect()
}

pub(super) fn id(node: char) -> String {
    if node == 'l' {
        "local".into()
    } else {
        node.into()
    }
}

impl Site {
    /// Returns `None` if the test has run in a process of its own.
    pub(super) fn new(list: &'static str) -> Option<Self> {
        support::program::in_own_process(512).then(|| Self::on_this_thread(list))
    }

    pub(super) async fn founded(list: &'static str) -> Option<Self> {
        let mut site = Self::new(list)?;
        site.start_all(list).await;
        site.assert_full().await;
        Some(site)
    }

    /// A flush of the node's previous run can still hold the lock of its directory.
    pub(super) async fn open(&self, node: char) -> Replicated<Bank> {
        let open = async || Replicated::new(self.config(node)).map_err(|error| error.to_string());
        until_async(PATIENCE, open).await
    }

    /// Restarts the nodes one at a time, and writes through each of them.
    pub(super) async fn roll(&mut self, nodes: &str) {
        for node in nodes.chars() {
            self.stop(&node.to_string()).await;
            self.start(node).await;
            self.write(node).await;
        }
    }

    pub(super) async fn write(&mut self, node: char) {
        self.total += 1;
        assert_eq!(
            self.nodes[&node].bank.write(deposit(1)).await,
            Ok(self.total)
        );
    }

    /// Waits [until the cluster is full](Self::until_full). Each node must then take a write, and have all earlier ones.
    pub(super) async fn assert_full(&mut self) {
        self.until_full().await;
        let listed: Vec<_> = self.list.chars().collect();
        for node in &listed {
            self.write(*node).await;
        }
        for node in &listed {
            assert_eq!(
                self.nodes[node].bank.read(Bank::total).await,
                Ok(self.total)
            );
        }
    }
}

impl<B: Kind> Site<B> {
    pub(super) fn on_this_thread(list: &'static str) -> Self {
        support::clock::ignore_stalls();
        let (log, listening) = listen(Level::INFO);
        Self {
            nodes: BTreeMap::new(),
            list,
            recover_from: String::new(),
            new_cluster: Cell::new("always"),
            total: 0,
            log,
            folder: Folder::new(),
            ports: new_ports(),
            old_ports: Vec::new(),
            _listening: listening,
        }
    }

    /// Gives a node another address.
    pub(super) fn readdress(&mut self, node: char) {
        let old = self.ports.insert(node, ReservedPort::new().unwrap());
        self.old_ports.extend(old);
    }

    pub(super) fn directory(&self, node: char) -> PathBuf {
        let directory = self.folder.join(id(node));
        fs::create_dir_all(&directory).unwrap();
        directory
    }

    pub(super) fn config(&self, node: char) -> ReplicaConfig {
        let peers = self
            .list
            .chars()
            .map(|it| format!("{}={}", id(it), self.ports[&it].address()));
        let config = ReplicaConfig::new("bank", peers, self.directory(node));
        let config = config
            .id(id(node))
            .listen(self.ports[&node].address().to_string());
        config
            .peers_secret(PEERS_SECRET)
            .new_cluster(self.new_cluster.get())
            .recover_from(&self.recover_from)
    }

    pub(super) async fn start(&mut self, node: char) {
        self.start_with(node, self.config(node)).await;
    }

    /// The node's lines in the log contain `node{id=a}`.
    pub(super) async fn start_with(&mut self, node: char, config: ReplicaConfig) {
        let span = tracing::error_span!("node", id = %node);
        // A flush of the node's previous run can still hold the lock of its directory.
        let start =
            async || span.in_scope(|| B::start(config.clone()).map_err(|it| it.to_string()));
        let running = until_async(PATIENCE, start).await;
        assert!(self.nodes.insert(node, running).is_none());
    }

    pub(super) async fn start_all(&mut self, nodes: &str) {
        for node in nodes.chars() {
            self.start(node).await;
        }
    }

    pub(super) async fn stop(&mut self, nodes: &str) {
        stop_all(nodes.chars().map(|it| self.nodes.remove(&it).unwrap())).await;
    }

    /// Drops the nodes at once, so that they neither hand over nor save anything else.
    pub(super) async fn crash(&mut self, nodes: &str) {
        let nodes: Vec<_> = nodes
            .chars()
            .filter_map(|it| self.nodes.remove(&it))
            .collect();
        nodes.iter().for_each(|node| node.task.abort());
        for mut node in nodes {
            assert!((&mut node.task).await.unwrap_err().is_cancelled());
        }
    }

    /// Crashes the nodes, and gives them empty disks.
    pub(super) async fn lose(&mut self, nodes: &str) {
        self.crash(nodes).await;
        for node in nodes.chars() {
            until_async(PATIENCE, async || {
                fs::remove_dir_all(self.directory(node)).is_ok()
            })
            .await;
        }
    }

    pub(super) fn voters(&self, node: char) -> String {
        let state = self.nodes[&node].leadership.state();
        state.voters().iter().map(|id| &id.as_str()[..1]).collect()
    }

    /// Waits until exactly the listed nodes vote from their present disks, and are ready.
    pub(super) async fn until_full(&self) {
        let mut listed: Vec<_> = self.list.chars().collect();
        listed.sort_unstable();
        let ids: Vec<_> = listed
            .iter()
            .map(|it| NodeId::new(id(*it)).unwrap())
            .collect();
        until_async(PATIENCE, async || {
            let states: Vec<_> = listed
                .iter()
                .map(|it| self.nodes[it].leadership.state())
                .collect();
            let disks: Vec<_> = states.iter().map(|it| it.hard_state().disk()).collect();
            let mut memberships = states.iter().map(|it| it.hard_state().membership());
            let is_full =
                memberships.all(|it| it.voters == ids && it.target == ids && *it.disks == *disks);
            let is_ready = listed.iter().all(|it| self.nodes[it].bank.is_ready());
            (is_full && is_ready)
                .then_some(())
                .ok_or_else(|| format!("{states:?}"))
        })
        .await;
        self.new_cluster.set("2020-01-01");
    }

    pub(super) async fn logs(&self, text: &str) {
        until_async(PATIENCE, async || {
            (self.log.count(text) > 0)
                .then_some(())
                .ok_or_else(|| format!("no line with {text:?}"))
        })
        .await;
    }

    /// Waits until a node without a leader warns with its position, and copies that as an operator does.
    pub(super) async fn position(&self, node: char) -> String {
        let text = format!("the log position of this node is {node}=");
        skip(OUTAGE).await;
        until_async(PATIENCE, async || {
            let line = self
                .log
                .lines()
                .into_iter()
                .rfind(|line| line.contains(&text));
            let line = line.filter(|line| line.contains("WARN"))?;
            let position = line.split_once(&text)?.1.split(' ').next()?;
            Some(format!("{node}={position}"))
        })
        .await
    }
}

impl<B> Drop for Site<B> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log.lines().join("\n"));
        }
    }
}
