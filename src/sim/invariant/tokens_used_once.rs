//! A fencing token never comes back after its lease has ended.

use std::collections::HashMap;
use std::time::Instant;

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::Protocol;

#[derive(Clone, Copy, Debug)]
struct Lease {
    term: u64,
    /// On the leader's clock. `None`: the leader is a quorum by itself, so the lease does not run out.
    end: Option<Instant>,
    is_over: bool,
}

/// A leader whose lease has ended gets the next one only in a newer term.
///
/// A part of the work that ran during the first lease may still run. With the same token for both, nobody could tell the work of
/// the two apart.
pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    // By group and leader.
    let mut leases: HashMap<(u64, P::Id), Lease> = HashMap::new();
    from_fn::<P>("one lease per token", move |event, world| {
        // A leader can become a quorum by itself while it saves, and its lease then goes on.
        let (Event::Received { to: node, .. }
        | Event::Saving { node }
        | Event::Saved { node }
        | Event::Drained { node }) = event
        else {
            return Ok(());
        };
        if P::SHOWS_WHILE_IT_SAVES
            && (world.is_writing(node) || matches!(event, Event::Saved { .. }))
        {
            // A group whose state is being saved does not show that its lease is extended meanwhile.
            leases.retain(|(_, id), _| id != *node);
            return Ok(());
        }
        let now = world.clock_at(node, world.now());
        let Some(now) = now.filter(|_| !world.has_forgotten_terms()) else {
            return Ok(());
        };
        for (group, state) in world.node(node).into_iter().flat_map(P::states) {
            let key = (group, (*node).clone());
            let before = leases.get(&key).copied();
            let mut before = before.filter(|before| before.term == state.term());
            if let Some(before) = &mut before {
                before.is_over |=
                    before.end.is_some_and(|end| end <= now) || state.lease().is_none();
            }
            if !state.leads_at(now) {
                if let Some(before) = before {
                    leases.insert(key, before);
                }
                continue;
            }
            if before.is_some_and(|before| before.is_over) {
                return Err(format!(
                    "{node:?} gets another lease in term {}",
                    state.term()
                ));
            }
            let is_saving = matches!(event, Event::Saving { .. }) || world.is_writing(node);
            if before.is_none() && is_saving {
                // Nobody sees this lease before its term is saved, and a crash can undo that.
                continue;
            }
            let lease = Lease {
                term: state.term(),
                end: state.lease().filter(|_| !state.leads_alone()),
                is_over: false,
            };
            leases.insert(key, lease);
        }
        Ok(())
    })
}
