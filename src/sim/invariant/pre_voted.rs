//! A candidate starts a new term only with the pre-votes of a quorum, or for a transfer (thesis 9.6, 3.10).

use std::collections::HashMap;

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::Protocol;
use crate::types::message::MessageKind;

/// The round of a candidate's campaign, and the nodes that would vote for it.
type Campaign<I> = (u64, Vec<I>);

/// A node that asks for votes has the pre-votes of a quorum from the same campaign, unless the leader told it to campaign.
pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    // By group and candidate.
    let mut rounds: HashMap<(u64, P::Id), Campaign<P::Id>> = HashMap::new();
    // By group and candidate: the last term that was checked.
    let mut checked: HashMap<(u64, P::Id), u64> = HashMap::new();
    from_fn::<P>("pre-votes of a quorum", move |event, world| {
        let Event::Sent { from, to, message } = event else {
            return Ok(());
        };
        for (group, message) in P::messages(message) {
            let (sender, receiver) = ((group, (*from).clone()), (group, (*to).clone()));
            match message.kind {
                MessageKind::PreVoteRequest { round, .. } => {
                    let asked = rounds.entry(sender).or_default();
                    if asked.0 != round {
                        *asked = (round, Vec::new());
                    }
                }
                MessageKind::PreVoteResponse {
                    round,
                    granted: true,
                    ..
                } => {
                    if let Some((asked, given)) = rounds.get_mut(&receiver)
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
                    if checked.get(&sender) == Some(&message.term) {
                        continue;
                    }
                    let membership = election.state().hard_state().membership();
                    let given = rounds.get(&sender).into_iter();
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
                    checked.insert(sender, message.term);
                }
                _ => {}
            }
        }
        Ok(())
    })
}
