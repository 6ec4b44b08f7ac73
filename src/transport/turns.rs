//! Peers take turns, so a peer that floods this node cannot starve the others.

use std::collections::BTreeMap;
use std::iter;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::task::Poll;

use crate::types::id::Id;

/// Polls the peers in turn until one is ready.
///
/// `last` is the peer after which the next call begins: the one that was ready. If none was, it is the one that was
/// polled first. Otherwise the first peer could use up the task's budget in every call.
///
/// `last` is an id and not an index. Indices shift when peers come and go: if a stranger reconnects all the time, an
/// index could point at the same peer again and again.
pub(super) fn poll_in_turn<I: Id, V, T>(
    peers: &mut BTreeMap<I, V>,
    last: &mut Option<I>,
    mut poll: impl FnMut(&I, &mut V) -> Poll<T>,
) -> Poll<(I, T)> {
    let mut first = None;
    let (after, up_to) = match last.take() {
        Some(last) => (Excluded(last.clone()), Some(Included(last))),
        None => (Unbounded, None),
    };
    let ranges = iter::once((after, Unbounded)).chain(up_to.map(|last| (Unbounded, last)));
    for range in ranges {
        for (id, peer) in peers.range_mut(range) {
            if let Poll::Ready(item) = poll(id, peer) {
                *last = Some(id.clone());
                return Poll::Ready((id.clone(), item));
            }
            first.get_or_insert_with(|| id.clone());
        }
    }
    *last = first;
    Poll::Pending
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The peers that are polled until one of `ready` comes.
    fn poll(peers: &mut BTreeMap<u64, ()>, last: &mut Option<u64>, ready: &[u64]) -> Vec<u64> {
        let mut polled = Vec::new();
        let _ = poll_in_turn(peers, last, |id, ()| {
            polled.push(*id);
            if ready.contains(id) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        polled
    }

    #[test]
    fn a_peer_that_was_ready_is_polled_last_in_the_next_turn() {
        let mut peers = BTreeMap::from([2, 4, 6].map(|id| (id, ())));
        let last = &mut None;
        assert_eq!(poll(&mut peers, last, &[2, 4]), [2]);
        assert_eq!(poll(&mut peers, last, &[2, 4]), [4]);
        assert_eq!(poll(&mut peers, last, &[2, 4]), [6, 2]);
        // Even if others come and go meanwhile.
        peers.insert(1, ());
        assert_eq!(poll(&mut peers, last, &[2, 4]), [4]);
        peers.remove(&1);
        peers.remove(&4);
        assert_eq!(poll(&mut peers, last, &[2]), [6, 2]);
    }

    #[test]
    fn the_first_peer_changes_even_if_no_peer_is_ready() {
        let mut peers = BTreeMap::from([2, 4, 6].map(|id| (id, ())));
        let last = &mut None;
        assert_eq!(poll(&mut peers, last, &[]), [2, 4, 6]);
        assert_eq!(poll(&mut peers, last, &[]), [4, 6, 2]);
        assert_eq!(poll(&mut peers, last, &[]), [6, 2, 4]);
        assert_eq!(poll(&mut peers, last, &[]), [2, 4, 6]);
        assert!(poll(&mut BTreeMap::new(), last, &[]).is_empty());
    }
}
