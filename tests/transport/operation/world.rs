//! Nodes that two `forward`s drive on paused time, with disks and links of different speeds.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::channel::mpsc;
use futures::prelude::*;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use streamraft::raft::{LogLimits, MemoryLog, Raft, RaftMessage};
use streamraft::store::VoteStore;
use streamraft::transport::{Adapter, Both, sink_fn};
use streamraft::{
    Command, Config, Error, HardState, Leadership, NodeHandle, NodeType, StopOn, TinyRaft,
    Witnessed,
};
use support::store::Store;
use tokio::task::AbortHandle;
use tokio::time::{Sleep, sleep};

pub(super) const WITNESS: u64 = 99;

pub(super) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Kind {
    #[default]
    Votes,
    Witness,
    Log,
}

#[derive(Clone)]
pub(super) struct Node {
    pub(super) handle: NodeHandle<Command<u64>>,
    pub(super) view: Leadership<u64>,
    task: AbortHandle,
}

impl Node {
    pub(super) async fn request(&self, list: &[u64]) -> Result<(), Error> {
        self.handle.send(Command::SetNodes(list.to_vec())).await
    }

    /// The procedure of the guide.
    pub(super) async fn change(&self, list: &[u64]) -> Result<(), Error> {
        self.request(list).await?;
        self.view.wait_for_voters(list.to_vec()).await
    }
}

type Packet = (u64, RaftMessage<u64>);

#[derive(Default)]
pub(super) struct State {
    pub(super) max_delay_ms: u64,
    pub(super) loss_percent: u64,
    /// The `lease_duration` of the nodes that start from now on, and their `election_timeout`.
    pub(super) durations: Option<(Duration, Duration)>,
    pub(super) cut_off: BTreeSet<u64>,
    /// The longest save of each node's vote store.
    pub(super) save_ms: BTreeMap<u64, u64>,
    pub(super) broken_disks: BTreeSet<u64>,
    pub(super) disks: BTreeMap<u64, HardState<u64>>,
    logs: BTreeMap<u64, MemoryLog<u64>>,
    witness: Store,
    pub(super) delays_ms: BTreeMap<(u64, u64), u64>,
    /// The list with which each node starts, until it is retired.
    settings: BTreeMap<u64, Vec<u64>>,
    inboxes: BTreeMap<u64, mpsc::UnboundedSender<Packet>>,
    running: BTreeMap<u64, Node>,
}

#[derive(Clone)]
pub(super) struct World {
    pub(super) kind: Kind,
    state: Arc<Mutex<State>>,
    rng: Arc<Mutex<Xoshiro256PlusPlus>>,
}

impl World {
    pub(super) fn new(kind: Kind, seed: u64) -> Self {
        let rng = Arc::new(Mutex::new(Xoshiro256PlusPlus::seed_from_u64(seed)));
        let state = Arc::default();
        Self { kind, state, rng }
    }

    /// Returns a healthy cluster, its leader and its followers.
    pub(super) async fn stable(kind: Kind, size: u64) -> (Self, u64, Vec<u64>) {
        let (world, mut list) = (Self::new(kind, 0), Vec::from_iter(1..=size));
        list.iter().for_each(|id| world.start(*id, &list));
        sleep(ms(3_050)).await;
        let leader = world.leader().expect("a leader");
        list.retain(|id| *id != leader);
        (world, leader, list)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn below(&self, limit: u64) -> u64 {
        self.rng.lock().unwrap().random_range(0..limit)
    }

    pub(super) fn pick<T: Copy>(&self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize]
    }

    /// A message that is on its way is lost with its sender's machine.
    fn post(&self, from: u64, (to, message): Packet) -> future::Ready<io::Result<()>> {
        let link = 1 + self.below(self.lock().max_delay_ms + 1);
        let delay = *self.lock().delays_ms.entry((from, to)).or_insert(link) + self.below(3);
        let (world, dice) = (self.clone(), self.below(100));
        tokio::spawn(async move {
            sleep(ms(delay)).await;
            let state = world.lock();
            let is_up = |id| state.running.contains_key(id) && !state.cut_off.contains(id);
            if is_up(&from) && is_up(&to) && dice >= state.loss_percent {
                let _ = state.inboxes[&to].unbounded_send((from, message));
            }
        });
        future::ok(())
    }

    /// Starts a node from its disk. With an empty list, the node joins.
    pub(super) fn start(&self, me: u64, list: &[u64]) {
        let config = Config::with_id(me, list.to_vec()).unwrap_or(Config::join(me));
        let config = config.seed(self.below(u64::MAX)).first_term(1);
        let config = match self.lock().durations {
            Some((lease, timeout)) => config.lease_duration(lease).election_timeout(timeout),
            None => config,
        };
        let (sender, inbox) = mpsc::unbounded();
        let node = match self.kind {
            Kind::Votes => self.spawn_with_votes(config, inbox),
            Kind::Witness => self.spawn_with_votes(config.witness(WITNESS), inbox),
            Kind::Log => self.spawn_with_log(config, inbox),
        };
        let mut state = self.lock();
        state.settings.insert(me, list.to_vec());
        state.inboxes.insert(me, sender);
        state.running.insert(me, node);
    }

    fn spawn_with_votes(
        &self,
        config: Config<u64>,
        inbox: mpsc::UnboundedReceiver<Packet>,
    ) -> Node {
        let (world, me) = (self.clone(), *config.node_id());
        let config = config.restore(self.lock().disks.get(&me).cloned());
        let incoming = inbox.map(|(from, message)| match message {
            RaftMessage::Election(message) => io::Result::Ok((from, message)),
            _ => panic!("no node has a log"),
        });
        let outgoing = sink_fn(move |(to, it)| world.post(me, (to, RaftMessage::Election(it))));
        let register = self.lock().witness.clone();
        let transport = Witnessed::new(Both::new(incoming, outgoing), &config, register);
        let node = TinyRaft::new(config).unwrap().durable(self.disk(me));
        let (view, mut node) = (node.leadership(), node.stop_on(future::pending::<()>()));
        let handle = node.handle();
        let task = tokio::spawn(async move {
            let (to_peers, from_peers) = Adapter::new(&node, transport).split();
            let (to_node, from_node) = (&mut node).split();
            let _ = future::join(from_node.forward(to_peers), from_peers.forward(to_node)).await;
            // Like the owner of a `select!` loop, this task keeps a node that has stopped.
            future::pending::<()>().await;
        });
        let task = task.abort_handle();
        Node { handle, view, task }
    }

    fn spawn_with_log(&self, config: Config<u64>, inbox: mpsc::UnboundedReceiver<Packet>) -> Node {
        let (world, me) = (self.clone(), *config.node_id());
        let log = self.lock().logs.remove(&me).unwrap_or_default();
        let node = Raft::new(config, LogLimits::default(), log).unwrap();
        let (view, node) = (node.leadership(), node.stop_on(future::pending()));
        let (handle, mut owner) = (node.handle(), LogOwner(node, self.clone()));
        let outgoing = sink_fn(move |packet| world.post(me, packet));
        let transport = Both::new(inbox.map(io::Result::Ok), outgoing);
        let task = tokio::spawn(async move {
            let (to_peers, from_peers) = Adapter::new(&owner.0, transport).split();
            let (to_node, from_node) = (&mut owner.0).split();
            let _ = future::join(from_node.forward(to_peers), from_peers.forward(to_node)).await;
            future::pending::<()>().await;
        });
        let task = task.abort_handle();
        Node { handle, view, task }
    }

    pub(super) fn disk(&self, id: u64) -> Disk {
        let (world, saving) = (self.clone(), None);
        Disk { world, id, saving }
    }

    /// Starts a node that was killed, unless it has been retired since.
    pub(super) fn restart(&self, id: u64) {
        let list = self.lock().settings.get(&id).cloned();
        if let Some(list) = list {
            self.start(id, &list);
        }
    }

    pub(super) fn kill(&self, id: u64) {
        let node = self.lock().running.remove(&id);
        node.inspect(|node| node.task.abort());
    }

    /// Kills a node, and starts it on an empty disk with the list of these voters.
    pub(super) async fn replace_disk(&self, id: u64, voters: &[u64]) {
        self.kill(id);
        sleep(ms(self.pick(&[1, 100, 2_000]))).await;
        self.lock().disks.remove(&id);
        self.lock().logs.remove(&id);
        let list = Vec::from_iter(voters.iter().copied().filter(|id| *id != WITNESS));
        self.start(id, &list);
    }

    /// Switches a node off for good.
    pub(super) fn retire(&self, id: u64) {
        self.kill(id);
        self.lock().settings.remove(&id);
    }

    pub(super) fn node(&self, id: u64) -> Node {
        self.lock().running[&id].clone()
    }

    pub(super) fn alive(&self, ids: &[u64]) -> Vec<u64> {
        let is_running = |id: &u64| self.lock().running.contains_key(id);
        ids.iter().copied().filter(is_running).collect()
    }

    pub(super) fn leader(&self) -> Option<u64> {
        let running = self.lock().running.clone();
        let states = running.iter().map(|(id, node)| (*id, node.view.state()));
        let leaders = states.filter(|(_, state)| state.node_type() == NodeType::Leader);
        Some(leaders.max_by_key(|(_, state)| state.term())?.0)
    }

    /// Waits up to 30 s for a leader that has a lease and exactly these voters.
    pub(super) async fn has_leader_of(&self, list: &[u64]) -> bool {
        let is_right = |node: &Node| {
            let state = node.view.state();
            node.view.is_leader() && state.voters() == list && state.target() == list
        };
        for _ in 0..3_000 {
            sleep(ms(10)).await;
            if self.lock().running.values().any(is_right) {
                return true;
            }
        }
        false
    }
}

/// Keeps the log of a node whose task is aborted.
struct LogOwner(
    StopOn<Raft<MemoryLog<u64>, u64>, future::Pending<()>>,
    World,
);

impl Drop for LogOwner {
    fn drop(&mut self) {
        let node = self.0.get_ref();
        if let Ok(mut state) = self.1.state.lock() {
            state.logs.insert(*node.node_id(), node.store().clone());
        }
    }
}

pub(super) struct Disk {
    world: World,
    id: u64,
    saving: Option<Pin<Box<Sleep>>>,
}

impl VoteStore<u64> for Disk {
    type Error = io::Error;

    fn poll_save(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        state: &HardState<u64>,
    ) -> Poll<io::Result<()>> {
        let Self { world, id, saving } = &mut *self;
        let half = world.lock().save_ms.get(id).map_or(0, |time| time / 2);
        let begin = || Box::pin(sleep(ms(half + world.below(half + 1))));
        ready!(saving.get_or_insert_with(begin).poll_unpin(cx));
        *saving = None;
        if world.lock().broken_disks.contains(id) {
            return Poll::Ready(Err(io::Error::other("the disk is broken")));
        }
        world.lock().disks.insert(*id, state.clone());
        Poll::Ready(Ok(()))
    }
}
