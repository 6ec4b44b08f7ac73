//! After the last fault, replicas that share a register soon have a leader that stays.

use std::time::Duration;

use super::{Invariant, from_fn};
use crate::sim::register_election::{Grace, Node, connected, cut_off};
use crate::types::id::Id;

/// A while after the last fault, a replica has the lease and keeps it, and as many others as possible may take over from it.
pub(in crate::sim) fn within<I: Id>(limit: Duration) -> impl Invariant<Node<I>> {
    let mut grace = Grace::new(limit);
    let mut first: Option<I> = None;
    from_fn::<Node<I>>(
        "a leader stays after the last fault",
        move |event, world| {
            if !grace.advance(event, world) {
                return Ok(());
            }
            let Some((leader, _)) = world.lease_holders().next() else {
                return Err(format!(
                    "no replica holds the lease (previous leader: {first:?})"
                ));
            };
            let first = first.get_or_insert_with(|| leader.clone());
            if first != leader {
                return Err(format!("the lease moved from {first:?} to {leader:?}"));
            }
            let Some(Node::Replica(replica)) = world.node(leader) else {
                return Ok(());
            };
            let members = replica.election.record().map_or(0, |it| it.members.len());
            let others = connected(world).count().saturating_sub(1);
            // A replica that cannot read the register never confirms the leader. It still answers, and stays a standby if it was one (case 11).
            let with_cut_off = others + usize::from(cut_off(world).is_some());
            let limit = replica.settings.members;
            if !(others.min(limit)..=with_cut_off.min(limit)).contains(&members) {
                return Err(format!(
                    "{leader:?} has {members} standbys, although {others} other replicas are connected"
                ));
            }
            Ok(())
        },
    )
}
