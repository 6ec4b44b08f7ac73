//! Logs with a common entry are identical up to it, and nodes apply the same entries (paper figure 3: log matching, state machine
//! safety).

use std::collections::HashMap;

use super::{Event, Invariant, from_fn};
use crate::sim::log::{Held, LogNode};
use crate::types::id::Id;
use crate::types::message::LogPosition;

/// Two log entries with the same index and term are the same.
pub(super) fn of_entries<I: Id>() -> impl Invariant<LogNode<I>> {
    same_by_key("logs match", LogNode::history, |position| position)
}

/// Two applied entries with the same index are the same.
pub(super) fn of_applied<I: Id>() -> impl Invariant<LogNode<I>> {
    let index = |position: LogPosition| LogPosition::new(0, position.index);
    same_by_key("state machines match", LogNode::applied_history, index)
}

/// Entries with the same key are the same on all nodes, and so are all entries before them.
fn same_by_key<I: Id>(
    name: &'static str,
    entries: fn(&LogNode<I>) -> &[Held],
    key: fn(LogPosition) -> LogPosition,
) -> impl Invariant<LogNode<I>> {
    // By key: the digest of the entry and all entries before it.
    let mut known: HashMap<LogPosition, u64> = HashMap::new();
    // The number of entries of each node that were checked.
    let mut checked: HashMap<I, usize> = HashMap::new();
    from_fn::<LogNode<I>>(name, move |event, world| {
        let id = match event {
            Event::Started { node } => {
                checked.remove(*node);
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
        let entries = entries(node);
        let checked = checked.insert(id.clone(), entries.len());
        for held in entries.iter().skip(checked.unwrap_or_default()) {
            let key = key(held.position);
            let known = *known.entry(key).or_insert(held.digest);
            if known != held.digest {
                let LogPosition { term, index } = held.position;
                return Err(format!(
                    "entry {index} of term {term} on {id:?}, or an entry before it, differs from another node"
                ));
            }
        }
        Ok(())
    })
}
