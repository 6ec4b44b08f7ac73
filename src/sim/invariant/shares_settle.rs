//! After the last fault, the shares of the work are soon divided evenly, and stay where they are.

use std::collections::BTreeMap;
use std::time::Duration;

use super::one_owner::owned;
use super::{Invariant, from_fn};
use crate::sim::register_election::{Grace, Node, connected, cut_off};
use crate::types::id::Id;

/// A while after the last fault, each replica that can work owns as many shares as the others, or one more or less, and keeps them.
///
/// A replica on which all work fails owns at most one share, as a probe. A leader that has stalled repeatedly may own all of them for a while.
pub(in crate::sim) fn within<I: Id>(limit: Duration) -> impl Invariant<Node<I>> {
    let mut grace = Grace::new(limit);
    // The owner of each share.
    let mut before: BTreeMap<u32, I> = BTreeMap::new();
    from_fn::<Node<I>>(
        "shares are divided evenly after the last fault",
        move |event, world| {
            if !grace.advance(event, world) {
                return Ok(());
            }
            let leader = world.lease_holders().next();
            let Some(Node::Replica(leader)) = leader.and_then(|(id, _)| world.node(id)) else {
                return Ok(());
            };
            let count = leader.settings.shares;
            let able = connected(world).filter(|(_, replica)| replica.is_able(count));
            // A replica needs the register once for each leader from which it takes shares.
            let able = able.filter(|(id, replica)| {
                cut_off(world) != Some(id) || replica.election.explain_no_shares().is_none()
            });
            let (broken, able): (Vec<_>, Vec<_>) = able.partition(|(_, it)| it.is_broken());
            let able: Vec<&I> = able.into_iter().map(|(id, _)| id).collect();
            if leader.election.promise()
                > leader
                    .settings
                    .longest_promise()
                    .max(leader.settings.promise)
                && count > 0
            {
                grace.restart(world.now());
                before.clear();
                return Ok(());
            }
            let mut owners = BTreeMap::new();
            let mut loads = Vec::new();
            for id in &able {
                let before = owners.len();
                owners.extend(owned(world, id).map(|(_, number, _)| (number, (*id).clone())));
                loads.push(owners.len() - before);
            }
            if !broken.is_empty() && !able.is_empty() {
                let probes = broken.iter().map(|(id, _)| owned(world, id).count());
                let probes: Vec<usize> = probes.collect();
                if probes.iter().any(|it| *it > 1) || owners.len() + broken.len() < count as usize {
                    return Err(format!(
                        "{able:?} own {loads:?} of {count} shares, and broken replicas {probes:?}"
                    ));
                }
                return Ok(());
            }
            let is_even = loads.iter().max().unwrap_or(&0) - loads.iter().min().unwrap_or(&0) <= 1;
            if !able.is_empty() && (!is_even || owners.len() != count as usize) {
                return Err(format!("{able:?} own {loads:?} of {count} shares"));
            }
            if before.is_empty() {
                before = owners;
            } else if before != owners {
                return Err(format!(
                    "the owners of the shares changed from {before:?} to {owners:?}"
                ));
            }
            Ok(())
        },
    )
}
