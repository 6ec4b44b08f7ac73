//! Processes of the example `node`. A test can start, watch, signal and restart them, and they are killed at its end.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::time::Instant;

use crate::harness::{Child, Harness, Printed};
use crate::reserved_port::ReservedPort;
use crate::{PATIENCE, until};

/// A line of a node's standard output, as the example's head describes it.
#[derive(Clone, Debug)]
pub struct Line {
    pub at: Instant,
    pub role: String,
    fields: BTreeMap<String, String>,
}

impl Line {
    fn parse(line: &str, at: Instant) -> Option<Self> {
        let mut words = line.split(' ');
        let _seconds: f64 = words.next()?.strip_suffix('s')?.parse().ok()?;
        let role = words.next()?.to_owned();
        let fields = words.map(|word| {
            let (key, value) = word.split_once('=')?;
            Some((key.to_owned(), value.to_owned()))
        });
        Some(Self {
            at,
            role,
            fields: fields.collect::<Option<_>>()?,
        })
    }

    pub fn says_the_same(&self, other: &Self) -> bool {
        self.role == other.role && self.fields == other.fields
    }

    /// The value of a field, or `-` if there is none.
    pub fn get(&self, key: &str) -> &str {
        self.fields.get(key).map_or("-", String::as_str)
    }

    pub fn term(&self) -> u64 {
        self.get("term").parse().expect("a term")
    }

    pub fn is_leader(&self) -> bool {
        self.role == "leader"
    }
}

/// How a node joins its cluster, which decides its argument.
#[derive(Clone, Copy, PartialEq)]
enum Start {
    First,
    Joining,
    /// The node joins, and knows no other node.
    Unacquainted,
    Again,
}

impl Start {
    fn argument(self) -> Option<&'static str> {
        match self {
            Self::Joining | Self::Unacquainted => Some("--join"),
            Self::First | Self::Again => None,
        }
    }
}

struct Node {
    process: Child,
    lines: Vec<Line>,
    errors: Vec<String>,
}

/// The nodes of one test.
pub struct Fleet {
    options: Vec<String>,
    ports: BTreeMap<String, ReservedPort>,
    nodes: BTreeMap<String, Node>,
    /// The output of nodes before their last restart, in order.
    past: Vec<(String, Line)>,
    harness: Harness,
}

impl Fleet {
    /// Starts a node for each of these ids, all of one cluster, with these options.
    pub fn start(ids: &[&str], options: &[&str]) -> Self {
        let mut fleet = Self::launch(ids, options);
        fleet.have_begun(ids);
        fleet
    }

    /// Like `start`, but does not wait for the nodes' first lines. Some tests start nodes that refuse to run.
    pub fn launch(ids: &[&str], options: &[&str]) -> Self {
        let mut fleet = Self {
            options: options.iter().map(ToString::to_string).collect(),
            ports: BTreeMap::new(),
            nodes: BTreeMap::new(),
            past: Vec::new(),
            harness: Harness::default(),
        };
        // Reserve all ports first, since each node is told of the others.
        for id in ids {
            fleet.reserve(id);
        }
        for id in ids {
            fleet.spawn(id, Start::First);
        }
        fleet
    }

    /// Restarts nodes that have ended or were killed, with the same options and ports.
    pub fn start_again(&mut self, ids: &[&str]) {
        for id in ids {
            self.end_of(id);
            let node = self.nodes.remove(*id).expect("it had begun");
            let said = node.lines.iter().cloned();
            self.past.extend(said.map(|line| ((*id).to_owned(), line)));
        }
        for id in ids {
            self.spawn(id, Start::Again);
        }
        self.have_begun(ids);
    }

    /// Starts one more node, which belongs to no cluster yet.
    pub fn join(&mut self, id: &str) {
        self.reserve(id);
        self.spawn(id, Start::Joining);
        self.have_begun(&[id]);
    }

    /// Starts one more node, on any port, that knows no other node. So the others must be told its address.
    pub fn join_unacquainted(&mut self, id: &str) {
        self.spawn(id, Start::Unacquainted);
        self.have_begun(&[id]);
    }

    fn reserve(&mut self, id: &str) {
        let port = ReservedPort::new().expect("a free port");
        self.ports.insert(id.to_owned(), port);
    }

    fn spawn(&mut self, id: &str, start: Start) {
        let port = self.ports.get(id).map(ReservedPort::address);
        let listen = port.map_or_else(|| "127.0.0.1:0".to_owned(), |port| port.to_string());
        let knows = |peer: &str| peer != id && start != Start::Unacquainted;
        let peers = self.ports.iter().filter(|(peer, _)| knows(peer));
        let peers = peers
            .flat_map(|(peer, port)| ["--peer".to_owned(), format!("{peer}={}", port.address())]);
        let mut command = Command::new(&*PROGRAM);
        command
            .args(["--id", id, "--listen", &listen])
            .args(peers)
            .args(&self.options)
            .args(start.argument())
            .env_remove("RUST_LOG")
            .stdin(Stdio::piped());
        let node = Node {
            process: self.harness.start(&mut command),
            lines: Vec::new(),
            errors: Vec::new(),
        };
        self.nodes.insert(id.to_owned(), node);
    }

    fn process(&mut self, id: &str) -> &mut Child {
        &mut self.nodes.get_mut(id).expect("it has begun").process
    }

    /// Waits for the first line of each of these nodes.
    fn have_begun(&mut self, ids: &[&str]) {
        for id in ids {
            until(|| {
                let is_closed = self.process(id).is_closed();
                self.note_unread();
                let has_begun = !self.lines(id).is_empty();
                assert!(has_begun || !is_closed, "{id} has ended");
                has_begun
            });
        }
    }

    /// Waits until `found` returns a value from the nodes' output. It sees the state after each line.
    #[track_caller]
    pub fn until<T>(&mut self, what: &str, found: impl Fn(&Self) -> Option<T>) -> T {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(it) = found(self) {
                return it;
            }
            let line = self.harness.next(what, deadline);
            self.note(line);
        }
    }

    fn note_unread(&mut self) {
        for line in self.harness.unread() {
            self.note(line);
        }
    }

    fn note(
        &mut self,
        Printed {
            by,
            at,
            text,
            is_stderr,
        }: Printed,
    ) {
        let Some(node) = self.nodes.values_mut().find(|it| it.process.number == by) else {
            return;
        };
        if is_stderr {
            return node.errors.push(text);
        }
        let line = Line::parse(&text, at)
            .unwrap_or_else(|| panic!("not a line of the form that is promised: {text}"));
        node.lines.push(line);
    }

    /// All states that a node has printed.
    pub fn lines(&self, id: &str) -> &[Line] {
        &self.nodes[id].lines
    }

    /// The last state that a node has printed.
    pub fn last(&self, id: &str) -> &Line {
        self.lines(id).last().expect("it has begun")
    }

    /// All lines that a node has printed on standard error.
    pub fn errors(&self, id: &str) -> &[String] {
        &self.nodes[id].errors
    }

    /// The address on which a node listens, as printed by the node.
    pub fn address(&self, id: &str) -> SocketAddr {
        self.last(id).get("listen").parse().expect("an address")
    }

    /// Waits for a leader with a lease that all these nodes follow, in a term above `after`. Returns the leader, the term and
    /// when the last of them knew.
    pub fn leader(&mut self, ids: &[&str], after: u64) -> (String, u64, Instant) {
        let what = format!("a leader of {ids:?} in a term over {after}");
        self.until(&what, |fleet| {
            let lines = || ids.iter().map(|id| fleet.last(id));
            let leader = ids.iter().find(|id| fleet.last(id).is_leader())?;
            let line = fleet.last(leader);
            let term = line.term();
            let agree = lines().all(|line| line.get("leader") == *leader && line.term() == term);
            if !agree || term <= after || line.get("lease") == "-" {
                return None;
            }
            let known = lines().map(|line| line.at).max()?;
            Some(((*leader).to_owned(), term, known))
        })
    }

    /// Writes a line to a node's standard input.
    pub fn tell(&mut self, id: &str, line: &str) {
        self.process(id).tell(line);
    }

    /// Closes a node's standard input.
    pub fn hang_up(&mut self, id: &str) {
        self.process(id).stdin = None;
    }

    /// Sends a signal by its name, such as `STOP`.
    pub fn signal(&self, id: &str, signal: &str) {
        self.nodes[id].process.signal(signal);
    }

    /// Kills a node as a power failure would.
    pub fn kill(&mut self, id: &str) {
        self.process(id).kill().expect("it runs");
    }

    pub fn runs(&mut self, id: &str) -> bool {
        matches!(self.process(id).try_wait(), Ok(None))
    }

    /// Waits for a node to end by itself.
    pub fn end_of(&mut self, id: &str) -> ExitStatus {
        let (status, _) = self.process(id).finish();
        self.note_unread();
        status
    }

    /// Checks that no two nodes ever led in one term, and that no node's term ever fell, even across restarts.
    pub fn check(&self) {
        let mut leaders = BTreeMap::new();
        let mut terms = BTreeMap::new();
        let past = self.past.iter().map(|(id, line)| (id, line));
        let present = self.nodes.iter();
        let present = present.flat_map(|(id, node)| node.lines.iter().map(move |it| (id, it)));
        for (id, line) in past.chain(present) {
            let term = line.term();
            let before = terms.insert(id, term).unwrap_or(0);
            assert!(before <= term, "{id}: {before}, then {term}");
            if line.is_leader() {
                let leader = leaders.entry(term).or_insert(id);
                assert_eq!(*leader, id, "term {term}");
            }
        }
    }
}

/// The example `node`.
static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| crate::program::of_example("node"));
