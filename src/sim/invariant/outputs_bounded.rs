//! The output that waits in a node is bounded by the number of its peers.

use std::collections::HashMap;

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::Protocol;

/// A node sends each peer at most `most` messages before it has no more output or saves something.
pub(in crate::sim) fn per_peer<P: Protocol>(most: usize) -> impl Invariant<P> {
    // By sender and receiver.
    let mut sent: HashMap<(P::Id, P::Id), usize> = HashMap::new();
    from_fn::<P>("few messages at a time", move |event, _| {
        match event {
            Event::Sent { from, to, .. } => {
                let link = ((*from).clone(), (*to).clone());
                let count = sent.entry(link).or_default();
                *count += 1;
                if *count > most {
                    return Err(format!("{from:?} sends {to:?} {count} messages at a time"));
                }
            }
            // A node that saves may receive more messages meanwhile, and answers them afterwards.
            Event::Drained { .. } | Event::Crashed { .. } | Event::Saved { .. } => {
                sent.clear();
            }
            _ => {}
        }
        Ok(())
    })
}
