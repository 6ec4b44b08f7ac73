//! Records a run for its report: the steps of the test, and a chart with a column per node and an arrow per message.

mod replay;

use std::fmt::{Arguments, Write};

use super::node::Node;
use super::protocol::Protocol;
use super::world::World;
use crate::types::state::{NodeState, NodeType};

pub(super) use replay::broken;

/// The width of a node's column.
const COLUMN: usize = 12;

/// Keeps all steps and the last lines of the chart. With a limit of zero lines, it records nothing.
#[derive(Debug)]
pub(super) struct Recorder<P: Protocol> {
    most_lines: usize,
    lines: Vec<Line<P>>,
    steps: Vec<String>,
}

#[derive(Debug)]
struct Line<P: Protocol> {
    at: u64,
    /// The states of all nodes.
    looks: Vec<Look>,
    mark: Mark<P>,
}

/// The state of a node in one line of the chart.
#[derive(Clone, Copy, Debug)]
struct Look {
    /// `None` if the node does not run.
    kind: Option<NodeType>,
    is_paused: bool,
    term: u64,
    lease_end: Option<u64>,
}

/// An event. Messages become text only when a chart is drawn, which is rare.
#[derive(Debug)]
pub(super) enum Mark<P: Protocol> {
    /// A message that arrived, from one column to another.
    Arrived {
        link: (usize, usize),
        sent: u64,
        message: Box<P::Message>,
    },
    /// A message that was lost, and why.
    Lost {
        link: (usize, usize),
        why: &'static str,
        message: Box<P::Message>,
    },
    /// An event at one node.
    Node(usize, String),
    /// A step of the test.
    Step(String),
}

impl<P: Protocol> Recorder<P> {
    pub(super) fn new(most_lines: usize) -> Self {
        Self {
            most_lines,
            lines: Vec::new(),
            steps: Vec::new(),
        }
    }

    /// Records an event.
    pub(super) fn add(&mut self, world: &World<P>, mark: impl FnOnce() -> Mark<P>) {
        if self.most_lines == 0 {
            return;
        }
        // Removes many lines at a time, so that adding one seldom moves all others.
        if self.lines.len() >= self.most_lines * 2 {
            self.lines.drain(..self.most_lines);
        }
        let looks = world.nodes.iter().map(|node| Look::of(node, world.now));
        self.lines.push(Line {
            at: world.now,
            looks: looks.collect(),
            mark: mark(),
        });
    }

    /// Records a step of the test.
    pub(super) fn step(&mut self, world: &World<P>, text: Arguments<'_>) {
        if self.most_lines > 0 {
            self.steps
                .push(format!("{:>10} ms  {text}", millis(world.now)));
            self.add(world, || Mark::Step(text.to_string()));
        }
    }

    /// Records an event at a node.
    pub(super) fn note(&mut self, world: &World<P>, at: usize, text: &str) {
        self.add(world, || Mark::Node(at, text.to_owned()));
    }

    /// Records the new state of a node.
    pub(super) fn state(&mut self, world: &World<P>, at: usize) {
        let Some(node) = world.nodes.get(at).filter(|_| self.most_lines > 0) else {
            return;
        };
        let mut text = String::new();
        for (group, state) in &node.shown {
            if node.shown.len() > 1 {
                text += &format!("group {group}: ");
            }
            text += &state.node_type().to_string();
            if let Some(leader) = state.leader().filter(|leader| **leader != node.id) {
                text += &format!(" of {leader:?}");
            }
            let membership = state.hard_state().membership();
            let (term, version) = (state.term(), membership.version);
            text += &format!(
                ", term {term}, membership {version} {:?}",
                membership.voters
            );
            if let Some(end) = state.lease() {
                text += &format!(", lease until {}", millis(node.clock.when(end)));
            }
            text += "; ";
        }
        self.note(world, at, text.trim_end_matches("; "));
    }

    /// All steps of the test, each with its time.
    pub(super) fn steps(&self) -> Vec<String> {
        self.steps.clone()
    }

    fn last_lines(&self) -> &[Line<P>] {
        let first = self.lines.len().saturating_sub(self.most_lines);
        self.lines.get(first..).unwrap_or_default()
    }

    /// The last lines as text.
    pub(super) fn draw(&self, world: &World<P>) -> String {
        let mut text = format!("{:>10} ", "ms");
        for node in &world.nodes {
            let name = format!("{:?}", node.id);
            let name: String = name.chars().take(COLUMN - 1).collect();
            // Writing into a string cannot fail.
            let _ = write!(text, "{name:^COLUMN$}");
        }
        text += "  ┃ leader  ? candidate  │ follower  ┊ learner  z paused\n";
        for line in self.last_lines() {
            text += line.draw().trim_end();
            text.push('\n');
        }
        text
    }
}

impl Look {
    fn of<P: Protocol>(node: &Node<P>, now: u64) -> Self {
        let state = node.shown.first().map(|(_, state)| state);
        let runs = node.running.is_some();
        Self {
            kind: runs.then(|| state.map_or(NodeType::Learner, NodeState::node_type)),
            is_paused: node.paused_until > now,
            term: state.map_or(0, NodeState::term),
            lease_end: state
                .and_then(NodeState::lease)
                .map(|end| node.clock.when(end)),
        }
    }

    fn sign(self) -> char {
        match self.kind {
            None => ' ',
            Some(_) if self.is_paused => 'z',
            Some(NodeType::Leader) => '┃',
            Some(NodeType::Candidate) => '?',
            Some(NodeType::Follower) => '│',
            Some(NodeType::Learner) => '┊',
        }
    }
}

impl<P: Protocol> Line<P> {
    /// The event as text.
    fn text(&self) -> String {
        match &self.mark {
            Mark::Arrived { sent, message, .. } => {
                format!("{} (sent {})", P::label(message), millis(*sent))
            }
            Mark::Lost { why, message, .. } => format!("{}: {why}", P::label(message)),
            Mark::Node(_, text) | Mark::Step(text) => text.clone(),
        }
    }

    fn draw(&self) -> String {
        let mut cells = vec![' '; self.looks.len() * COLUMN];
        for (at, look) in self.looks.iter().enumerate() {
            put(&mut cells, center(at), look.sign());
        }
        match self.mark {
            Mark::Arrived { link, .. } => {
                let head = if link.0 < link.1 { '▶' } else { '◀' };
                arrow(&mut cells, link, head);
            }
            Mark::Lost { link, .. } => arrow(&mut cells, link, '✗'),
            Mark::Node(at, _) => put(&mut cells, center(at), '◆'),
            Mark::Step(_) => return format!("{:>10} ━━ {}", millis(self.at), self.text()),
        }
        let cells: String = cells.into_iter().collect();
        format!("{:>10} {cells}  {}", millis(self.at), self.text())
    }
}

fn arrow(cells: &mut [char], (from, to): (usize, usize), head: char) {
    let (start, end) = (center(from), center(to));
    for at in start.min(end) + 1..start.max(end) {
        put(cells, at, '─');
    }
    put(cells, start, '●');
    put(cells, if start < end { end - 1 } else { end + 1 }, head);
}

/// The middle of a node's column.
fn center(at: usize) -> usize {
    at * COLUMN + COLUMN / 2
}

fn put(cells: &mut [char], at: usize, sign: char) {
    if let Some(cell) = cells.get_mut(at) {
        *cell = sign;
    }
}

/// Nanoseconds as milliseconds with three decimals.
fn millis(nanos: u64) -> String {
    format!("{}.{:03}", nanos / 1_000_000, nanos / 1_000 % 1_000)
}
