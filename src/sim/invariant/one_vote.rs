//! A node votes for one candidate per term, even across restarts (paper 5.2).

use std::collections::HashMap;

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::Protocol;
use crate::sim::world::World;
use crate::types::id::Id;
use crate::types::message::MessageKind;

/// A node never votes for two candidates in one term. Both saved votes and sent votes count.
///
/// A node whose disk was [wiped](crate::sim::Cluster::wipe) counts as another voter here. If its second vote elects a second
/// leader, `OneLeader` reports that.
struct OneVote<I> {
    /// By group, term, voter, the number of its disk, and the id that the voter gave it.
    votes: HashMap<(u64, u64, I, u64, u32), I>,
}

impl<I: Id> OneVote<I> {
    fn votes<P: Protocol<Id = I>>(
        &mut self,
        world: &World<P>,
        (group, term, disk): (u64, u64, u32),
        voter: &I,
        candidate: &I,
    ) -> Result<(), String> {
        let vote = (group, term, voter.clone(), world.disks(voter), disk);
        let before = self.votes.entry(vote).or_insert_with(|| candidate.clone());
        if before == candidate {
            return Ok(());
        }
        Err(format!(
            "{voter:?} votes for {before:?} and for {candidate:?} in term {term}"
        ))
    }
}

pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    let mut rule = OneVote::<P::Id> {
        votes: HashMap::new(),
    };
    from_fn::<P>("one vote per term", move |event, world| {
        match event {
            Event::Saved { node } => {
                for (group, saved) in world.saved(node).into_iter().flat_map(P::hard_states) {
                    if let Some(candidate) = saved.voted_for() {
                        rule.votes(world, (group, saved.term(), saved.disk()), node, candidate)?;
                    }
                }
            }
            Event::Sent { from, to, message } => {
                for (group, message) in P::messages(message) {
                    if let MessageKind::VoteResponse { granted: true, .. } = message.kind {
                        rule.votes(world, (group, message.term, message.disk), from, to)?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    })
}
