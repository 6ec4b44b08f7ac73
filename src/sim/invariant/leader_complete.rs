//! A leader has all entries that were committed in earlier terms (paper figure 3, leader completeness).

use super::{Event, Invariant};
use crate::sim::log::{Held, LogNode};
use crate::sim::world::World;
use crate::types::id::Id;

/// The log of a leader contains all entries that were committed in earlier terms.
#[derive(Debug, Default)]
pub(super) struct LeaderComplete {
    /// The last committed entry, and the term of the leader that committed it.
    committed: Option<(u64, Held)>,
}

impl<I: Id> Invariant<LogNode<I>> for LeaderComplete {
    fn name(&self) -> &'static str {
        "a leader has all committed entries"
    }

    fn check(
        &mut self,
        event: &Event<'_, LogNode<I>>,
        world: &World<LogNode<I>>,
    ) -> Result<(), String> {
        let Event::Drained { .. } = event else {
            return Ok(());
        };
        let leaders = || {
            let leaders = world.leaders();
            leaders.filter_map(|(id, state)| Some((id, state.term(), world.node(id)?)))
        };
        for (_, term, node) in leaders() {
            let commit = node.raft().commit();
            let is_newer = |(_, last): &(u64, Held)| last.position.index < commit;
            if self.committed.as_ref().is_none_or(is_newer)
                && let Some(held) = node.held(commit)
            {
                self.committed = Some((term, held));
            }
        }
        let Some((committed_in, last)) = self.committed else {
            return Ok(());
        };
        let index = last.position.index;
        for (id, term, node) in leaders().filter(|(_, term, _)| *term > committed_in) {
            if index > node.base() && node.held(index) != Some(last) {
                return Err(format!(
                    "{id:?} leads term {term} without {last:?}, which was committed in term {committed_in}"
                ));
            }
        }
        Ok(())
    }
}
