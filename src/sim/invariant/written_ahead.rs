//! A node saves its state before it sends a message that depends on it (paper figure 2, thesis 3.8).

use std::collections::HashMap;

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::Protocol;
use crate::types::membership::MembershipVersion;
use crate::types::message::MessageKind;

/// No message reveals a term, vote or membership that is neither on the sender's disk nor in its settings.
pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    // By group and node: the term and the membership version with which it started.
    let mut started: HashMap<(u64, P::Id), (u64, MembershipVersion)> = HashMap::new();
    from_fn::<P>("saved before sent", move |event, world| {
        let (from, to, message) = match event {
            Event::Started { node } => {
                for (group, election) in world.node(node).into_iter().flat_map(P::elections) {
                    let hard_state = election.state().hard_state();
                    let start = (hard_state.term(), hard_state.membership().version);
                    started.insert((group, (*node).clone()), start);
                }
                return Ok(());
            }
            Event::Sent { from, to, message } => (*from, *to, *message),
            _ => return Ok(()),
        };
        for (group, message) in P::messages(message) {
            let saved = world.hard_state(from, group);
            let started = started.get(&(group, from.clone())).copied();
            let known = match saved {
                // A node that has joined no cluster yet takes the membership from its settings.
                Some(saved) if saved.membership().voters.is_empty() => {
                    started.map(|(_, version)| (saved.term(), version))
                }
                Some(saved) => Some((saved.term(), saved.membership().version)),
                None => started,
            };
            let Some((term, version)) = known else {
                continue;
            };
            if message.term > term || message.membership_version > version {
                return Err(format!(
                    "{from:?} sends term {} and membership {}, but has saved term {term} and membership {version}",
                    message.term, message.membership_version
                ));
            }
            let voted_for = match message.kind {
                MessageKind::VoteResponse { granted: true, .. } => to,
                MessageKind::VoteRequest { .. } => from,
                _ => continue,
            };
            let vote = saved.filter(|saved| saved.term() == message.term);
            if vote.and_then(|saved| saved.voted_for()) != Some(voted_for) {
                return Err(format!(
                    "{from:?} sends a vote for {voted_for:?} in term {} that it has not saved",
                    message.term
                ));
            }
        }
        Ok(())
    })
}
