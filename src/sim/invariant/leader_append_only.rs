//! A leader never overwrites or deletes entries in its log (paper figure 3, leader append-only).

use std::collections::HashMap;

use super::{Event, Invariant};
use crate::sim::log::{Held, LogNode};
use crate::sim::world::World;
use crate::types::id::Id;

/// While a node leads a term, its log only grows.
#[derive(Debug)]
pub(super) struct LeaderAppendOnly<I> {
    /// By leader: its term and its last entry.
    leading: HashMap<I, (u64, Held)>,
}

impl<I> Default for LeaderAppendOnly<I> {
    fn default() -> Self {
        let leading = HashMap::new();
        Self { leading }
    }
}

impl<I: Id> Invariant<LogNode<I>> for LeaderAppendOnly<I> {
    fn name(&self) -> &'static str {
        "a leader's log only grows"
    }

    fn check(
        &mut self,
        event: &Event<'_, LogNode<I>>,
        world: &World<LogNode<I>>,
    ) -> Result<(), String> {
        let Event::Drained { node: id } = event else {
            return Ok(());
        };
        let Some(node) = world.node(id) else {
            return Ok(());
        };
        let Some((_, state)) = world.led_by(id).next() else {
            self.leading.remove(*id);
            return Ok(());
        };
        let (term, last) = (state.term(), node.last_held());
        let before = self.leading.insert((*id).clone(), (term, last));
        let Some((_, before)) = before.filter(|(before, _)| *before == term) else {
            return Ok(());
        };
        let index = before.position.index;
        let is_kept = index <= node.base() || node.held(index) == Some(before);
        if !is_kept || last.position.index < index {
            return Err(format!("{id:?} leads term {term}, but has lost {before:?}"));
        }
        Ok(())
    }
}
