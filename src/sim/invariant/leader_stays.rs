//! A healthy leader that can reach a quorum is never deposed (thesis 4.2.3, 9.6).

use std::collections::HashMap;
use std::time::Duration;

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::Protocol;
use crate::sim::world::World;
use crate::types::id::Id;
use crate::types::membership::{Membership, MembershipVersion};
use crate::types::state::NodeType;

/// A leader keeps leading if it and a quorum have been healthy and connected in stable conditions for two campaigns.
///
/// A leader may still step down when it transfers leadership, or when its owner has asked it something. It must also step down
/// for a higher term that existed before. But no new term may begin while the leader is healthy.
struct LeaderStays<I> {
    /// By group and term: when the term began.
    terms: HashMap<(u64, u64), Duration>,
    /// By group and leader.
    leading: HashMap<(u64, I), Leading>,
    /// When each node's owner last asked it something.
    asked: HashMap<I, Duration>,
}

struct Leading {
    term: u64,
    version: MembershipVersion,
    /// When the node began to lead with this membership.
    since: Duration,
    is_transferring: bool,
}

/// How long a leader and a quorum of its voters have been healthy and connected.
fn healthy_for<P: Protocol>(
    world: &World<P>,
    leader: &P::Id,
    membership: &Membership<P::Id>,
) -> Duration {
    let voters = &membership.voters;
    let mut healthy: Vec<Duration> = voters
        .iter()
        .map(|id| {
            if id == leader {
                return Duration::MAX;
            }
            // It takes a quorum to restore the vote of a wiped node. The node's own role is no
            // evidence, or a bug that demotes voters would silence this check.
            if world.waits_for_vote(id, membership) {
                return Duration::ZERO;
            }
            let connected = world.connected_for(leader, id);
            let connected = connected.min(world.connected_for(id, leader));
            connected.min(world.well_for(id))
        })
        .collect();
    healthy.sort_unstable();
    let quorum = healthy.iter().rev().nth(voters.len() / 2).copied();
    let quorum = quorum.unwrap_or_default();
    quorum.min(world.well_for(leader)).min(world.calm_for())
}

impl<I: Id> LeaderStays<I> {
    fn check_node<P: Protocol<Id = I>>(&mut self, world: &World<P>, id: &I) -> Result<(), String> {
        let now = world.now();
        for (group, state) in world.states(id) {
            let key = (*group, id.clone());
            let term_began = *self.terms.entry((*group, state.term())).or_insert(now);
            let membership = state.hard_state().membership();
            if state.node_type() == NodeType::Leader {
                let new = Leading {
                    term: state.term(),
                    version: membership.version,
                    since: now,
                    is_transferring: false,
                };
                let leading = self.leading.entry(key).or_insert(new);
                if (leading.term, leading.version) != (state.term(), membership.version) {
                    (leading.term, leading.version) = (state.term(), membership.version);
                    (leading.since, leading.is_transferring) = (now, false);
                }
                leading.is_transferring |= state.transferring_to().is_some();
                continue;
            }
            let Some(before) = self.leading.remove(&key) else {
                continue;
            };
            let asked = self.asked.get(id).copied().unwrap_or_default();
            let undisturbed = now.saturating_sub(before.since.max(asked));
            let healthy = healthy_for(world, id, membership).min(undisturbed);
            let enough = world.timing.two_campaigns();
            let has_reason = before.is_transferring || before.version != membership.version;
            // The higher term began before the leader and the quorum had been healthy for two campaigns.
            let is_old_term =
                state.term() > before.term && now.saturating_sub(term_began) + enough > healthy;
            if healthy >= enough && !has_reason && !is_old_term {
                return Err(format!(
                    "{id:?} stopped leading term {}, although it and a quorum were healthy for {healthy:?}",
                    before.term
                ));
            }
        }
        Ok(())
    }
}

pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    let mut rule = LeaderStays::<P::Id> {
        terms: HashMap::new(),
        leading: HashMap::new(),
        asked: HashMap::new(),
    };
    from_fn::<P>("a healthy leader stays", move |event, world| {
        match event {
            Event::Asked { node, .. } => {
                rule.asked.insert((*node).clone(), world.now());
            }
            Event::Started { node } => rule.leading.retain(|(_, id), _| id != *node),
            Event::Drained { node } => return rule.check_node(world, node),
            _ => {}
        }
        Ok(())
    })
}
