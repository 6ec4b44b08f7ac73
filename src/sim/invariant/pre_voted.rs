//! A candidate starts a new term only with the pre-votes of a quorum, or for a transfer (thesis 9.6, 3.10).

use std::collections::HashMap;

use super::{Event, Invariant};
use crate::sim::protocol::Protocol;
use crate::sim::world::World;
use crate::types::message::MessageKind;

/// A node that asks for votes has the pre-votes of a quorum from the same campaign, unless the leader told it to campaign.
#[derive(Debug)]
pub(super) struct PreVoted<I> {
    /// By group and candidate: the round of its campaign, and the nodes that would vote for it.
    rounds: HashMap<(u64, I), (u64, Vec<I>)>,
    /// By group and candidate: the last term that was checked.
    checked: HashMap<(u64, I), u64>,
}

impl<I> Default for PreVoted<I> {
    fn default() -> Self {
        let (rounds, checked) = (HashMap::new(), HashMap::new());
        Self { rounds, checked }
    }
}

impl<P: Protocol> Invariant<P> for PreVoted<P::Id> {
    fn name(&self) -> &'static str {
        "pre-votes of a quorum"
    }

    fn check(&mut self, event: &Event<'_, P>, world: &World<P>) -> Result<(), String> {
        let Event::Sent { from, to, message } = event else {
            return Ok(());
        };
        for (group, message) in P::messages(message) {
            let (sender, receiver) = ((group, (*from).clone()), (group, (*to).clone()));
            match message.kind {
                MessageKind::PreVoteRequest { round, .. } => {
                    let asked = self.rounds.entry(sender).or_default();
                    if asked.0 != round {
                        *asked = (round, Vec::new());
                    }
                }
                MessageKind::PreVoteResponse {
                    round,
                    granted: true,
                    ..
                } => {
                    if let Some((asked, given)) = self.rounds.get_mut(&receiver)
                        && *asked == round
                        && !given.contains(from)
                    {
                        given.push((*from).clone());
                    }
                }
                MessageKind::VoteRequest {
                    transfer: false, ..
                } => {
                    let Some(election) = world.election(from, group) else {
                        continue;
                    };
                    if self.checked.get(&sender) == Some(&message.term) {
                        continue;
                    }
                    let membership = election.state().hard_state().membership();
                    let given = self.rounds.get(&sender).into_iter();
                    let given = given.flat_map(|(_, given)| given);
                    // A passive voter answers by its register, not by messages.
                    let passive = membership.voters.iter().filter(|id| world.is_passive(id));
                    let given = given.filter(|id| membership.is_voter(id));
                    let count = given.count() + passive.count() + 1;
                    if count < membership.quorum() {
                        return Err(format!(
                            "{from:?} asks for votes in term {} with {count} pre-votes of {:?}",
                            message.term, membership.voters
                        ));
                    }
                    self.checked.insert(sender, message.term);
                }
                _ => {}
            }
        }
        Ok(())
    }
}
