//! Each share of the work has at most one owner at a time.

use std::collections::HashMap;

use super::{Event, Invariant, from_fn};
use crate::sim::register_election::Node;
use crate::sim::world::World;
use crate::types::id::Id;

/// No share has two owners at the same true time, each by its own clock, and each owner has a greater token than all before it.
///
/// Shares of two divisions never have owners at the same time: the same work can have different numbers in them.
/// Only a replica with the leader's lease may own a share for longer than the next leader would wait.
pub(in crate::sim) fn invariant<I: Id>() -> impl Invariant<Node<I>> {
    // The greatest token of each share.
    let mut tokens: HashMap<(u32, u32), u64> = HashMap::new();
    from_fn::<Node<I>>("a share has one owner", move |event, world| {
        let Event::Drained { node } = event else {
            return Ok(());
        };
        if outlasts_next_leader(world, node) {
            return Err(format!(
                "{node:?} owns a share for longer than a new leader waits"
            ));
        }
        for (count, number, token) in owned(world, node) {
            let newest = tokens.entry((count, number)).or_default();
            if token < *newest && !world.has_forgotten_terms() {
                return Err(format!(
                    "{node:?} owns share {number} with token {token}, although token {newest} was already issued"
                ));
            }
            let is_new = token != std::mem::replace(newest, token);
            if !is_new {
                continue;
            }
            for other in world.ids().filter(|id| id != node) {
                let mut theirs = owned(world, other);
                let theirs = theirs.find(|(of, share, _)| *of != count || *share == number);
                if let Some(theirs) = theirs {
                    return Err(format!(
                        "{node:?} owns share {number} of {count}, while {other:?} owns {theirs:?}"
                    ));
                }
            }
        }
        Ok(())
    })
}

fn outlasts_next_leader<I: Id>(world: &World<Node<I>>, id: &I) -> bool {
    let (Some(Node::Replica(replica)), Some(now)) =
        (world.node(id), world.clock_at(id, world.now()))
    else {
        return false;
    };
    let leads_until = replica.election.lease().map_or(now, |(_, end)| end);
    let limit = leads_until.max(now + replica.settings.hold);
    replica.election.shares().any(|(_, _, end, _)| end > limit)
}

/// The shares that a machine owns now: the number of all shares, its own number, and its token.
pub(super) fn owned<I: Id>(
    world: &World<Node<I>>,
    id: &I,
) -> impl Iterator<Item = (u32, u32, u64)> {
    let now = world.clock_at(id, world.now());
    let replica = match world.node(id) {
        Some(Node::Replica(replica)) => Some(replica),
        _ => None,
    };
    replica.into_iter().flat_map(move |replica| {
        let shares = replica.election.shares();
        let held = shares.filter(move |(_, _, end, _)| now < Some(*end));
        held.map(|(number, token, ..)| (replica.settings.shares, number, token))
    })
}
