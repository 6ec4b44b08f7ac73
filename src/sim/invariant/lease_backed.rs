//! While a lease lasts, no quorum is free to elect another leader (thesis 6.4.1).

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::Protocol;
use crate::sim::world::World;
use crate::types::id::Id;
use crate::types::message::MessageKind;

/// No quorum can elect another leader while a lease lasts, because enough voters withhold their votes.
///
/// Each voter withholds its vote for as long as its newest heartbeat asks, on its own clock, since it last heard the leader. This rule keeps leases
/// apart. A mistake breaks this rule far more often than it makes two leases overlap, so the rule finds mistakes sooner.
///
/// [`Protocol::may_have_heard`] tells which messages count.
struct LeaseBacked<I> {
    /// By group, leader and voter: the leader's term, and when the voter last heard it, on the voter's clock.
    heard: HashMap<(u64, I, I), (u64, Instant)>,
    /// By group and voter: the term and the round of the newest heartbeat that has arrived, and its `lease_ms`.
    asked: HashMap<(u64, I), (u64, u64, u32)>,
}

pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    let mut rule = LeaseBacked::<P::Id> {
        heard: HashMap::new(),
        asked: HashMap::new(),
    };
    from_fn::<P>(
        "lease backed by a quorum",
        move |event, world| match event {
            Event::Received { from, to, message } => {
                let node = world.node(to);
                let Some(now) = world.clock_at(to, world.now()) else {
                    return Ok(());
                };
                for (group, message) in P::messages(message) {
                    if let MessageKind::Heartbeat {
                        round, lease_ms, ..
                    } = message.kind
                    {
                        let asked = rule.asked.entry((group, (*to).clone())).or_default();
                        *asked = (message.term, round, lease_ms).max(*asked);
                    }
                }
                let heard = node.map(|node| node.may_have_heard(from, message));
                for (group, term) in heard.into_iter().flatten() {
                    let link = (group, (*from).clone(), (*to).clone());
                    let heard = rule.heard.entry(link).or_insert((term, now));
                    if heard.0 <= term {
                        *heard = (term, now);
                    }
                }
                Ok(())
            }
            Event::Drained { node } => rule.check_leases(world, node),
            _ => Ok(()),
        },
    )
}

impl<I: Id> LeaseBacked<I> {
    fn check_leases<P: Protocol<Id = I>>(
        &self,
        world: &World<P>,
        leader: &I,
    ) -> Result<(), String> {
        let timing = world.timing_of(leader);
        let (span, extra) = (timing.lease_duration, timing.extra);
        for (group, state) in world.led_by(leader) {
            let end = state.lease().and_then(|end| world.time_when(leader, end));
            let Some(end) = end.filter(|end| *end > world.now()) else {
                continue;
            };
            let is_free = |voter: &&I| {
                let link = (group, leader.clone(), (*voter).clone());
                let heard = self.heard.get(&link);
                let heard = heard.filter(|(term, _)| *term == state.term());
                let asked = self.asked.get(&(group, (*voter).clone()));
                let asked = asked.map(|(.., lease_ms)| Duration::from_millis((*lease_ms).into()));
                // The heartbeats for a witness do not cross the network.
                let span = asked.map_or(span + extra, |asked| asked.max(span));
                let until = heard.and_then(|(_, at)| world.time_when(voter, *at + span));
                *voter != leader && until.is_none_or(|until| until < end)
            };
            let membership = state.hard_state().membership();
            if membership.voters.is_empty() {
                // A register backs it.
                continue;
            }
            let free: Vec<_> = membership.voters.iter().filter(is_free).collect();
            if free.len() >= membership.quorum() {
                return Err(format!(
                    "{leader:?} has the lease until {end:?}, but {free:?} of {:?} can vote earlier",
                    membership.voters
                ));
            }
        }
        Ok(())
    }
}
