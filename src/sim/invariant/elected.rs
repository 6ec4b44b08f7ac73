//! A leader has the votes of a quorum (paper 5.2).

use std::collections::HashMap;

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::Protocol;

/// The leader of a term has the votes of a quorum in that term, each saved on the voter's disk.
pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    // By group, term and candidate: its voters.
    let mut votes: HashMap<(u64, u64, P::Id), Vec<P::Id>> = HashMap::new();
    // By group and leader: the last term that was checked.
    let mut checked: HashMap<(u64, P::Id), u64> = HashMap::new();
    from_fn::<P>("elected by a quorum", move |event, world| {
        match event {
            Event::Saved { node } => {
                for (group, saved) in world.saved(node).into_iter().flat_map(P::hard_states) {
                    let Some(candidate) = saved.voted_for() else {
                        continue;
                    };
                    let vote = (group, saved.term(), candidate.clone());
                    let voters = votes.entry(vote).or_default();
                    if !voters.contains(node) {
                        voters.push((*node).clone());
                    }
                }
            }
            Event::Drained { node } => {
                for (group, state) in world.led_by(node) {
                    let (term, leader) = (state.term(), (*node).clone());
                    if checked.insert((group, leader.clone()), term) == Some(term) {
                        continue;
                    }
                    let membership = state.hard_state().membership();
                    let votes = votes.get(&(group, term, leader));
                    let voters = votes.into_iter().flatten();
                    let count = voters.filter(|id| membership.is_voter(id)).count();
                    if count < membership.quorum() {
                        return Err(format!(
                            "{node:?} leads term {term}, but only {votes:?} of {:?} voted for it",
                            membership.voters
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    })
}
