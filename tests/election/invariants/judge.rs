//! An independent judge of safety. It shares no code with the simulator, so a fault there cannot hide a fault of the core.
//!
//! Elections are called by hand in a random order: messages arrive in any order, twice or never, nodes sleep, restart and
//! are cut off, and clocks run at different rates. After each call, the judge looks at what came out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use streamraft::{
    Command, Config, Election, HardState, Inbound, MembershipVersion, Message, MessageKind,
    MsgRouter, NodeState, NodeType,
};

use support::seeds::{is_repeated, seeds};

/// Three voters, and two nodes that may become voters.
const NODES: std::ops::RangeInclusive<u64> = 1..=5;

/// The outputs of all nodes.
#[derive(Default)]
struct Judge {
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The candidate that got the vote, by voter and term.
    votes: BTreeMap<(u64, u64), u64>,
    /// The term of the lease that a node holds.
    leased: Option<u64>,
    /// The terms whose leases have ended.
    ended: BTreeSet<u64>,
}

impl Judge {
    /// A node saves a state. Terms never fall, a node has one vote per term, and a term has one leader.
    fn saves(&mut self, id: u64, before: Option<&HardState<u64>>, state: &NodeState<u64>) {
        let term = state.term();
        let before = before.map_or(0, HardState::term);
        assert!(before <= term, "{id} falls from term {before} to {term}");
        if let Some(candidate) = state.hard_state().voted_for() {
            let first = self.votes.entry((id, term)).or_insert(*candidate);
            assert_eq!(first, candidate, "{id} votes twice in term {term}");
        }
        if state.node_type() == NodeType::Leader {
            let first = *self.leaders.entry(term).or_insert(id);
            assert_eq!(first, id, "two nodes lead term {term}");
        }
    }

    /// A node sends a message. It shows only what the node has saved.
    fn sends(node: &Node, to: u64, message: &Message<u64>) {
        let shown = (message.term, message.membership_version);
        assert_eq!(shown, node.saved, "{message:?} shows what is not saved");
        if let MessageKind::VoteResponse { granted: true, .. } = message.kind {
            let vote = node.disk.as_ref().and_then(HardState::voted_for);
            assert_eq!(vote, Some(&to), "a vote leaves that is not saved");
        }
    }

    /// Some nodes hold leases in these terms. There is one lease at a time, and one per term.
    fn looks_at_leases(&mut self, terms: &[u64]) {
        assert!(terms.len() <= 1, "leases in the terms {terms:?}");
        let leased = terms.first().copied();
        if leased != self.leased {
            self.ended.extend(self.leased);
            self.leased = leased;
        }
        let is_second = leased.is_some_and(|term| self.ended.contains(&term));
        assert!(!is_second, "a second lease in term {leased:?}");
    }
}

struct Node {
    election: Election<u64>,
    disk: Option<HardState<u64>>,
    /// The term and the version of the membership on the disk, or in the settings.
    saved: (u64, MembershipVersion),
    rate: f64,
}

struct Run {
    judge: Judge,
    rng: Xoshiro256PlusPlus,
    origin: Instant,
    now: Duration,
    nodes: BTreeMap<u64, Node>,
    /// Sender, receiver and message.
    post: Vec<(u64, u64, Message<u64>)>,
    /// The node that is cut off from all others, if there is one.
    cut_off: u64,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut run = Self {
            judge: Judge::default(),
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            origin: Instant::now(),
            now: Duration::ZERO,
            nodes: BTreeMap::new(),
            post: Vec::new(),
            cut_off: 0,
        };
        NODES.for_each(|id| run.start(id));
        run
    }

    /// Starts a node, or starts it again from its disk. Only some of them have a store from the beginning.
    fn start(&mut self, id: u64) {
        let before = self.nodes.remove(&id);
        let disk = before.as_ref().and_then(|node| node.disk.clone());
        let rate = before.map_or_else(
            || [0.95, 1.0, 1.05][self.rng.random_range(0..3)],
            |node| node.rate,
        );
        let config = match id {
            1..=3 => Config::with_id(id, 1..=3).expect("good settings"),
            _ => Config::join(id),
        };
        let config = config
            .election_timeout(Duration::from_millis(150))
            .heartbeat_interval(Duration::from_millis(40))
            .seed(self.rng.random());
        let config = match disk.clone() {
            None if id.is_multiple_of(2) => config,
            disk => config.restore(disk),
        };
        let election = Election::new(config, self.origin + self.now.mul_f64(rate));
        let election = election.expect("good settings");
        let hard_state = election.state().hard_state();
        let saved = (hard_state.term(), hard_state.membership().version);
        let node = Node {
            election,
            disk,
            saved,
            rate,
        };
        self.nodes.insert(id, node);
    }

    fn clock(&self, node: &Node) -> Instant {
        self.origin + self.now.mul_f64(node.rate)
    }

    /// Calls a node, and takes its output.
    fn call(&mut self, id: u64, act: impl FnOnce(&mut Election<u64>, Instant)) {
        let now = self.clock(&self.nodes[&id]);
        let node = self.nodes.get_mut(&id).expect("one of the nodes");
        act(&mut node.election, now);
        while let Some(output) = node.election.poll_output() {
            match output {
                MsgRouter::ToSelf(state) => {
                    self.judge.saves(id, node.disk.as_ref(), &state);
                    let hard_state = state.hard_state();
                    node.saved = (hard_state.term(), hard_state.membership().version);
                    node.disk = Some(hard_state.clone());
                }
                MsgRouter::ToNode(to, message) => {
                    Judge::sends(node, to, &message);
                    self.post.push((id, to, message));
                }
                _ => unreachable!("no other output"),
            }
        }
        self.look_at_leases();
    }

    /// Finds the terms of all leases, each by the clock of its node. The lease of a single voter does not run out.
    fn look_at_leases(&mut self) {
        let holds = |node: &&Node| {
            let state = node.election.state();
            let is_alone = state.voters().len() == 1 && state.lease().is_some();
            is_alone || state.is_leader_at(self.clock(node))
        };
        let holders = self.nodes.values().filter(holds);
        let terms: Vec<u64> = holders.map(|node| node.election.state().term()).collect();
        self.judge.looks_at_leases(&terms);
    }

    fn step(&mut self) {
        let id = self.rng.random_range(NODES);
        match self.rng.random_range(0..2_000) {
            0..2 => self.start(id),
            // Several at once, as if a rack had lost power.
            2 => NODES.for_each(|id| {
                if self.rng.random() {
                    self.start(id);
                }
            }),
            3..8 => {
                let command = match self.rng.random_range(0..4) {
                    0 => Command::Resign,
                    1 => Command::Transfer(self.rng.random_range(NODES)),
                    2 => Command::SetPriority(self.rng.random_range(0..3)),
                    _ => Command::SetNodes(NODES.filter(|_| self.rng.random()).collect()),
                };
                // Most nodes refuse most commands.
                self.call(id, |node, now| drop(node.handle(now, command.into())));
            }
            8..12 => self.cut_off = self.rng.random_range(0..=*NODES.end()),
            12..300 => {
                self.now += Duration::from_micros(self.rng.random_range(0..10_000));
                self.look_at_leases();
            }
            300..800 => self.call(id, Election::handle_timeout),
            _ if self.post.is_empty() => {}
            fate => {
                let at = self.rng.random_range(0..self.post.len());
                let (from, to, message) = self.post[at].clone();
                // A few messages stay in transit and arrive again.
                if fate >= 840 {
                    self.post.swap_remove(at);
                }
                if fate < 1_950 && ![from, to].contains(&self.cut_off) {
                    let input = Inbound::FromNode(from, message);
                    self.call(to, |node, now| drop(node.handle(now, input)));
                }
            }
        }
    }
}

#[test]
fn elections_called_in_any_order_keep_the_rules_of_safety() {
    let seeds = seeds(300);
    let (runs, mut leaders) = (seeds.clone().count(), 0);
    for seed in seeds {
        let mut run = Run::new(seed);
        (0..5_000).for_each(|_| run.step());
        leaders += run.judge.leaders.len();
    }
    println!("evidence | independent judge | seeds={runs} elections={leaders}");
    assert!(
        is_repeated() || leaders > runs * 3,
        "only {leaders} leaders in {runs} runs"
    );
}
