//! No node votes for a candidate with an older membership than its own (logless section 4).

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::Protocol;
use crate::types::message::MessageKind;

/// No node votes for a candidate whose membership is older than its own.
pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    from_fn::<P>("no vote for an older membership", |event, world| {
        let Event::Received { from, to, message } = event else {
            return Ok(());
        };
        for (group, message) in P::messages(message) {
            let MessageKind::VoteRequest { .. } = message.kind else {
                continue;
            };
            let Some(election) = world.election(to, group) else {
                continue;
            };
            let hard_state = election.state().hard_state();
            let votes_for_it =
                hard_state.term() == message.term && hard_state.voted_for() == Some(*from);
            // An earlier vote stays valid, even if the voter has learned of a newer membership since.
            let before = world.state_in(to, group);
            let is_new = before.is_none_or(|before| before.term() < message.term);
            let version = hard_state.membership().version;
            if votes_for_it
                && is_new
                && !world.is_writing(to)
                && message.membership_version < version
            {
                return Err(format!(
                    "{to:?} has membership {version} and votes in term {} for {from:?}, which has {}",
                    message.term, message.membership_version
                ));
            }
        }
        Ok(())
    })
}
