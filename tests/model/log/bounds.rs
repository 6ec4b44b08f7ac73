//! The bounds of a run with logs.

use std::time::{Duration, Instant};

use streamraft::raft::LogLimits;
use streamraft::{Command, Config, Election};

use crate::log::judge::Sight;
use crate::view::TICK;

/// The highest node id. Ids start at 1.
pub(crate) const MOST_NODES: usize = 4;

/// The election timeout and the leadership timeout, in ticks. Leases are a little shorter than two ticks.
pub(crate) const TIMEOUT: u8 = 3;

/// How often a leader may go back to an earlier part of a snapshot. What it sends after that is lost.
pub(crate) const MOST_ATTEMPTS: u32 = 2;

/// The most bytes in one part of a snapshot. A message has at most one entry.
pub(crate) const PART: usize = 4;

/// One configuration: nodes with a log, what can happen to them, and how often for all nodes together.
#[derive(Clone, Debug)]
pub(crate) struct Bounds {
    pub(crate) name: &'static str,
    /// The voters at the start. Node 1 leads in term 1, and its first entry is committed and durable everywhere.
    pub(crate) voters: Vec<u8>,
    /// Nodes that belong to no cluster yet.
    pub(crate) joiners: Vec<u8>,
    /// Voters that may not lead, and so can only stand in.
    pub(crate) tie_breakers: Vec<u8>,
    /// Before a tie-breaker's turns, this node wins a pre-vote, and its vote requests are lost.
    pub(crate) rival: Option<u8>,
    /// Nodes with slow disks. On any other disk, a flush ends as soon as it begins.
    pub(crate) slow: Vec<u8>,
    /// Whether a flush holds only one batch, so that others wait in memory. Not for runs with snapshots.
    pub(crate) narrow: bool,
    /// Whether all logs are empty at the start, and nobody has ever led.
    pub(crate) cold: bool,
    /// The nodes that may found the cluster. `None`: they need no permission.
    pub(crate) permitted: Option<Vec<u8>>,
    /// Whether a node restarts with a list of only itself.
    pub(crate) truncates_lists: bool,
    pub(crate) proposals: u8,
    /// The highest term with a leader.
    pub(crate) max_term: u64,
    /// The campaigns, in order: the candidate, and the nodes that hear it. If empty, any node can campaign, and any others hear it.
    pub(crate) campaigns: Vec<(u8, Vec<u8>)>,
    /// The number of heartbeats, besides those with which leaders begin.
    pub(crate) beats: u8,
    /// The nodes that hear each heartbeat or command, in order. If empty, any nodes hear them.
    pub(crate) hearers: Vec<Vec<u8>>,
    /// How often a tick passes in which no node does anything.
    pub(crate) ticks: u8,
    pub(crate) crashes: u8,
    /// Whether a crash leaves the newest commit index on the disk, which the node restores.
    pub(crate) replays: bool,
    /// The nodes that restart on their other disk, in this order. That disk is empty at first, so a second swap brings the old one back.
    pub(crate) swaps: Vec<u8>,
    pub(crate) snapshots: u8,
    pub(crate) reads: u8,
    /// The number of flushes that fail.
    pub(crate) failures: u8,
    /// The commands for leaders, in this order.
    pub(crate) orders: Vec<Command<u8>>,
    /// Whether disks lose the entry that they flushed last. A run must detect this fault.
    pub(crate) forgetful: bool,
    /// The events that must occur in the run.
    pub(crate) sights: Vec<Sight>,
}

impl Bounds {
    /// Three nodes, led by node 1, without faults.
    pub(crate) fn three(name: &'static str) -> Self {
        Self {
            name,
            voters: vec![1, 2, 3],
            joiners: Vec::new(),
            tie_breakers: Vec::new(),
            rival: None,
            slow: Vec::new(),
            narrow: false,
            cold: false,
            permitted: None,
            truncates_lists: false,
            proposals: 1,
            max_term: 2,
            campaigns: Vec::new(),
            beats: 0,
            hearers: Vec::new(),
            ticks: 0,
            crashes: 0,
            replays: false,
            swaps: Vec::new(),
            snapshots: 0,
            reads: 0,
            failures: 0,
            orders: Vec::new(),
            forgetful: false,
            sights: vec![Sight::Commit],
        }
    }

    /// Two nodes, led by node 1, without faults.
    pub(crate) fn two(name: &'static str) -> Self {
        Self {
            voters: vec![1, 2],
            ..Self::three(name)
        }
    }

    /// The settings for one start of a node. Each start has its own seed.
    pub(crate) fn config(&self, node: u8, starts: u8) -> Config<u8> {
        let config = if self.truncates_lists && starts > 0 {
            Config::with_id(node, [node]).expect("good settings")
        } else if self.voters.contains(&node) {
            Config::with_id(node, self.voters.iter().copied()).expect("good settings")
        } else {
            Config::join(node)
        };
        // A disk needs an id only if it can be swapped, or must remember a list. Without one, the search need not found the cluster first.
        let config = if self.swaps.is_empty() && !self.truncates_lists {
            let blank = Election::new(config.clone(), Instant::now()).expect("good settings");
            config.restore(blank.state().hard_state().clone())
        } else {
            config.restore(None)
        };
        // Timeouts are slightly shorter than whole ticks, as for elections alone (`../bounds.rs`).
        config
            .election_timeout(TICK * u32::from(TIMEOUT) - Duration::from_nanos(2))
            .random_timeout(Duration::from_nanos(1))
            .heartbeat_interval(TICK / 2)
            .max_clock_drift(1.0 - 1.99 / f64::from(TIMEOUT))
            .can_lead(!self.tie_breakers.contains(&node))
            .seed(starts.into())
            .first_term(1)
    }

    /// The limits of all nodes. A log keeps no entries that its snapshot covers.
    pub(crate) fn limits(&self) -> LogLimits {
        LogLimits::default().message(PART).trailing(0)
    }

    /// All node ids, in order.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = u8> + use<> {
        let nodes = u8::try_from(self.voters.len() + self.joiners.len()).expect("few nodes");
        1..=nodes
    }

    /// Whether this node stands in only if it is needed.
    pub(crate) fn waits_for_need(&self, id: u8) -> bool {
        self.tie_breakers.contains(&id) && self.voters.len() > 3
    }

    /// Whether the voters never change.
    pub(crate) fn keeps_voters(&self) -> bool {
        let changes = |order: &Command<u8>| matches!(order, Command::SetNodes(_));
        self.swaps.is_empty() && !self.orders.iter().any(changes)
    }
}
