//! Nodes with their disks and connections. [`Cluster::until`] and [`Cluster::watch`] poll them all.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use futures_util::stream::FuturesUnordered;
use futures_util::{SinkExt, StreamExt};
use streamraft::store::{Durable, MemoryStore};
use streamraft::transport::Mesh;
use streamraft::{Config, NodeId, NodeState, NodeType, Over, TinyRaft};
use tokio::time::timeout;

use crate::Failure;

const NAME: &str = "example";

/// A node that runs, with its vote and its connections.
type RunningNode = Over<Durable<TinyRaft, MemoryStore>, Mesh>;

/// How a leader ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    /// The leader gets a stop request, as in a deployment.
    Redeployed,
    /// The leader's task panics.
    Panicked,
    /// The leader's process is killed. The system closes its sockets.
    Killed,
    /// The leader's machine has lost power. To the others, its sockets seem to be open.
    Silent,
}

/// The running nodes, the silent nodes, and all disks.
pub(crate) struct Cluster {
    started: Instant,
    election_timeout: Duration,
    members: BTreeMap<NodeId, RunningNode>,
    /// The disks outlive their nodes. In a real cluster, they are files.
    disks: BTreeMap<NodeId, MemoryStore>,
    /// The nodes that nobody polls, as after a power failure.
    silent: BTreeMap<NodeId, RunningNode>,
    /// Whether changes of state are printed, and the last line for each node.
    is_verbose: bool,
    shown: BTreeMap<NodeId, String>,
}

impl Cluster {
    pub(crate) fn new(election_timeout: Duration, is_verbose: bool) -> Self {
        Self {
            started: Instant::now(),
            election_timeout,
            members: BTreeMap::new(),
            disks: BTreeMap::new(),
            silent: BTreeMap::new(),
            is_verbose,
            shown: BTreeMap::new(),
        }
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        self.election_timeout
    }

    /// A tenth of the election timeout, but at least 1 ms, the resolution of tokio's timer.
    pub(crate) fn heartbeat_interval(&self) -> Duration {
        (self.election_timeout / 10).max(Duration::from_millis(1))
    }

    /// Starts a node. A restarted node continues from its disk. It listens on a new port, and the other nodes get its address.
    pub(crate) fn start(&mut self, config: Config) -> Result<(), Failure> {
        let id = config.node_id().clone();
        if let Some(member) = self.silent.remove(&id) {
            kill(member)?;
        }
        let disk = self.disks.entry(id.clone()).or_default().clone();
        let config = config
            .cluster(NAME)
            .election_timeout(self.election_timeout)
            .heartbeat_interval(self.heartbeat_interval())
            .restore(disk.saved());
        let node = TinyRaft::new(config)?;

        let anywhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let mut mesh = Mesh::builder(NAME, id.clone()).listen(anywhere).build()?;
        for (peer, member) in &mut self.members {
            let other = member.transport_mut();
            if let (Some(here), Some(there)) = (mesh.local_addr(), other.local_addr()) {
                other.insert_peer(id.clone(), here);
                mesh.insert_peer(peer.clone(), there);
            }
        }
        self.members.insert(id, node.durable(disk).over(mesh));
        Ok(())
    }

    /// Ends a node in the given way.
    pub(crate) async fn end(&mut self, id: &NodeId, end: End) -> Result<(), Failure> {
        if matches!(end, End::Redeployed) {
            return self.stop(id).await;
        }
        self.shown.remove(id);
        let Some(member) = self.members.remove(id) else {
            return Ok(());
        };
        match end {
            End::Redeployed => {}
            End::Panicked => {
                let task = move || {
                    let _member = member;
                    // Like `panic!`, without its message.
                    resume_unwind(Box::new(()));
                };
                let _ = catch_unwind(AssertUnwindSafe(task));
            }
            End::Killed => kill(member)?,
            End::Silent => drop(self.silent.insert(id.clone(), member)),
        }
        Ok(())
    }

    /// Stops a node gracefully: it sends its last messages before its sockets close.
    pub(crate) async fn stop(&mut self, id: &NodeId) -> Result<(), Failure> {
        self.shown.remove(id);
        let Some(mut member) = self.members.remove(id) else {
            return Ok(());
        };
        let end = async {
            member.get_mut().get_mut().stop();
            while let Some(last) = member.next().await {
                last?;
            }
            let Ok(()) = member.transport_mut().close().await;
            Ok::<_, Failure>(())
        };
        // Run the other nodes too, because both sides must close a connection.
        tokio::select! {
            ended = end => ended?,
            never = self.run() => match never? {},
        }
        for other in self.members.values_mut() {
            other.transport_mut().remove_peer(id);
        }
        Ok(())
    }

    async fn run(&mut self) -> Result<Infallible, Failure> {
        loop {
            self.step().await?;
        }
    }

    /// Drives all nodes until the state of one of them changes.
    async fn step(&mut self) -> Result<(), Failure> {
        let members = self.members.iter_mut();
        let mut changes: FuturesUnordered<_> = members
            .map(async |(id, member)| (id.clone(), member.next().await))
            .collect();
        let change = changes.next().await;
        drop(changes);
        if let Some((id, Some(state))) = change {
            self.show(id, &state?);
            return Ok(());
        }
        pending().await // nobody runs
    }

    /// Nothing takes that long, however busy the machine is.
    fn time_limit(&self) -> Duration {
        Duration::from_secs(60) + self.election_timeout * 8
    }

    /// Drives all nodes until `future` completes.
    pub(crate) async fn during<T>(
        &mut self,
        what: &str,
        future: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        let limit = self.time_limit();
        tokio::select! {
            output = timeout(limit, future) => Ok(output.map_err(|_| format!("{what}: not within {limit:?}"))?),
            never = self.run() => match never? {},
        }
    }

    /// Drives all nodes until `found` returns a value.
    pub(crate) async fn until<T>(
        &mut self,
        what: &str,
        found: impl Fn(&Self) -> Option<T>,
    ) -> Result<T, Failure> {
        let limit = self.time_limit();
        let search = async {
            loop {
                if let Some(it) = found(self) {
                    return Ok(it);
                }
                // On a busy machine, a lease can end and be renewed without a new state. So check again even if no state
                // changes.
                if let Ok(stepped) = timeout(self.heartbeat_interval(), self.step()).await {
                    stepped?;
                }
            }
        };
        let late = |_| format!("{what}: not within {limit:?}");
        timeout(limit, search).await.map_err(late)?
    }

    /// Drives all nodes for this time.
    pub(crate) async fn watch(&mut self, time: Duration) -> Result<(), Failure> {
        match timeout(time, self.run()).await {
            Ok(never) => match never? {},
            Err(_) => Ok(()),
        }
    }

    pub(crate) fn node(&mut self, id: &NodeId) -> Result<&mut TinyRaft, Failure> {
        let member = self.members.get_mut(id);
        let member = member.ok_or_else(|| format!("{id} does not run"))?;
        Ok(member.get_mut().get_mut())
    }

    pub(crate) fn state(&self, id: &NodeId) -> Option<&NodeState> {
        Some(self.members.get(id)?.get_ref().state())
    }

    /// The current leader: an elected node that holds a lease.
    pub(crate) fn leader(&self) -> Option<&NodeState> {
        let mut nodes = self.members.values().map(RunningNode::get_ref);
        let leader = nodes.find(|node| node.get_ref().is_leader())?;
        Some(leader.state())
    }

    /// The leader, if all running voters know it and have its list of voters.
    pub(crate) fn agreed_leader(&self) -> Option<&NodeState> {
        let leader = self.leader()?;
        let agrees = |state: &NodeState| {
            state.leader() == leader.leader() && state.voters() == leader.voters()
        };
        let mut voters = leader.voters().iter().filter_map(|id| self.state(id));
        voters.all(agrees).then_some(leader)
    }

    fn clock(&self) -> String {
        format!("{:>7.1} ms", millis(self.started.elapsed()))
    }

    /// Prints a line for every change that a reader wants to see.
    fn show(&mut self, id: NodeId, state: &NodeState) {
        let leader = match (state.node_type(), state.leader()) {
            (NodeType::Leader, _) if state.lease().is_some() => "has a lease".to_owned(),
            (NodeType::Leader, _) | (_, None) => String::new(),
            (_, Some(leader)) => format!("follows {leader}"),
        };
        let line = format!(
            "{:<9}  term {:<12}  {leader:<11}  voters {}",
            state.node_type(),
            state.term(),
            list(state.voters())
        );
        if self.is_verbose && self.shown.get(&id) != Some(&line) {
            print(&format!("{}    {id}  {line}", self.clock()));
            self.shown.insert(id, line);
        }
    }
}

/// Closes a member's sockets before it can send a last message, like a killed process.
fn kill(mut member: RunningNode) -> Result<(), Failure> {
    let id = member.transport().hello().node_id.clone();
    *member.transport_mut() = Mesh::builder(NAME, id).build()?;
    Ok(())
}

/// Prints a line. If the output is closed, as after `| head`, the program ends.
pub(crate) fn print(line: &str) {
    if writeln!(std::io::stdout(), "{line}").is_err() {
        std::process::exit(0);
    }
}

pub(crate) fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

/// `a b c`.
pub(crate) fn list(ids: &[NodeId]) -> String {
    let ids: Vec<_> = ids.iter().map(NodeId::as_str).collect();
    ids.join(" ")
}
