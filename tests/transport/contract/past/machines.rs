//! What outlives a process of each kind: its disk, the network, and the register.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::channel::mpsc;
use futures::prelude::*;
use streamraft::groups::Groups;
use streamraft::raft::{LogLimits, Raft};
use streamraft::store::MemoryStore;
use streamraft::transport::MemoryNetwork;
use streamraft::{
    Command, Config, HardState, Register, RegisterNode, ReplicaConfig, Shares, TinyRaft, Versioned,
    Witnessed,
};
use support::store::{Fault, Store};
use tokio::task::JoinSet;
use tracing::Instrument;

use super::ledger::{Job, Ledger};
use super::plan::{Layout, Plan};
use crate::contract::drivers::{AnyTransport, Running, with_handle};
use crate::contract::kinds::{
    GROUP, Grouped, Id, Kind, Message, State, WithLog, WithRegister, WithStore,
};
use crate::contract::shared_log::SharedLog;

pub(super) const WITNESS: u64 = 9;

/// One machine's connection to the register, which can fail apart from the others.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) store: Store,
    pub(super) fault: Arc<Mutex<Fault>>,
}

impl Link {
    async fn reach(&self) -> Result<&Store, String> {
        let fault = *self.fault.lock().unwrap();
        match fault {
            Fault::None => Ok(&self.store),
            Fault::Hangs => pending().await,
            _ => Err("connection refused".to_owned()),
        }
    }
}

impl Register for Link {
    type Error = String;

    async fn read(&self) -> Result<Option<Versioned>, String> {
        self.reach().await?.read().await
    }

    async fn swap(&self, before: Option<String>, value: Vec<u8>) -> Result<Option<String>, String> {
        self.reach().await?.swap(before, value).await
    }
}

/// A kind of node that can start again from its disk.
trait Restartable: Kind {
    type Disk: Clone + Default + Send;

    fn open(plan: &Plan, node: usize, disk: &Self::Disk, link: &Link) -> Opened<Self>;

    /// For a node whose owner saves its votes.
    fn save(_: &Self::Disk, _: &State<Self>) {}

    fn transport(_: &Plan, _: usize, _: &Link, network: AnyTransport<Self>) -> AnyTransport<Self> {
        network
    }
}

type Opened<K> = (Id<K>, <K as Kind>::Node, Option<Shares>);

fn config(plan: &Plan, node: usize) -> Config<u64> {
    let config = Config::with_id(node as u64, 0..plan.nodes as u64).unwrap();
    let config = config
        .first_term(1)
        .can_lead(node < plan.candidates())
        .heartbeat_interval(plan.heartbeat_interval)
        .drain_timeout(plan.drain_timeout);
    match plan.layout {
        Layout::Witness => config.witness(WITNESS),
        _ => config,
    }
}

impl Restartable for WithStore {
    type Disk = MemoryStore<u64>;

    fn open(plan: &Plan, node: usize, disk: &Self::Disk, _: &Link) -> Opened<Self> {
        let raft = TinyRaft::new(config(plan, node).restore(disk.saved())).unwrap();
        (node as u64, raft.durable(disk.clone()), None)
    }

    fn transport(
        plan: &Plan,
        node: usize,
        link: &Link,
        network: AnyTransport<Self>,
    ) -> AnyTransport<Self> {
        Box::new(Witnessed::new(network, &config(plan, node), link.clone()))
    }
}

impl Restartable for WithLog {
    type Disk = SharedLog;

    fn open(plan: &Plan, node: usize, disk: &SharedLog, _: &Link) -> Opened<Self> {
        let raft = Raft::new(config(plan, node), LogLimits::default(), disk.clone());
        (node as u64, raft.unwrap(), None)
    }
}

impl Restartable for Grouped {
    type Disk = Arc<Mutex<Option<HardState<u64>>>>;

    fn open(plan: &Plan, node: usize, disk: &Self::Disk, _: &Link) -> Opened<Self> {
        let config = config(plan, node).restore(disk.lock().unwrap().clone());
        let mut groups = Groups::new(&config).unwrap();
        groups.insert(GROUP, config).unwrap();
        (node as u64, groups, None)
    }

    fn save(disk: &Self::Disk, (_, state): &State<Self>) {
        *disk.lock().unwrap() = Some(state.hard_state().clone());
    }
}

impl Restartable for WithRegister {
    type Disk = ();

    fn open(plan: &Plan, node: usize, (): &(), link: &Link) -> Opened<Self> {
        let name = format!("node{node}");
        let config = ReplicaConfig::named("orders").id(&name).address(&name);
        let config = config.drain_timeout(plan.drain_timeout);
        let mut replica = RegisterNode::new(&config, link.clone()).unwrap();
        let shares = (plan.shares() > 0).then(|| replica.shares(plan.shares() as u32).unwrap());
        (replica.node_id().clone(), replica, shares)
    }
}

/// A running node with its jobs.
pub(super) struct Process {
    pub(super) running: Running,
    pub(super) commands: mpsc::UnboundedSender<Command<u64>>,
    pub(super) stalls: mpsc::UnboundedSender<Duration>,
    pub(super) jobs: JoinSet<()>,
}

/// Hides the kind of the nodes, so that the rest of the simulation is compiled only once.
pub(super) trait Machines {
    fn start(&mut self, plan: &Plan, node: usize, link: &Link, ledger: &Ledger) -> Process;

    /// Cuts each of these nodes off from all others, and connects the rest.
    fn isolate(&self, nodes: &BTreeSet<usize>);
}

pub(super) fn machines(plan: &Plan) -> Box<dyn Machines> {
    match plan.layout {
        Layout::TinyRaft | Layout::TieBreaker | Layout::Witness => Rack::<WithStore>::boxed(plan),
        Layout::Raft | Layout::RaftWithTieBreaker => Rack::<WithLog>::boxed(plan),
        Layout::Groups => Rack::<Grouped>::boxed(plan),
        Layout::Register | Layout::Shares => Rack::<WithRegister>::boxed(plan),
    }
}

struct Rack<K: Restartable> {
    network: MemoryNetwork<Id<K>, Message<K>>,
    disks: BTreeMap<usize, K::Disk>,
    /// A node with a register has a new id at each start.
    ids: BTreeMap<usize, Id<K>>,
}

impl<K: Restartable> Rack<K> {
    fn boxed(plan: &Plan) -> Box<dyn Machines> {
        let network = MemoryNetwork::new();
        network.set_delay(plan.network_delay);
        Box::new(Self {
            network,
            disks: BTreeMap::new(),
            ids: BTreeMap::new(),
        })
    }
}

impl<K: Restartable> Machines for Rack<K> {
    fn start(&mut self, plan: &Plan, node: usize, link: &Link, ledger: &Ledger) -> Process {
        let _span = tracing::info_span!("node", n = node).entered();
        let disk = self.disks.entry(node).or_default().clone();
        let (id, mut opened, shares) = K::open(plan, node, &disk, link);
        self.ids.insert(node, id.clone());
        let network = self.network.connect(id).map_err(|never| match never {});
        let network = Box::new(network.sink_map_err(|never| match never {}));
        let transport = K::transport(plan, node, link, network);

        let (view, mut jobs, worker) = (K::leadership(&mut opened), JoinSet::new(), ledger.clone());
        let view = view.max_backoff(plan.max_backoff);
        let job = view.try_each_boxed(move |term| worker.clone().work(node, Job::Leader, term));
        jobs.spawn(job.in_current_span());
        jobs.spawn(ledger.clone().check_leases(node, Job::Leader, view));
        if let Some(shares) = shares {
            let (shares, worker) = (shares.max_backoff(plan.max_backoff), ledger.clone());
            let work = move |number, term| worker.clone().work(node, Job::Share(number), term);
            jobs.spawn(shares.try_each_boxed(work).in_current_span());
            for number in 0..plan.shares() as u32 {
                let view = shares.get(number).unwrap().clone();
                jobs.spawn(ledger.clone().check_leases(node, Job::Share(number), view));
            }
        }
        let (commands, received) = mpsc::unbounded();
        let (stalls, due) = mpsc::unbounded();
        let save = move |state: &State<K>| K::save(&disk, state);
        Process {
            running: with_handle::<K>(opened, transport, received, due, save),
            commands,
            stalls,
            jobs,
        }
    }

    fn isolate(&self, nodes: &BTreeSet<usize>) {
        self.network.heal();
        for node in nodes {
            self.network.isolate(&self.ids[node]);
        }
    }
}
