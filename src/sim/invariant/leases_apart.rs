//! Leases never overlap in true time (thesis 6.4.1).

use super::{Event, Invariant, from_fn};
use crate::sim::protocol::Protocol;

/// Two nodes never hold the lease at the same true time, each by its own clock.
///
/// A paused node counts as well, because its application may still read the lease.
pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    from_fn::<P>("leases never overlap", |event, world| {
        // An overlap can only begin when a node gets a lease.
        let Event::Drained { node } = event else {
            return Ok(());
        };
        for (group, mine) in world.leases_of(node) {
            let mut holders = world.all_lease_holders();
            let other = holders.find(|(id, of, _)| id != node && *of == group);
            if let Some((other, _, theirs)) = other {
                return Err(format!(
                    "{node:?} holds the lease in term {}, and {other:?} in term {}",
                    mine.term(),
                    theirs.term()
                ));
            }
        }
        Ok(())
    })
}
