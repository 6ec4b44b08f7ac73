//! Whatever the disks and the other nodes do, a node keeps few entries in memory, and few that a snapshot has replaced.

use std::collections::HashMap;

use super::{Event, Invariant, from_fn};
use crate::raft::MemoryLog;
use crate::sim::log::LogNode;
use crate::types::id::Id;

/// A follower takes a whole message if it has any room, and the longest one has this many bytes.
const SLACK: u64 = 1_000;

/// The size of the entries in a store up to this index.
fn bytes_up_to<I>(store: &MemoryLog<I>, index: u64) -> u64 {
    let first = store.purged().index + 1;
    let batches = store.batches().into_iter();
    let kept = batches.filter_map(|batch| batch.from(first)?.up_to(index));
    kept.map(|batch| batch.size() as u64).sum()
}

/// The entries in memory take at most `cache` and `uncommitted` together. The entries that a new snapshot has replaced take at most
/// `trailing`, or as much as the snapshot.
pub(super) fn invariant<I: Id>() -> impl Invariant<LogNode<I>> {
    // The index of each node's last snapshot.
    let mut seen: HashMap<I, u64> = HashMap::new();
    from_fn::<LogNode<I>>("logs stay small", move |event, world| {
        let (Event::Started { node: id } | Event::Drained { node: id }) = event else {
            return Ok(());
        };
        let Some(node) = world.node(id) else {
            return Ok(());
        };
        let (log, limits) = (node.raft(), node.raft().limits());
        let snapshot = log.snapshot().map(|it| (it.position.index, it.len));
        let (index, len) = snapshot.unwrap_or_default();
        if let Event::Started { .. } = event {
            seen.insert(I::clone(id), index);
        }
        let most = limits.get_cache() + limits.get_uncommitted();
        let held = log.bytes_in_memory();
        if held > most + SLACK {
            return Err(format!(
                "{id:?} holds {held} bytes in memory, more than {most}"
            ));
        }
        if let Some(seen) = seen.get_mut(*id)
            && std::mem::replace(seen, index) != index
        {
            let most = limits.get_trailing().max(len);
            let kept = bytes_up_to(node.store(), index);
            if kept > most + SLACK {
                return Err(format!(
                    "{id:?} keeps {kept} bytes that are in its snapshot, more than {most}"
                ));
            }
        }
        Ok(())
    })
}
