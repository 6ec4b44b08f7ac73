//! The events of the demonstration. Each is timed until all nodes follow a leader again.

use std::time::{Duration, Instant};

use streamraft::{Config, NodeId, NodeState};

use crate::Failure;
use crate::args::Args;
use crate::cluster::{Cluster, End, list, millis, print};

/// The longest pause between two events. It lets a reader follow. Without it, every event would come right after a heartbeat.
const LONGEST_BREATH: Duration = Duration::from_millis(500);

pub(crate) struct Story {
    cluster: Cluster,
    /// The first nodes.
    nodes: Vec<NodeId>,
}

impl Story {
    pub(crate) fn new(args: &Args) -> Result<Self, Failure> {
        let names = ('a'..).take(usize::from(args.nodes));
        let nodes = names.map(|name| NodeId::new(name.to_string()));
        Ok(Self {
            cluster: Cluster::new(args.election_timeout, args.is_verbose),
            nodes: nodes.collect::<Result<_, _>>()?,
        })
    }

    pub(crate) async fn elect(&mut self) -> Result<(), Failure> {
        let since = Instant::now();
        for id in &self.nodes {
            let config = Config::with_id(id.clone(), self.nodes.clone())?;
            self.cluster.start(config)?;
        }
        print(&format!(
            "nodes on loopback TCP, all in one task; election_timeout {:?}, heartbeat_interval {:?}",
            self.cluster.election_timeout(),
            self.cluster.heartbeat_interval()
        ));
        print("ms: the time until all voters followed a leader with a lease\n");
        print_row("event", "leader", "ms");
        let what = format!("{} start, and elect a leader", list(&self.nodes));
        self.agreed(&what, since, |_| true).await
    }

    /// Ends the leader. The rest elect another, if they are a quorum.
    pub(crate) async fn lose(&mut self, end: End) -> Result<NodeId, Failure> {
        let (old, _) = self.leader().await?;
        let what = match end {
            End::Redeployed => format!("{old} stops for a new version"),
            End::Panicked => format!("{old} panics"),
            End::Killed => format!("{old} is killed, and the system closes its sockets"),
            End::Silent => format!("{old} falls silent, as after a power failure"),
        };
        let since = Instant::now();
        self.cluster.end(&old, end).await?;
        let (alive, all) = (self.nodes.len() - 1, self.nodes.len());
        if alive > all / 2 {
            self.agreed(&what, since, |_| true).await?;
            return Ok(old);
        }
        self.cluster
            .watch(self.cluster.election_timeout() * 3)
            .await?;
        if self.cluster.leader().is_some() {
            return Err("there is a leader without a quorum".into());
        }
        print_row(&what, "none", "-");
        print(&format!(
            "  as expected: {alive} of {all} nodes are not a quorum"
        ));
        Ok(old)
    }

    /// Restarts a node that has ended.
    pub(crate) async fn bring_back(&mut self, old: &NodeId) -> Result<(), Failure> {
        let what = format!("{old} starts again, with its saved term and vote");
        let since = Instant::now();
        let config = Config::with_id(old.clone(), self.nodes.clone())?;
        self.cluster.start(config)?;
        self.agreed(&what, since, |_| true).await
    }

    /// Adds a new node to the cluster.
    pub(crate) async fn take_in(&mut self) -> Result<NodeId, Failure> {
        let letter = char::from(b'a' + u8::try_from(self.nodes.len())?);
        let new = NodeId::new(letter.to_string())?;
        let (leader, mut voters) = self.leader().await?;
        let what = format!("{new} starts outside the cluster, and {leader} adds it");
        let since = Instant::now();
        self.cluster.start(Config::join(new.clone()))?;
        voters.push(new.clone());
        self.cluster.node(&leader)?.set_nodes(voters.clone())?;
        let arrived = |leader: &NodeState| leader.voters() == voters;
        self.agreed(&what, since, arrived).await?;
        Ok(new)
    }

    /// Removes one of the first nodes: a follower, if there is one. A leader hands leadership over before it leaves.
    pub(crate) async fn let_go(&mut self) -> Result<(), Failure> {
        let (leader, mut voters) = self.leader().await?;
        let follower = self.nodes.iter().find(|id| **id != leader);
        let leaver = follower.unwrap_or(&leader).clone();
        let what = format!("{leader} removes {leaver}");
        let since = Instant::now();
        voters.retain(|id| *id != leaver);
        let staying = voters.iter().find(|id| **id == leader).or(voters.first());
        let node = self.cluster.node(staying.ok_or("no voter would stay")?)?;
        node.set_nodes(voters.clone())?;

        // Keep the removed node running until a voter that stays has confirmed the change. Until then, its vote may be needed.
        let confirmed = node.leadership().wait_for_voters(voters.clone());
        self.cluster.during(&what, confirmed).await??;
        let arrived = |leader: &NodeState| leader.voters() == voters;
        self.agreed(&what, since, arrived).await?;
        self.cluster.stop(&leaver).await
    }

    /// Transfers leadership to a chosen node.
    pub(crate) async fn transfer(&mut self, new: &NodeId) -> Result<(), Failure> {
        let (leader, voters) = self.leader().await?;
        let others = || voters.iter().filter(|id| **id != leader);
        let Some(to) = others().find(|id| *id == new).or(others().next()) else {
            print(&format!(
                "{leader} is alone: there is no one to hand over to"
            ));
            return Ok(());
        };
        let what = format!("{leader} hands over to {to}");
        let since = Instant::now();
        self.cluster.node(&leader)?.transfer(to.clone())?;
        let taken = |leader: &NodeState| leader.leader() == Some(to);
        self.agreed(&what, since, taken).await
    }

    /// The leader resigns, and hands leadership over to the best successor.
    pub(crate) async fn resign(&mut self) -> Result<(), Failure> {
        let (leader, _) = self.leader().await?;
        let what = format!("{leader} resigns");
        let since = Instant::now();
        self.cluster.node(&leader)?.resign();
        self.agreed(&what, since, |_| true).await
    }

    /// Watches the cluster for this time. A healthy cluster keeps its leader.
    pub(crate) async fn watch(&mut self, time: Duration) -> Result<(), Failure> {
        let before = self.leader().await?;
        print(&format!("\nnothing happens for {time:?}"));
        self.cluster.watch(time).await?;
        if self.leader().await? != before {
            print("the leader has changed although nothing happened: is this machine very busy?");
        }
        Ok(())
    }

    /// Waits until all voters follow a leader that `wanted` accepts, and prints how long that took.
    async fn agreed(
        &mut self,
        what: &str,
        since: Instant,
        wanted: impl Fn(&NodeState) -> bool,
    ) -> Result<(), Failure> {
        let found = |cluster: &Cluster| {
            let leader = cluster.agreed_leader().filter(|leader| wanted(leader))?;
            Some(leader.leader()?.to_string())
        };
        let waiting = format!("a leader that all know ({what})");
        let leader = self.cluster.until(&waiting, found).await?;
        print_row(what, &leader, &format!("{:.1}", millis(since.elapsed())));
        Ok(())
    }

    /// The leader and its voters, after a short pause.
    async fn leader(&mut self) -> Result<(NodeId, Vec<NodeId>), Failure> {
        let breath = self.cluster.election_timeout().min(LONGEST_BREATH);
        self.cluster.watch(breath).await?;
        let found = |cluster: &Cluster| {
            let leader = cluster.agreed_leader()?;
            Some((leader.leader()?.clone(), leader.voters().to_vec()))
        };
        self.cluster.until("a leader that all know", found).await
    }
}

fn print_row(event: &str, leader: &str, ms: &str) {
    print(&format!("{event:<50}{leader:<7}{ms:>7}"));
}
