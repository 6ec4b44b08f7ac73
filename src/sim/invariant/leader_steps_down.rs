//! A leader that hears no quorum steps down in time (check-quorum, thesis 6.2).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::Protocol;
use crate::sim::world::World;
use crate::types::membership::Membership;

/// How late a node may be, because the simulator handles events one after the other.
const SLACK: Duration = Duration::from_millis(1);

struct Leading<I> {
    term: u64,
    membership: Arc<Membership<I>>,
    /// When the leader last heard a quorum, was elected, or changed the membership. All nodes must save a new membership before a
    /// quorum can answer.
    heard: Duration,
}

/// When a leader last heard a quorum of these voters.
fn quorum_heard<P: Protocol>(
    world: &World<P>,
    leader: &P::Id,
    membership: &Membership<P::Id>,
) -> Option<Duration> {
    // The leader counts itself, so the slowest answer that it needs is at this index.
    let Some(slowest) = membership.quorum().checked_sub(2) else {
        return Some(world.now());
    };
    let others = membership.voters.iter().filter(|id| *id != leader);
    let arrivals = others.filter_map(|id| world.last_arrival(id, leader));
    let mut heard: Vec<Duration> = arrivals.collect();
    heard.sort_unstable();
    heard.iter().rev().nth(slowest).copied()
}

/// A leader steps down when it has heard no quorum for two `leadership_timeout`s on its own clock. If it is paused then, it steps
/// down as soon as it wakes up.
pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    // By group and leader.
    let mut leading: HashMap<(u64, P::Id), Leading<P::Id>> = HashMap::new();
    from_fn::<P>(
        "a leader without a quorum steps down",
        move |event, world| {
            let Event::Drained { .. } = event else {
                return Ok(());
            };
            let now = world.now();
            for (leader, group, state) in world.all_leaders() {
                let membership = state.hard_state().membership();
                let new = || Leading {
                    term: state.term(),
                    membership: Arc::clone(membership),
                    heard: now,
                };
                let key = (group, leader.clone());
                let leading = leading.entry(key).or_insert_with(new);
                if leading.term != state.term() || !Arc::ptr_eq(&leading.membership, membership) {
                    *leading = new();
                }
                // Two timeouts, because the timeout starts again when the leader saves a membership, perhaps behind other groups on the
                // same disk. Hand-written tests check the exact time.
                let timing = world.timing_of(leader);
                let timeout = (timing.leadership_timeout + timing.extra) * 2;
                let is_late = |heard| {
                    let end = world.clock_at(leader, heard).map(|clock| clock + timeout);
                    let end = end.and_then(|end| world.time_when(leader, end));
                    end.is_some_and(|end| now > end + SLACK)
                };
                // Answers are only looked up when the last known ones are too old.
                if is_late(leading.heard) {
                    let heard = quorum_heard(world, leader, membership);
                    leading.heard = leading.heard.max(heard.unwrap_or_default());
                }
                if is_late(leading.heard)
                    && world.is_awake(leader)
                    && world.well_for(leader) > SLACK
                {
                    return Err(format!(
                        "{leader:?} still leads term {}, but last heard a quorum at {:?}",
                        state.term(),
                        leading.heard
                    ));
                }
            }
            Ok(())
        },
    )
}
