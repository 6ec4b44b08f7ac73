//! At most one node leads a term (paper figure 3, election safety).

use std::collections::{HashMap, HashSet};

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::{Protocol, heartbeats};
use crate::types::id::Id;

/// At most one node leads a term, and no node names another leader of that term.
struct OneLeader<I> {
    /// By group and term.
    leaders: HashMap<(u64, u64), I>,
    /// The terms and leaders that a register has shown. The write elects a leader, even if that leader never gets the answer.
    registered: HashSet<(u64, I)>,
}

impl<I: Id> OneLeader<I> {
    fn leads(&mut self, group: u64, term: u64, leader: &I) -> Result<(), String> {
        let leaders = &mut self.leaders;
        let known = leaders
            .entry((group, term))
            .or_insert_with(|| leader.clone());
        if known != leader {
            return Err(format!("{known:?} and {leader:?} lead term {term}"));
        }
        Ok(())
    }
}

pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    let mut rule = OneLeader::<P::Id> {
        leaders: HashMap::new(),
        registered: HashSet::new(),
    };
    from_fn::<P>("one leader per term", move |event, world| {
        let node = match event {
            Event::Sent { from, message, .. } => {
                // A node with many groups may send this while it still saves another group and shows nothing yet.
                for (group, term) in heartbeats::<P>(message) {
                    rule.leads(group, term, from)?;
                }
                rule.registered.extend(P::registered_leader(message));
                return Ok(());
            }
            Event::Drained { node } if !world.has_forgotten_terms() => *node,
            _ => return Ok(()),
        };
        for (group, state) in world.states(node) {
            let leader = state.leader().or(state.is_elected().then_some(node));
            let (term, Some(leader)) = (state.term(), leader) else {
                continue;
            };
            if state.is_elected() {
                rule.leads(*group, term, leader)?;
                continue;
            }
            match rule.leaders.get(&(*group, term)) {
                Some(known) if known == leader => {}
                Some(known) => {
                    return Err(format!(
                        "{known:?} leads term {term}, but {node:?} follows {leader:?}"
                    ));
                }
                None if rule.registered.contains(&(term, leader.clone())) => {
                    rule.leads(*group, term, leader)?;
                }
                None => {
                    return Err(format!(
                        "{node:?} follows {leader:?} in term {term}, which has no leader"
                    ));
                }
            }
        }
        Ok(())
    })
}
