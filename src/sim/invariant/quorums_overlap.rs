//! The quorums of consecutive memberships overlap, and each membership is confirmed before the next (logless section 4).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::{Protocol, heartbeats};
use crate::types::id::Id;
use crate::types::membership::{Membership, MembershipVersion};
use crate::types::state::HardState;

/// Every quorum of a leader's next membership shares a node with every quorum of the current one.
///
/// Before the voters change, a quorum of the current ones must have saved the current membership. Each of them must also have
/// heard the leader since, because only then does it withhold its vote. Two memberships never have the same version, unless the first
/// belongs to a cluster that was never founded.
struct QuorumsOverlap<I> {
    /// By group and version.
    known: HashMap<(u64, MembershipVersion), Known<I>>,
    /// By group and leader: the term and the membership with which the node last led.
    led: HashMap<(u64, I), Led<I>>,
    /// By group and node: the greatest term in which it has heard a leader, and when it last did.
    heard: HashMap<(u64, I), (u64, Duration)>,
}

type Led<I> = (u64, Arc<Membership<I>>);

struct Known<I> {
    membership: Arc<Membership<I>>,
    /// The earliest time at which the leader can have installed it.
    since: Duration,
    saved_by: Vec<I>,
}

impl<I: Id> QuorumsOverlap<I> {
    /// Notes that a node has saved a membership.
    fn saves(
        &mut self,
        (group, node): (u64, &I),
        membership: &Arc<Membership<I>>,
        since: Duration,
    ) -> Result<(), String> {
        let new = || Known {
            membership: Arc::clone(membership),
            since,
            saved_by: Vec::new(),
        };
        let entry = self.known.entry((group, membership.version));
        let known = entry.or_insert_with(new);
        if !known.membership.is_founded() && known.membership.cluster_id != membership.cluster_id {
            *known = new();
        }
        let first = &known.membership;
        if !Arc::ptr_eq(first, membership) && first != membership {
            return Err(format!(
                "two memberships have version {}: {first:?}, and {membership:?} of {node:?}",
                membership.version
            ));
        }
        if !known.saved_by.contains(node) {
            known.saved_by.push(node.clone());
        }
        Ok(())
    }

    /// Checks a leader's current membership against its last one.
    fn leads(
        &mut self,
        (group, leader): (u64, &I),
        term: u64,
        next: &Arc<Membership<I>>,
    ) -> Result<(), String> {
        let led = (term, Arc::clone(next));
        let Some((last_term, before)) = self.led.insert((group, leader.clone()), led) else {
            return Ok(());
        };
        if last_term != term || before.voters == next.voters {
            return Ok(());
        }
        if !overlap(&before.voters, &next.voters) {
            return Err(format!(
                "{leader:?} changes the voters from {:?} to {:?}, which have quorums without a common node",
                before.voters, next.voters
            ));
        }
        let known = self.known.get(&(group, before.version));
        let confirmed = known.map_or(0, |known| {
            let has_heard = |id: &&I| {
                let heard = self.heard.get(&(group, (*id).clone()));
                *id == leader || heard.is_some_and(|heard| *heard >= (term, known.since))
            };
            let voters = known.saved_by.iter().filter(|id| before.is_voter(id));
            voters.filter(has_heard).count()
        });
        if confirmed < before.quorum() {
            return Err(format!(
                "{leader:?} replaces membership {}: only {confirmed} of its voters {:?} have confirmed it",
                before.version, before.voters
            ));
        }
        Ok(())
    }
}

pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    let mut rule = QuorumsOverlap::<P::Id> {
        known: HashMap::new(),
        led: HashMap::new(),
        heard: HashMap::new(),
    };
    from_fn::<P>("quorums overlap", move |event, world| {
        match event {
            Event::Saved { node } => {
                let since = world.busy_since(node);
                // Before a cluster is founded, its nodes may have different lists.
                let is_common = |saved: &HardState<P::Id>| {
                    saved.disk() == 0 || saved.membership().cluster_id != 0
                };
                let saved = world.saved(node).into_iter().flat_map(P::hard_states);
                for (group, saved) in saved.filter(|(_, saved)| is_common(saved)) {
                    rule.saves((group, node), saved.membership(), since)?;
                }
            }
            Event::Received { from, to, message } => {
                let heartbeats = heartbeats::<P>(message);
                // Heartbeats to a voter without an election are operations on its register.
                let register = world.node(to).filter(|_| world.is_passive(to));
                let written = register.map(|node| node.may_have_heard(from, message));
                for (group, term) in heartbeats.chain(written.into_iter().flatten()) {
                    let heard = rule.heard.entry((group, (*to).clone())).or_default();
                    *heard = (*heard).max((term, world.now()));
                }
            }
            Event::Drained { node } => {
                for (group, state) in world.led_by(node) {
                    let membership = state.hard_state().membership();
                    rule.leads((group, node), state.term(), membership)?;
                }
            }
            _ => {}
        }
        Ok(())
    })
}

/// Whether every majority of one sorted list shares a node with every majority of the other.
fn overlap<I: Ord>(one: &[I], other: &[I]) -> bool {
    let common = one
        .iter()
        .filter(|id| other.binary_search(id).is_ok())
        .count();
    // The fewest common nodes that a majority can have, if it contains all nodes that are not common.
    let needs = |voters: usize| (voters / 2 + 1).saturating_sub(voters - common);
    needs(one.len()) + needs(other.len()) > common
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlap_agrees_with_checking_every_pair_of_majorities() {
        let sets: Vec<u32> = (1..32).collect();
        let ids = |set: u32| -> Vec<u32> { (0..5).filter(|id| set & (1 << id) != 0).collect() };
        let majorities = |set: u32| {
            let of = set;
            (1..32_u32)
                .filter(move |part| part & of == *part && part.count_ones() * 2 > of.count_ones())
        };
        for one in &sets {
            for other in &sets {
                let all = majorities(*one).all(|a| majorities(*other).all(|b| a & b != 0));
                assert_eq!(overlap(&ids(*one), &ids(*other)), all, "{one:b} {other:b}");
            }
        }
    }
}
