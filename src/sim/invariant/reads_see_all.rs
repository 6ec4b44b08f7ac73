//! A read sees everything that was committed before it (thesis 6.4).

use std::collections::HashMap;
use std::mem::replace;

use super::{Event, Invariant};
use crate::sim::log::LogNode;
use crate::sim::world::World;
use crate::types::id::Id;

/// The state that answers a read contains everything that any leader had committed when the read began.
#[derive(Debug)]
pub(super) struct ReadsSeeAll<I> {
    /// The greatest commit index of any leader.
    committed: u64,
    nodes: HashMap<I, Reads>,
}

impl<I> Default for ReadsSeeAll<I> {
    fn default() -> Self {
        let (committed, nodes) = (0, HashMap::new());
        Self { committed, nodes }
    }
}

/// The reads of a node since its start.
#[derive(Debug, Default)]
struct Reads {
    /// By number of the read: the index that the read must see.
    open: HashMap<u64, u64>,
    /// The number of the next read if the node's owner asks for one now, and the index that the read must see.
    next: Option<(u64, u64)>,
    /// The number of the last read that was added to `open`.
    known: u64,
    /// The number of answers that were checked.
    checked: usize,
}

impl Reads {
    /// Notes what the new reads, up to the number `asked`, must see.
    fn note(&mut self, asked: u64, committed: u64) {
        for number in replace(&mut self.known, asked) + 1..=asked {
            let next = self.next.filter(|(next, _)| *next == number);
            let least = next.map_or(committed, |(_, least)| least);
            self.open.insert(number, least);
        }
    }
}

impl<I: Id> Invariant<LogNode<I>> for ReadsSeeAll<I> {
    fn name(&self) -> &'static str {
        "reads see all committed entries"
    }

    fn check(
        &mut self,
        event: &Event<'_, LogNode<I>>,
        world: &World<LogNode<I>>,
    ) -> Result<(), String> {
        let (Event::Started { node: id }
        | Event::Asked { node: id, .. }
        | Event::Received { to: id, .. }
        | Event::Drained { node: id }) = event
        else {
            return Ok(());
        };
        let Some(node) = world.node(id) else {
            return Ok(());
        };
        if let Event::Started { .. } = event {
            self.nodes.remove(*id);
            return Ok(());
        }
        let reads = self.nodes.entry((*id).clone()).or_default();
        reads.note(node.reads_asked(), self.committed);
        if let Event::Asked { .. } = event {
            reads.next = Some((node.reads_asked() + 1, self.committed));
        }
        let Event::Drained { .. } = event else {
            return Ok(());
        };
        if world.led_by(id).next().is_some() {
            self.committed = self.committed.max(node.raft().commit());
        }
        let answers = node.reads_answered();
        let checked = replace(&mut reads.checked, answers.len());
        for (number, index) in answers.iter().skip(checked) {
            let least = reads.open.remove(number).unwrap_or_default();
            if *index < least {
                return Err(format!(
                    "{id:?} answers a read from entry {index}, but {least} was committed before the read"
                ));
            }
        }
        Ok(())
    }
}
