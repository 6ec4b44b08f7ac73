//! After the last fault, the cluster soon has a leader that all nodes know (paper 5.2), and the requested voters.

use std::time::Duration;

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::Protocol;
use crate::sim::world::World;
use crate::types::state::NodeState;

/// Whether a cluster is as it must be at the end of a run.
pub(in crate::sim) fn is_settled<P: Protocol>(world: &World<P>) -> bool {
    let is_done = |(leader, group, state): (&P::Id, u64, &NodeState<P::Id>)| {
        let membership = state.hard_state().membership();
        membership.voters == membership.target
            && membership.learners.is_empty()
            && world.is_known_to_voters(leader, group, state)
    };
    if !world.all_lease_holders().all(is_done) {
        return false;
    }
    let mut groups: Vec<u64> = Vec::new();
    for (id, _) in world.running().filter(|(id, _)| !world.is_stuck(id)) {
        for (group, state) in world.states(id) {
            let mut holders = world.all_lease_holders();
            let Some((_, _, leader)) = holders.find(|(_, of, _)| of == group) else {
                return false;
            };
            // The leader and the node must agree on whether the node is a voter, unless the node still waits to join.
            let hard_state = state.hard_state();
            let has_joined = hard_state.disk() == 0 || hard_state.membership().is_founded();
            let has_vote = hard_state.membership().has_vote(id, hard_state.disk());
            if has_joined && leader.voters().contains(id) != has_vote {
                return false;
            }
            if !groups.contains(group) {
                groups.push(*group);
            }
        }
    }
    world.all_lease_holders().count() == groups.len()
}

/// After the last fault, every election has a leader with a lease within ten campaigns.
///
/// All running voters know that leader. The voters are those that were last requested, and no other node considers itself a
/// voter. A run that has lost too many disks to elect a leader is not checked.
pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    let mut recovered: Option<Duration> = None;
    let mut has_settled = false;
    from_fn::<P>(
        "the cluster settles after the last fault",
        move |event, world| {
            let Some(recovered) = recovered else {
                if let Event::Recovered = event {
                    recovered = Some(world.now());
                }
                return Ok(());
            };
            let took = world.now().saturating_sub(recovered);
            match event {
                Event::Drained { .. } if !has_settled => {
                    has_settled = took <= world.timing.settling_limit() && is_settled(world);
                }
                Event::Ended if !has_settled && world.could_settle() => {
                    return Err(format!(
                        "{took:?} after the last fault, no leader is known to all voters, or the voters are not those requested"
                    ));
                }
                _ => {}
            }
            Ok(())
        },
    )
}
