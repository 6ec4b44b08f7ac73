//! The register names the leader that has a lease.

use super::{Event, Invariant, from_fn};
use crate::sim::register_election::{Node, staging};
use crate::types::id::Id;

/// Among replicas that share a register, it names the holder of the lease, and no later token than that of the lease.
///
/// No replica with a copy of the register is a standby or owns a share.
///
/// Not checked after someone has edited the register.
pub(in crate::sim) fn invariant<I: Id>() -> impl Invariant<Node<I>> {
    from_fn::<Node<I>>("a lease is in the register", |event, world| {
        let (Event::Drained { .. } | Event::Saved { .. }) = event else {
            return Ok(());
        };
        let mut nodes = world.running();
        if nodes.any(|(_, it)| matches!(it, Node::Register(place) if place.has_displaced)) {
            return Err(
                "a replica has replaced a client-go leader that is still running".to_owned(),
            );
        }
        let has_shares = |node: &Node<I>| matches!(node, Node::Replica(it) if it.staging.iter().any(|it| it.election.shares().next().is_some()));
        if world.running().any(|(_, node)| has_shares(node)) {
            return Err("a replica with a copy of the register owns a share".to_owned());
        }
        let stored = world.ids().find_map(|id| world.saved(id)?.as_ref());
        let Some(stored) = stored.filter(|stored| !stored.was_edited) else {
            return Ok(());
        };
        let record = stored.content.as_ref();
        if record
            .iter()
            .flat_map(|it| &it.members)
            .any(|it| it.1 >= staging::FIRST_NUMBER)
        {
            return Err(format!(
                "a replica with a copy of the register is a standby: {record:?}"
            ));
        }
        for (holder, state) in world.lease_holders() {
            let is_named = |leader: &(I, u32)| world.node(holder).is_some_and(|it| it.is(leader));
            let leader = record.and_then(|record| record.leader.as_ref());
            let token = record.map_or(0, |record| record.token);
            if !leader.is_some_and(is_named) || token > state.term() {
                return Err(format!(
                    "{holder:?} has a lease with token {}, but the register holds {record:?}",
                    state.term()
                ));
            }
        }
        Ok(())
    })
}
