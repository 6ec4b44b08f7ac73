//! After the last fault, replicas that share a register soon have a leader that stays.

use std::time::Duration;

use super::{Event, Invariant};
use crate::id::Id;
use crate::sim::register_election::{Node, connected, is_held};
use crate::sim::world::World;

/// A while after the last fault, a replica has the lease and keeps it, and as many others as possible may take over from it.
#[derive(Debug)]
pub(in crate::sim) struct LeaderSettles<I> {
    limit: Duration,
    /// The last fault was before this time, by `limit`.
    from: Option<Duration>,
    leader: Option<I>,
}

impl<I> LeaderSettles<I> {
    pub(in crate::sim) const fn within(limit: Duration) -> Self {
        let (from, leader) = (None, None);
        Self {
            limit,
            from,
            leader,
        }
    }
}

impl<I: Id> Invariant<Node<I>> for LeaderSettles<I> {
    fn name(&self) -> &'static str {
        "a leader stays after the last fault"
    }

    fn check(&mut self, event: &Event<'_, Node<I>>, world: &World<Node<I>>) -> Result<(), String> {
        if matches!(event, Event::Recovered) || self.from.is_some() && is_held(world) {
            self.from = Some(world.now() + self.limit);
        }
        if self.from.is_none_or(|from| world.now() < from) {
            return Ok(());
        }
        let Some((leader, _)) = world.lease_holders().next() else {
            let before = &self.leader;
            return Err(format!(
                "no replica holds the lease (previous leader: {before:?})"
            ));
        };
        let first = self.leader.get_or_insert_with(|| leader.clone());
        if first != leader {
            return Err(format!("the lease moved from {first:?} to {leader:?}"));
        }
        let Some(Node::Replica(replica)) = world.node(leader) else {
            return Ok(());
        };
        let members = replica.election.record().map_or(0, |it| it.members.len());
        let others = connected(world).count().saturating_sub(1);
        if members != others.min(replica.settings.members) {
            return Err(format!(
                "only {members} of {others} other replicas may take over from {leader:?}"
            ));
        }
        Ok(())
    }
}
