//! A leader has all entries that were committed in earlier terms (paper figure 3, leader completeness).

use super::{Event, Invariant, from_fn};
use crate::sim::log::{Held, LogNode};
use crate::types::id::Id;

/// The log of a leader or a stand-in contains all entries that were committed in earlier terms.
pub(super) fn invariant<I: Id>() -> impl Invariant<LogNode<I>> {
    // The last committed entry, and the term of the leader that committed it.
    let mut committed: Option<(u64, Held)> = None;
    from_fn::<LogNode<I>>("a leader has all committed entries", move |event, world| {
        let Event::Drained { .. } = event else {
            return Ok(());
        };
        let leaders = || {
            let leaders = world.all_leaders();
            leaders.filter_map(|(id, _, state)| Some((id, state.term(), world.node(id)?)))
        };
        for (_, term, node) in leaders() {
            let commit = node.raft().commit();
            let is_newer = |(_, last): &(u64, Held)| last.position.index < commit;
            if committed.as_ref().is_none_or(is_newer)
                && let Some(held) = node.held(commit)
            {
                committed = Some((term, held));
            }
        }
        let Some((committed_in, last)) = committed else {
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
    })
}
