//! After the last fault, new entries are committed soon, and all voters apply them.

use super::{Event, Invariant, from_fn};
use crate::sim::log::LogNode;
use crate::types::id::Id;

/// At the end of a run, all running voters whose disks work have saved and applied the entries that the leader had at the last request.
///
/// A run that has lost too many disks to elect a leader is not checked, nor one whose leader has changed since.
pub(super) fn invariant<I: Id>() -> impl Invariant<LogNode<I>> {
    // The leader's term and last index at the last request to any node.
    let mut asked: Option<(u64, u64)> = None;
    from_fn::<LogNode<I>>("logs settle after the last fault", move |event, world| {
        let is_end = matches!(event, Event::Ended) && world.could_settle();
        if !is_end && !matches!(event, Event::Asked { .. }) {
            return Ok(());
        }
        let Some((leader, state)) = world.lease_holders().next() else {
            return Ok(());
        };
        if !is_end {
            let last = world.node(leader).map(|node| node.raft().last().index);
            asked = last.map(|last| (state.term(), last));
            return Ok(());
        }
        let Some((_, least)) = asked.filter(|(term, _)| *term == state.term()) else {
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
    })
}
