//! Terms, membership versions and fencing tokens only grow, even across restarts (paper 5.1, logless section 3).

use std::collections::HashMap;

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::Protocol;
use crate::types::membership::MembershipVersion;

/// A group, a node, the number of its disk, the id that the node gave it, and the id of its cluster.
type Place<I> = (u64, I, u64, u32, u32);

/// A node's term and its membership version never fall. Each new lease has a greater term than all earlier leases.
///
/// The term of a lease is its fencing token.
pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    let mut seen: HashMap<Place<P::Id>, (u64, MembershipVersion)> = HashMap::new();
    // By group: the greatest term with a lease, and its holder.
    let mut tokens: HashMap<u64, (u64, P::Id)> = HashMap::new();
    from_fn::<P>("terms never fall", move |event, world| {
        let (Event::Started { node } | Event::Drained { node }) = event else {
            return Ok(());
        };
        let disk = world.disks(node);
        for (group, election) in world.node(node).into_iter().flat_map(P::elections) {
            let hard_state = election.state().hard_state();
            let now = (hard_state.term(), hard_state.membership().version);
            // States from before the node joined its cluster do not count.
            let cluster = hard_state.membership().cluster_id;
            let key = (group, (*node).clone(), disk, hard_state.disk(), cluster);
            let before = seen.entry(key).or_insert(now);
            // A late message can bring a cluster back that the node had given up, and that was never founded.
            if now.0 < before.0 || election.is_settled() && now.1 < before.1 {
                return Err(format!(
                    "{node:?} went back from term {} and membership {} to term {} and membership {}",
                    before.0, before.1, now.0, now.1
                ));
            }
            *before = now;
        }
        if world.has_forgotten_terms() {
            return Ok(());
        }
        let clock = world.clock_at(node, world.now());
        for (group, state) in world.led_by(node) {
            if !clock.is_some_and(|clock| state.is_leader_at(clock)) {
                continue;
            }
            let token = (state.term(), (*node).clone());
            let newest = tokens.entry(group).or_insert_with(|| token.clone());
            if newest.0 > token.0 {
                return Err(format!(
                    "{node:?} gets the lease in term {}, but {:?} had it in term {}",
                    token.0, newest.1, newest.0
                ));
            }
            *newest = token;
        }
        Ok(())
    })
}
