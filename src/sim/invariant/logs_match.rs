//! Logs with a common entry are identical up to it, and nodes apply the same entries (paper figure 3: log matching, state machine
//! safety).

use std::collections::HashMap;

use super::{Event, Invariant};
use crate::sim::log::{Held, LogNode};
use crate::sim::world::World;
use crate::types::id::Id;
use crate::types::message::LogPosition;

/// Entries with the same key are the same on all nodes, and so are all entries before them.
#[derive(Debug)]
pub(super) struct LogsMatch<I: Id> {
    name: &'static str,
    entries: fn(&LogNode<I>) -> &[Held],
    key: fn(LogPosition) -> LogPosition,
    /// By key: the digest of the entry and all entries before it.
    known: HashMap<LogPosition, u64>,
    /// The number of entries of each node that were checked.
    checked: HashMap<I, usize>,
}

impl<I: Id> LogsMatch<I> {
    /// Two log entries with the same index and term are the same.
    pub(super) fn of_entries() -> Self {
        Self {
            name: "logs match",
            entries: LogNode::history,
            key: |position| position,
            known: HashMap::new(),
            checked: HashMap::new(),
        }
    }

    /// Two applied entries with the same index are the same.
    pub(super) fn of_applied() -> Self {
        Self {
            name: "state machines match",
            entries: LogNode::applied_history,
            key: |position| LogPosition::new(0, position.index),
            ..Self::of_entries()
        }
    }
}

impl<I: Id> Invariant<LogNode<I>> for LogsMatch<I> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn check(
        &mut self,
        event: &Event<'_, LogNode<I>>,
        world: &World<LogNode<I>>,
    ) -> Result<(), String> {
        let id = match event {
            Event::Started { node } => {
                self.checked.remove(*node);
                return Ok(());
            }
            Event::Drained { node } => *node,
            _ => return Ok(()),
        };
        let Some(node) = world.node(id) else {
            return Ok(());
        };
        if let Some(cause) = node.broken() {
            return Err(format!("{id:?}: {cause}"));
        }
        let entries = (self.entries)(node);
        let checked = self.checked.insert(id.clone(), entries.len());
        for held in entries.iter().skip(checked.unwrap_or_default()) {
            let key = (self.key)(held.position);
            let known = *self.known.entry(key).or_insert(held.digest);
            if known != held.digest {
                let LogPosition { term, index } = held.position;
                return Err(format!(
                    "entry {index} of term {term} on {id:?}, or an entry before it, differs from another node"
                ));
            }
        }
        Ok(())
    }
}
