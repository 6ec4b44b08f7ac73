//! An invariant for the simulator: a learner gets its vote only after it has caught up (thesis 4.2.1).

use std::collections::BTreeMap;

use streamraft::NodeType;
use streamraft::sim::{Event, Invariant, LogNode, World};

/// The disk that gets a vote holds everything that the leader had committed before that node became a learner.
#[derive(Debug, Default)]
pub(super) struct LearnersCatchUp(BTreeMap<u64, Seen>);

/// A node as it was after its last output.
#[derive(Debug, Default)]
struct Seen {
    term: u64,
    commit: u64,
    /// The index that each learner must reach. Empty unless the node leads.
    learners: BTreeMap<u64, u64>,
}

impl Invariant<LogNode<u64>> for LearnersCatchUp {
    fn name(&self) -> &'static str {
        "learners catch up before they vote"
    }

    fn check(
        &mut self,
        event: &Event<'_, LogNode<u64>>,
        world: &World<LogNode<u64>>,
    ) -> Result<(), String> {
        let Event::Drained { node: id } = event else {
            return Ok(());
        };
        let Some(raft) = world.node(id).map(LogNode::raft) else {
            return Ok(());
        };
        let (seen, state) = (self.0.entry(**id).or_default(), raft.state());
        let leads = state.node_type() == NodeType::Leader;
        if !leads || seen.term != state.term() {
            seen.learners.clear();
        }
        let membership = state.hard_state().membership();
        for (voter, disk) in membership.voters.iter().zip(&membership.disks) {
            if let Some(needed) = seen.learners.get(voter)
                && let Some(log) = world.saved(voter)
                // The disk that has caught up may have been lost since.
                && log.hard_state().is_some_and(|it| it.disk() == *disk)
                && log.last() < *needed
            {
                return Err(format!(
                    "{id} promotes {voter}, which has {} of {needed} entries",
                    log.last()
                ));
            }
        }
        seen.learners.retain(|id, _| state.learners().contains(id));
        for learner in state.learners().iter().filter(|_| leads) {
            seen.learners.entry(*learner).or_insert(seen.commit);
        }
        (seen.term, seen.commit) = (state.term(), raft.commit());
        Ok(())
    }
}
