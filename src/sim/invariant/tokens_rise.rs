//! Without stores, fencing tokens rise with wall-clock time, whichever nodes restart.

use std::collections::HashMap;
use std::time::Duration;

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::Protocol;

/// Each campaign needs a new term, so a burst of campaigns can run a few terms ahead of the clock.
const BURST: Duration = Duration::from_millis(20);

/// A lease has a greater token than all leases that began before its campaign, by more than the clocks can differ.
///
/// This holds even between two parts of a split cluster. The exceptions are a sole voter and a node with a request for other voters,
/// which only count their terms.
pub(super) fn invariant<P: Protocol>(max_skew: Duration) -> impl Invariant<P> {
    // The start and the token of each lease.
    let mut leases: Vec<(Duration, u64)> = Vec::new();
    // By node: its term, and the token that a lease in this term must exceed. `None`: that lease has begun.
    let mut terms: HashMap<P::Id, (u64, Option<u64>)> = HashMap::new();
    from_fn::<P>("tokens rise without stores", move |event, world| {
        let (Event::Started { node }
        | Event::Received { to: node, .. }
        | Event::Saving { node }
        | Event::Drained { node }) = event
        else {
            return Ok(());
        };
        let Some(election) = world.election(node, 0) else {
            return Ok(());
        };
        let (state, now) = (election.state(), world.now());
        let (term, floor) = terms.entry((*node).clone()).or_default();
        if *term != state.term() {
            let drift = now.mul_f64(f64::from(world.max_ppm()) * 2e-6);
            let is_dated = state.voters().len() > 1 && state.hard_state().open_request().is_none();
            let earlier = leases
                .iter()
                .filter(|(began, _)| is_dated && *began + max_skew + drift + BURST <= now);
            *term = state.term();
            *floor = earlier.map(|(_, token)| *token).max().or(Some(0));
        }
        let has_lease = world.leases_of(node).any(|(_, it)| it.term() == *term);
        if let Some(floor) = floor.take_if(|_| has_lease) {
            if *term <= floor {
                return Err(format!(
                    "{node:?} gets the token {term}, but an earlier leader had {floor}"
                ));
            }
            leases.push((now, *term));
        }
        Ok(())
    })
}
