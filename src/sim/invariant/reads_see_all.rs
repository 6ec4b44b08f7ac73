//! A read sees everything that was committed before it (thesis 6.4).

use std::collections::HashMap;
use std::mem::replace;

use super::{Event, Invariant, from_fn};
use crate::sim::log::LogNode;
use crate::types::id::Id;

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

/// The state that answers a read contains everything that any leader had committed when the read began.
pub(super) fn invariant<I: Id>() -> impl Invariant<LogNode<I>> {
    // The greatest commit index of any leader.
    let mut committed = 0_u64;
    let mut nodes: HashMap<I, Reads> = HashMap::new();
    from_fn::<LogNode<I>>("reads see all committed entries", move |event, world| {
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
            nodes.remove(*id);
            return Ok(());
        }
        let reads = nodes.entry((*id).clone()).or_default();
        reads.note(node.reads_asked(), committed);
        if let Event::Asked { .. } = event {
            reads.next = Some((node.reads_asked() + 1, committed));
        }
        let Event::Drained { .. } = event else {
            return Ok(());
        };
        if world.led_by(id).next().is_some() {
            committed = committed.max(node.raft().commit());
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
    })
}
