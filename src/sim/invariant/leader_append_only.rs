//! A leader never overwrites or deletes entries in its log (paper figure 3, leader append-only).

use std::collections::HashMap;

use super::{Event, Invariant, from_fn};
use crate::sim::log::{Held, LogNode};
use crate::types::id::Id;

/// While a node leads a term, its log only grows.
pub(super) fn invariant<I: Id>() -> impl Invariant<LogNode<I>> {
    // By leader: its term and its last entry.
    let mut leading: HashMap<I, (u64, Held)> = HashMap::new();
    from_fn::<LogNode<I>>("a leader's log only grows", move |event, world| {
        let Event::Drained { node: id } = event else {
            return Ok(());
        };
        let Some(node) = world.node(id) else {
            return Ok(());
        };
        let Some((_, state)) = world.led_by(id).next() else {
            leading.remove(*id);
            return Ok(());
        };
        let (term, last) = (state.term(), node.last_held());
        let before = leading.insert((*id).clone(), (term, last));
        let Some((_, before)) = before.filter(|(before, _)| *before == term) else {
            return Ok(());
        };
        let index = before.position.index;
        let is_kept = index <= node.base() || node.held(index) == Some(before);
        if !is_kept || last.position.index < index {
            return Err(format!("{id:?} leads term {term}, but has lost {before:?}"));
        }
        Ok(())
    })
}
