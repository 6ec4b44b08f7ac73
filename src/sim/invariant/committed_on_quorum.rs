//! A leader commits only entries that a quorum has saved (paper 5.3, thesis 10.2.1).

use std::collections::HashMap;
use std::sync::Arc;

use super::{Event, Invariant, from_fn};
use crate::raft::MemoryLog;
use crate::sim::log::LogNode;
use crate::types::id::Id;
use crate::types::membership::Membership;
use crate::types::message::LogPosition;

/// Whether a disk holds an entry, in its log or in its snapshot.
fn has<I>(disk: &MemoryLog<I>, position: LogPosition) -> bool {
    let snapshot = disk.snapshot();
    if snapshot.is_some_and(|(snapshot, _)| position.index <= snapshot.position.index) {
        return true;
    }
    let batches = disk.batches();
    let at = batches.partition_point(|batch| batch.last() < position.index);
    batches
        .get(at)
        .is_some_and(|batch| batch.first() <= position.index && batch.term() == position.term)
}

/// When a leader raises its commit index, the entry at that index is of the leader's term and on the disks of a quorum.
pub(super) fn invariant<I: Id>() -> impl Invariant<LogNode<I>> {
    // By node: its last commit index, and its membership at that time.
    let mut seen: HashMap<I, (u64, Arc<Membership<I>>)> = HashMap::new();
    from_fn::<LogNode<I>>("committed entries are on a quorum", move |event, world| {
        let id = match event {
            Event::Started { node } => {
                seen.remove(*node);
                return Ok(());
            }
            Event::Drained { node } => *node,
            _ => return Ok(()),
        };
        let Some(node) = world.node(id) else {
            return Ok(());
        };
        let (commit, state) = (node.raft().commit(), node.raft().state());
        let membership = state.hard_state().membership();
        let now = (commit, Arc::clone(membership));
        let before = seen.insert(id.clone(), now);
        let (before, old) = before.unwrap_or_else(|| (node.base(), Arc::clone(membership)));
        if commit < before {
            return Err(format!(
                "the commit index of {id:?} decreased from {before} to {commit}"
            ));
        }
        let leads = world.led_by(id).next().is_some();
        let Some(held) = node.held(commit).filter(|_| leads && commit > before) else {
            return Ok(());
        };
        if held.position.term != state.term() {
            return Err(format!(
                "{id:?} leads term {}, but commits {held:?} of an older term",
                state.term()
            ));
        }
        let is_on_quorum = |membership: &Membership<I>| {
            // A disk that was lost since may have had it.
            let has_entry = |voter: &&I| {
                world.is_gone(voter)
                    || world.waits_for_vote(voter, membership)
                    || (world.saved(voter)).is_some_and(|disk| has(disk, held.position))
            };
            membership.voters.iter().filter(has_entry).count() >= membership.quorum()
        };
        // The voters may have changed since the leader committed the entry.
        if !is_on_quorum(membership) && !is_on_quorum(&old) {
            return Err(format!(
                "{id:?} commits {held:?}, which is not on the disks of a quorum of {:?}",
                membership.voters
            ));
        }
        Ok(())
    })
}
