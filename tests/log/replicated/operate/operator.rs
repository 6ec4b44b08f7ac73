//! [`Operator`]: follows the guide on a [`Site`] that is under load, and draws from a seed whatever the guide leaves open.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use streamraft::{Leadership, ReplicaConfig};
use support::until_async;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::super::Command;
use super::super::nodes::PATIENCE;
use super::site::{Kind, Site};

/// The results that the cluster's clients have observed.
#[derive(Default)]
pub(super) struct Ledger {
    writes: u64,
    /// The clients send no writes, so the log does not advance.
    pub(super) is_idle: bool,
    /// The acknowledged writes, each with the node that took it.
    pub(super) acknowledged: Vec<(char, String)>,
    /// The tokens of the lease holders, in the order of time.
    tokens: Vec<(u64, char)>,
}

pub(super) struct Operator<B> {
    pub(super) site: Site<B>,
    pub(super) rng: StdRng,
    pub(super) ledger: Arc<Mutex<Ledger>>,
    /// Whether a procedure is about the node that leads.
    picks_leader: bool,
    /// The settings with which the platform restarts a node that was killed.
    deployed: BTreeMap<char, ReplicaConfig>,
    killed: BTreeSet<char>,
    users: BTreeMap<char, JoinHandle<()>>,
}

/// Returns these nodes without those.
pub(super) fn without(nodes: &str, those: &str) -> &'static str {
    nodes.replace(|it| those.contains(it), "").leak()
}

/// Writes through one node for as long as it runs, and notes when it holds the lease.
async fn use_node<B: Kind>(node: char, bank: B, leadership: Leadership, ledger: &Mutex<Ledger>) {
    loop {
        let note = {
            let mut ledger = ledger.lock().unwrap();
            if leadership.is_leader() {
                ledger.tokens.push((leadership.state().term(), node));
            }
            ledger.writes += 1;
            (!ledger.is_idle).then(|| ledger.writes.to_string())
        };
        if let Some((bank, note)) = bank.state().zip(note)
            && bank.write(Command::Note(note.clone())).await.is_ok()
        {
            ledger.lock().unwrap().acknowledged.push((node, note));
        }
        sleep(Duration::from_millis(150)).await;
    }
}

impl<B: Kind> Operator<B> {
    /// Even seeds pick the leader, so that any two seeds in a row cover both roles.
    pub(super) fn new(seed: u64, procedure: u64) -> Self {
        Self {
            site: Site::on_this_thread(""),
            rng: StdRng::seed_from_u64(seed << 8 | procedure),
            ledger: Arc::default(),
            picks_leader: seed.is_multiple_of(2),
            deployed: BTreeMap::new(),
            killed: BTreeSet::new(),
            users: BTreeMap::new(),
        }
    }

    /// Starts a new cluster, and returns the node that the procedure is about.
    pub(super) async fn found(&mut self, list: &'static str) -> char {
        self.site.list = list;
        self.start(list).await;
        self.finish().await;
        let leader = self.leader().await;
        let others: Vec<_> = list.chars().filter(|it| *it != leader).collect();
        let follower = others.choose(&mut self.rng).filter(|_| !self.picks_leader);
        follower.copied().unwrap_or(leader)
    }

    pub(super) async fn leader(&self) -> char {
        until_async(PATIENCE, async || {
            let mut nodes = self.site.nodes.iter();
            let leader = nodes.find(|(_, it)| it.leadership.is_leader());
            leader.map(|(node, _)| *node)
        })
        .await
    }

    pub(super) fn shuffled(&mut self, nodes: &str) -> Vec<char> {
        let mut nodes: Vec<_> = nodes.chars().collect();
        nodes.shuffle(&mut self.rng);
        nodes
    }

    /// Starts these nodes with the site's present settings, in any order.
    pub(super) async fn start(&mut self, nodes: &str) {
        for node in self.shuffled(nodes) {
            self.start_with(node, self.site.config(node)).await;
        }
    }

    pub(super) async fn start_with(&mut self, node: char, config: ReplicaConfig) {
        tracing::info!("OPERATOR starts {node} with the list {:?}", self.site.list);
        self.killed.remove(&node);
        self.deployed.insert(node, config.clone());
        self.site.start_with(node, config).await;
        let (running, ledger) = (&self.site.nodes[&node], Arc::clone(&self.ledger));
        let (bank, leadership) = (running.bank.clone(), running.leadership.clone());
        let user = async move { use_node(node, bank, leadership, &ledger).await };
        let user = tokio::task::spawn_local(user);
        self.users.insert(node, user);
    }

    /// Stops these nodes for good, or until the operator starts them.
    pub(super) async fn stop(&mut self, nodes: &str) {
        tracing::info!("OPERATOR stops {nodes}");
        let running = nodes.replace(|it| !self.site.nodes.contains_key(&it), "");
        self.site.stop(&running).await;
        self.forget(nodes);
    }

    /// Kills these nodes, and gives them empty disks.
    pub(super) async fn lose(&mut self, nodes: &str) {
        tracing::info!("OPERATOR loses the disks of {nodes}");
        self.forget(nodes);
        self.site.lose(nodes).await;
    }

    pub(super) fn forget(&mut self, nodes: &str) {
        for node in nodes.chars() {
            self.killed.remove(&node);
            self.users.remove(&node).inspect(JoinHandle::abort);
        }
    }

    /// Restarts the nodes that were killed, as a platform does.
    async fn revive(&mut self) {
        for node in self.killed.clone() {
            self.start_with(node, self.deployed[&node].clone()).await;
        }
    }

    /// The number of lines so far. A later line is news to the operator.
    pub(super) fn mark(&self) -> usize {
        self.site.log.lines().len()
    }

    /// Waits for the first line after `mark` that has all these parts, and returns the node that has logged it.
    ///
    /// Right after the line, that node or all nodes may be killed. They stay down during the operator's next step.
    pub(super) async fn wait_for(&mut self, mark: usize, parts: &[&str]) -> char {
        self.revive().await;
        let log = &self.site.log;
        let line = timeout(PATIENCE, async {
            loop {
                let mut news = log.lines().into_iter().skip(mark);
                match news.find(|line| parts.iter().all(|it| line.contains(it))) {
                    Some(line) => break line,
                    None => log.written().await,
                }
            }
        });
        let line = (line.await).unwrap_or_else(|_| panic!("no line with {parts:?}"));
        let (_, rest) = line.split_once("node{id=").expect("a line of a node");
        let node = rest.chars().next().unwrap();
        self.maybe_kill(node).await;
        node
    }

    /// Returns within one tick of the site's clock after the node has become ready.
    pub(super) async fn wait_until_ready(&mut self, node: char) {
        self.revive().await;
        let ready = timeout(PATIENCE, async {
            while !self.site.nodes[&node].bank.is_ready() {
                sleep(Duration::from_millis(1)).await;
            }
        });
        (ready.await).unwrap_or_else(|_| panic!("{node} does not become ready"));
    }

    pub(super) async fn maybe_kill(&mut self, node: char) {
        let running = self.site.nodes.keys().copied();
        let victims: String = match self.rng.random_range(0..6) {
            0 => running.collect(),
            1 | 2 => running.filter(|it| *it == node).collect(),
            _ => return,
        };
        tracing::info!("OPERATOR sees {victims} killed");
        self.forget(&victims);
        self.site.crash(&victims).await;
        self.killed.extend(victims.chars());
    }

    /// Restarts these nodes one at a time, in any order, as "Deploy a new version" says.
    pub(super) async fn roll(&mut self, nodes: &str) {
        for node in self.shuffled(nodes) {
            self.stop(&node.to_string()).await;
            let mark = self.mark();
            self.start(&node.to_string()).await;
            self.wait_for(mark, &[&format!("node{{id={node}}}"), " leads"])
                .await;
            if self
                .site
                .nodes
                .get(&node)
                .is_none_or(|it| !it.bank.is_ready())
            {
                self.wait_until_ready(node).await;
            }
        }
    }

    /// Checks that the listed nodes are the cluster, that it works, and that its users have seen nothing wrong.
    pub(super) async fn finish(&mut self) {
        self.revive().await;
        self.site.until_full().await;
        let seen = || {
            let ledger = self.ledger.lock().unwrap();
            (ledger.tokens.len(), ledger.acknowledged.clone())
        };
        let (tokens, acknowledged) = seen();
        until_async(PATIENCE, async || seen().0 > tokens).await;
        for (node, running) in &self.site.nodes {
            let Some(bank) = running.bank.state() else {
                continue;
            };
            let notes = bank.read(|bank| bank.notes.clone()).await.unwrap();
            let distinct: BTreeSet<_> = notes.iter().collect();
            assert_eq!(distinct.len(), notes.len(), "{node} has a write twice");
            let lost = acknowledged.iter().find(|(_, it)| !distinct.contains(it));
            assert_eq!(lost, None, "{node} lacks an acknowledged write");
        }
        let tokens = &self.ledger.lock().unwrap().tokens;
        let is_fenced = tokens.is_sorted_by(|a, b| a == b || a.0 < b.0);
        assert!(is_fenced, "two leaders, or a token has fallen: {tokens:?}");
    }
}
