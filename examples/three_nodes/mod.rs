//! The scenario that the examples `forward` and `select` share. Three nodes on loopback TCP elect a leader. The leader crashes, restarts and
//! reconnects, and then its successor stops gracefully. Each node is one task here, and would be one process in a service.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use streamraft::store::{Durable, MemoryStore};
use streamraft::{Config, NodeId, NodeState, TinyRaft};
use tokio::net::TcpSocket;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

pub(crate) const CLUSTER: &str = "example";

/// Everything that one node needs in order to run.
pub(crate) struct Setup {
    pub(crate) me: NodeId,
    /// The addresses of all nodes, including this one.
    pub(crate) addresses: BTreeMap<NodeId, SocketAddr>,
    pub(crate) node: Durable<TinyRaft, MemoryStore>,
    /// Takes each state of the node, so that the story can follow.
    pub(crate) states: watch::Sender<NodeState>,
    /// Resolves when the node is to stop.
    pub(crate) stop: oneshot::Receiver<()>,
}

struct Running {
    task: tokio::task::JoinHandle<Result<(), Failure>>,
    states: watch::Receiver<NodeState>,
    stop: oneshot::Sender<()>,
}

/// Tells the story with nodes that `run` drives.
pub(crate) async fn play<F>(run: impl Fn(Setup) -> F) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    // The ports and the disks outlive the nodes. In a service, the disks are `FileStore`s.
    let (mut addresses, mut disks, mut ports) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    for name in ["a", "b", "c"] {
        // A socket that is bound and never listens keeps the port free for its node.
        let port = TcpSocket::new_v4()?;
        port.set_reuseaddr(true)?;
        port.bind((Ipv4Addr::UNSPECIFIED, 0).into())?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port.local_addr()?.port()));
        addresses.insert(NodeId::new(name)?, address);
        disks.insert(NodeId::new(name)?, MemoryStore::new());
        ports.push(port);
    }
    let start = |me: &NodeId| {
        let disk = disks[me].clone();
        let config = Config::with_id(me.clone(), addresses.keys().cloned())?.cluster(CLUSTER);
        let node = TinyRaft::new(config.restore(disk.saved()))?.durable(disk);
        let (shown, states) = watch::channel(node.state().clone());
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(run(Setup {
            me: me.clone(),
            addresses: addresses.clone(),
            node,
            states: shown,
            stop: stopped,
        }));
        Ok::<_, Failure>((me.clone(), Running { task, states, stop }))
    };

    let mut nodes = addresses.keys().map(start).collect::<Result<_, _>>()?;
    let first = agreed_leader(&nodes, "a, b and c start").await?;

    let crashed = nodes.remove(&first).ok_or("the leader does not run")?;
    crashed.task.abort();
    agreed_leader(&nodes, &format!("{first} crashes")).await?;

    nodes.extend([start(&first)?]);
    let second = agreed_leader(&nodes, &format!("{first} restarts and reconnects")).await?;

    let stopping = nodes.remove(&second).ok_or("the leader does not run")?;
    let _ = stopping.stop.send(());
    agreed_leader(&nodes, &format!("{second} stops and hands over")).await?;
    stopping.task.await?
}

/// Waits until all running nodes follow one of them that has a lease, and prints how long that took.
async fn agreed_leader(nodes: &BTreeMap<NodeId, Running>, event: &str) -> Result<NodeId, Failure> {
    let since = Instant::now();
    let mut states: Vec<_> = nodes.values().map(|node| node.states.clone()).collect();
    loop {
        let seen: Vec<_> = states
            .iter_mut()
            .map(|it| it.borrow_and_update().clone())
            .collect();
        let leased = seen.iter().find(|state| state.lease().is_some());
        if let Some(leader) = leased.and_then(NodeState::leader)
            && seen.iter().all(|state| state.leader() == Some(leader))
        {
            println!(
                "{event}: all follow {leader} after {} ms",
                since.elapsed().as_millis()
            );
            return Ok(leader.clone());
        }
        let changes = states.iter_mut().map(|it| Box::pin(it.changed()));
        let changed = timeout(
            Duration::from_secs(60),
            futures::future::select_all(changes),
        );
        changed.await?.0.map_err(|_| "a node has failed")?;
    }
}
