//! Runs one pair of commands in the simulator, and records what the application sees.

use std::time::Duration;

use streamraft::raft::LogLimits;
use streamraft::sim::{Builder, Cluster, LogInput, LogNode, Protocol, World};
use streamraft::{Command, NodeType};
use support::traces::{Log, listen};
use tracing::Level;

use super::plan::{Call, Delay, JOINER, Kind, LEADER, Pair, SUCCESSOR};
use crate::cluster::{delay, ms};

pub(super) const ELECTION_TIMEOUT: Duration = ms(1_000);
const HEARTBEAT: Duration = ms(200);

/// A command that a node has accepted.
#[derive(Debug)]
pub(super) struct Accepted {
    pub(super) node: u64,
    pub(super) command: Command<u64>,
    /// The role of the node when it got the command.
    pub(super) role: NodeType,
    pub(super) at: Duration,
    /// The nodes that have been elected since.
    pub(super) elected: Vec<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) accepted: Vec<Accepted>,
    /// When the first leader's lease ended.
    pub(super) lease_ended: Option<Duration>,
    /// The total time without a lease.
    pub(super) gap: Duration,
    /// The accepted commands that have not taken effect, and those of them that no warning names.
    pub(super) unmet: Vec<Call>,
    pub(super) lost: Vec<Call>,
    pub(super) warnings: Vec<String>,
    pub(super) chart: String,
}

/// Returns `None` if the commands leave no healthy majority.
pub(super) fn run(pair: &Pair, seed: u64, chart_lines: usize) -> Option<Outcome> {
    let voters = 1..=pair.size;
    match pair.kind {
        Kind::Election => {
            let nodes = Cluster::elections(voters).chart_lines(chart_lines);
            Trial::start(nodes, |command| command, pair, seed).run(pair)
        }
        Kind::Log => {
            let nodes = Cluster::of(voters, |boot| LogNode::new(boot, LogLimits::default()));
            let nodes = nodes.chart_lines(chart_lines);
            Trial::start(nodes, LogInput::Command, pair, seed).run(pair)
        }
        Kind::Groups => {
            let nodes = Cluster::groups(voters, 1).chart_lines(chart_lines);
            Trial::start(nodes, |command| (None, Some(command)), pair, seed).run(pair)
        }
    }
}

struct Trial<P: Protocol> {
    cluster: Cluster<P>,
    input: fn(Command<u64>) -> P::Input,
    /// The term of the latest leader.
    term: u64,
    outcome: Outcome,
}

impl<P: Protocol<Id = u64>> Trial<P> {
    fn start(
        nodes: Builder<P>,
        input: fn(Command<u64>) -> P::Input,
        pair: &Pair,
        seed: u64,
    ) -> Self {
        let drain = pair.drain;
        let nodes = nodes.joiners([JOINER]).config(move |config| {
            let config = config.election_timeout(ELECTION_TIMEOUT);
            config.heartbeat_interval(HEARTBEAT).drain_timeout(drain)
        });
        let conditions = delay(2, 2).disk(ms(0), ms(1) / 2);
        let mut cluster = nodes.conditions(conditions).build(seed).unwrap();
        assert_eq!(cluster.settle(ELECTION_TIMEOUT * 5).unwrap(), LEADER);
        // By then, groups share their heartbeats. The seed decides when the next heartbeat is due.
        cluster.run(HEARTBEAT * 2 + ms(seed % 200)).unwrap();
        Self {
            term: latest_leader(cluster.world()).unwrap().0,
            cluster,
            input,
            outcome: Outcome::default(),
        }
    }

    fn run(mut self, pair: &Pair) -> Option<Outcome> {
        let (log, _guard) = listen(Level::WARN);
        self.call(&pair.first);
        if let Delay::AfterLease(_) = pair.delay {
            let has_ended = |world: &World<P>| holder(world) != Some(LEADER);
            let took = self.cluster.run_until(ELECTION_TIMEOUT * 3, has_ended);
            assert!(took.unwrap().is_some(), "no handover: {pair:?}");
        }
        let (Delay::AfterCommand(delay) | Delay::AfterLease(delay)) = pair.delay;
        self.wait(delay);
        self.call(&pair.second);
        if !self.keeps_majority(pair.size) {
            return None;
        }
        // A node that has just handed over does not get leadership back for 32 election timeouts.
        for _ in 0..40 {
            self.wait(ELECTION_TIMEOUT);
            self.check_commands(&log);
            if self.outcome.lost.is_empty() && holder(self.cluster.world()).is_some() {
                break;
            }
        }
        self.outcome.chart = self.cluster.chart();
        Some(self.outcome)
    }

    fn call(&mut self, (node, command): &Call) {
        let world = self.cluster.world();
        let Some((_, election)) = world.node(node).and_then(|it| it.elections().next()) else {
            return;
        };
        let role = election.state().node_type();
        // A group shows a new target only when that is saved.
        let is_outdated = P::SHOWS_WHILE_IT_SAVES && world.is_writing(node);
        let is_redundant = match command {
            Command::Resign => role != NodeType::Leader,
            Command::SetNodes(nodes) => nodes == election.state().target() && !is_outdated,
            _ => false,
        };
        let at = world.now();
        let answer = self.cluster.ask(node, (self.input)(command.clone()));
        if answer.unwrap() == Some(true) && !is_redundant {
            self.outcome.accepted.push(Accepted {
                node: *node,
                command: command.clone(),
                role,
                at,
                elected: Vec::new(),
            });
        }
    }

    /// Lets time pass. A node that has stopped exits, which closes its connections.
    fn wait(&mut self, time: Duration) {
        let end = self.cluster.world().now() + time;
        while self.cluster.world().now() < end {
            while let Some(node) = stopped(self.cluster.world()) {
                self.cluster.crash(&node).unwrap();
            }
            let view = |world: &World<P>| (holder(world), latest_leader(world), stopped(world));
            let (before, left) = (view(self.cluster.world()), end - self.cluster.world().now());
            let took = self.cluster.run_until(left, |world| view(world) != before);
            let took = took.unwrap().unwrap_or(left);
            if before.0.is_none() {
                self.outcome.lease_ended.get_or_insert(end - left);
                self.outcome.gap += took;
            }
            if let Some((term, leader)) = latest_leader(self.cluster.world())
                && term > self.term
            {
                self.term = term;
                for accepted in &mut self.outcome.accepted {
                    accepted.elected.push(leader);
                }
            }
        }
    }

    fn has_accepted(&self, node: u64, command: &Command<u64>) -> bool {
        (self.outcome.accepted.iter()).any(|it| it.node == node && it.command == *command)
    }

    /// The requested lists of voters, in order.
    fn lists(&self) -> impl Iterator<Item = &Vec<u64>> {
        (self.outcome.accepted.iter()).filter_map(|it| match &it.command {
            Command::SetNodes(nodes) => Some(nodes),
            _ => None,
        })
    }

    fn keeps_majority(&self, size: u64) -> bool {
        let runs = |node: &&u64| !self.has_accepted(**node, &Command::Stop);
        let has_majority = |nodes: &Vec<u64>| nodes.iter().filter(runs).count() > nodes.len() / 2;
        has_majority(&(1..=size).collect()) && self.lists().all(has_majority)
    }

    fn check_commands(&mut self, log: &Log) {
        let unmet = (self.outcome.accepted.iter()).filter(|it| !self.has_taken_effect(it));
        self.outcome.unmet = unmet.map(|it| (it.node, it.command.clone())).collect();
        self.outcome.lost.clone_from(&self.outcome.unmet);
        self.outcome.lost.retain(|(_, command)| match command {
            Command::SetNodes(nodes) => log.count(&format!("requested={nodes:?}")) == 0,
            Command::Transfer(to) => {
                log.count(&format!("because {to} ")) + log.count(&format!("transfer to {to} ")) == 0
            }
            _ => true,
        });
        self.outcome.warnings = log.lines();
    }

    fn has_taken_effect(&self, accepted: &Accepted) -> bool {
        let (world, node) = (self.cluster.world(), accepted.node);
        let Some((&leader, state)) = world.lease_holders().next() else {
            return false;
        };
        match &accepted.command {
            Command::Transfer(to) => accepted.elected.contains(to),
            // If the successor stops, the next election can return to the node that has resigned.
            Command::Resign => (accepted.elected.iter())
                .any(|other| *other != node || self.has_accepted(SUCCESSOR, &Command::Stop)),
            Command::Stop => world.node(&node).is_none(),
            Command::SetNodes(nodes) => {
                state.voters() == nodes || self.lists().last() != Some(nodes)
            }
            Command::SetFit(_) => leader != node,
            priority => {
                self.has_accepted(leader, priority)
                    || self.has_accepted(node, &Command::Stop)
                    || self.has_accepted(node, &Command::SetFit(false))
                    || !state.voters().contains(&node)
            }
        }
    }
}

fn holder<P: Protocol<Id = u64>>(world: &World<P>) -> Option<u64> {
    world.lease_holders().next().map(|(id, _)| *id)
}

/// The highest term that has a leader, and that leader.
fn latest_leader<P: Protocol<Id = u64>>(world: &World<P>) -> Option<(u64, u64)> {
    world.leaders().map(|(id, state)| (state.term(), *id)).max()
}

/// A node that has stopped and sent its last message.
fn stopped<P: Protocol<Id = u64>>(world: &World<P>) -> Option<u64> {
    world.running().find_map(|(id, node)| {
        let has_stopped = node.elections().all(|(_, election)| election.is_stopped());
        (has_stopped && !world.is_writing(id)).then_some(*id)
    })
}
