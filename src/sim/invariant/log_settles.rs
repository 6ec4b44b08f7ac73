//! After the last fault, new entries are committed soon, and all voters apply them.

use super::{Event, Invariant};
use crate::sim::log::LogNode;
use crate::sim::world::World;
use crate::types::id::Id;

/// At the end of a run, all running voters whose disks work have saved and applied the entries that the leader had at the last request.
///
/// A run that has lost too many disks to elect a leader is not checked, nor one whose leader has changed since.
#[derive(Debug, Default)]
pub(super) struct LogSettles {
    /// The leader's term and last index at the last request to any node.
    asked: Option<(u64, u64)>,
}

impl<I: Id> Invariant<LogNode<I>> for LogSettles {
    fn name(&self) -> &'static str {
        "logs settle after the last fault"
    }

    fn check(
        &mut self,
        event: &Event<'_, LogNode<I>>,
        world: &World<LogNode<I>>,
    ) -> Result<(), String> {
        let is_end = matches!(event, Event::Ended) && world.could_settle();
        if !is_end && !matches!(event, Event::Asked { .. }) {
            return Ok(());
        }
        let Some((leader, state)) = world.lease_holders().next() else {
            return Ok(());
        };
        if !is_end {
            let last = world.node(leader).map(|node| node.raft().last().index);
            self.asked = last.map(|last| (state.term(), last));
            return Ok(());
        }
        let Some((_, least)) = self.asked.filter(|(term, _)| *term == state.term()) else {
            return Ok(());
        };
        let voters = state.voters().iter().filter(|id| !world.is_stuck(id));
        for (id, node) in voters.filter_map(|id| Some((id, world.node(id)?))) {
            let (applied, saved) = (node.applied().index, node.raft().durable());
            if applied < least || saved < least {
                return Err(format!(
                    "{leader:?} had {least} entries at the last request, but {id:?} has applied {applied} and saved {saved}"
                ));
            }
        }
        Ok(())
    }
}
