//! A read sees everything that was committed before it (thesis 6.4).

use std::collections::HashMap;

use super::{Event, Invariant};
use crate::sim::log::LogNode;
use crate::sim::world::World;
use crate::types::id::Id;

/// The state that answers a read contains everything that any leader had committed when the read began.
#[derive(Debug)]
pub(super) struct ReadsSeeAll<I> {
    /// The greatest commit index of any leader.
    committed: u64,
    /// By node and number of the read: the index that the read must see.
    reads: HashMap<(I, u64), u64>,
    /// By node: the number of its next read if its owner asks for one now, and the index that the read must see.
    next: HashMap<I, (u64, u64)>,
    /// By node: the number of its last read that was added to `reads`.
    known: HashMap<I, u64>,
    /// The number of each node's answers that were checked.
    checked: HashMap<I, usize>,
}

impl<I> Default for ReadsSeeAll<I> {
    fn default() -> Self {
        Self {
            committed: 0,
            reads: HashMap::new(),
            next: HashMap::new(),
            known: HashMap::new(),
            checked: HashMap::new(),
        }
    }
}

impl<I: Id> ReadsSeeAll<I> {
    /// Notes what a node's new reads must see.
    fn note_reads(&mut self, id: &I, node: &LogNode<I>) {
        let asked = node.reads_asked();
        let known = self.known.insert(id.clone(), asked);
        for number in known.unwrap_or_default() + 1..=asked {
            let next = self.next.get(id).filter(|(next, _)| *next == number);
            let least = next.map_or(self.committed, |(_, least)| *least);
            self.reads.insert((id.clone(), number), least);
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
            self.checked.remove(*id);
            self.known.remove(*id);
            self.next.remove(*id);
            self.reads.retain(|(of, _), _| of != *id);
            return Ok(());
        }
        self.note_reads(id, node);
        if let Event::Asked { .. } = event {
            let next = (node.reads_asked() + 1, self.committed);
            self.next.insert((*id).clone(), next);
        }
        let Event::Drained { .. } = event else {
            return Ok(());
        };
        if world.led_by(id).next().is_some() {
            self.committed = self.committed.max(node.raft().commit());
        }
        let answers = node.reads_answered();
        let checked = self.checked.insert((*id).clone(), answers.len());
        for (number, index) in answers.iter().skip(checked.unwrap_or_default()) {
            let least = self.reads.remove(&((*id).clone(), *number));
            let least = least.unwrap_or_default();
            if *index < least {
                return Err(format!(
                    "{id:?} answers a read from entry {index}, but {least} was committed before the read"
                ));
            }
        }
        Ok(())
    }
}
