//! An extended lease must not keep the work on a host that degrades, beside a healthy successor.

use super::{Event, Invariant, from_fn};
use crate::election::Election;
use crate::sim::protocol::Protocol;
use crate::sim::world::World;
use crate::types::state::NodeState;

/// A long stall lasts this percentage of the configured lease or more, so that only an extended lease survives it.
pub(in crate::sim) const LONG_STALL_PERCENT: u32 = 150;

/// A leader decides to leave after about five long stalls. The others leave time for its drain and its handover.
pub(in crate::sim) const MAX_LONG_STALLS: u32 = 10;

/// A simulated leader drains until its timeout, so the check needs a `drain_timeout` of at most this many leases.
pub(in crate::sim) const MAX_DRAIN_LEASES: u32 = 4;

/// A healthy node that could take over from this leader. With voters, it must stay one, and a quorum must remain even if it then fails.
fn healthy_successor<'a, P: Protocol>(
    world: &'a World<P>,
    leader: &P::Id,
    state: &NodeState<P::Id>,
) -> Option<&'a P::Id> {
    let voters = state.voters();
    let others = || {
        let running = world.running().map(|(id, _)| id);
        running.filter(|id| *id != leader && (voters.is_empty() || voters.contains(id)))
    };
    let can_lead =
        |id: &&P::Id| !world.is_passive(id) && world.election(id, 0).is_none_or(Election::can_lead);
    let is_healthy = others().count() > voters.len() / 2 && !world.calm_for().is_zero();
    let stays = |id: &&P::Id| voters.is_empty() || state.target().contains(id);
    others().filter(stays).find(can_lead).filter(|_| is_healthy)
}

/// After [`MAX_LONG_STALLS`], a degrading host holds no lease, unless the work has nowhere else to go.
pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    from_fn::<P>("the work leaves a host that degrades", |event, world| {
        let slow_host = world.slow_host;
        let slow_host = slow_host.and_then(|(at, stalls)| Some((world.ids().nth(at)?, stalls)));
        let (Event::Drained { .. }, Some((id, stalls))) = (event, slow_host) else {
            return Ok(());
        };
        let lease = world
            .leases_of(id)
            .next()
            .filter(|_| stalls > MAX_LONG_STALLS);
        match lease.and_then(|(_, state)| healthy_successor(world, id, state)) {
            Some(successor) => Err(format!(
                "{id:?} holds the lease after {MAX_LONG_STALLS} long stalls, although {successor:?} is healthy"
            )),
            None => Ok(()),
        }
    })
}
