//! Tells a `Dialer` which failed dials and lost connections deserve no warning. Only the log depends on this.
//!
//! A dialer sees neither the connections that peers have opened nor the node's messages, whereas the `Connections` that polls it sees
//! both. Any combinator may sit between the two, so the knowledge is passed in a task-local value for the duration of a poll.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;

tokio::task_local! {
    static CURRENT: Presence;
}

#[derive(Clone, Default)]
pub(super) struct Presence {
    /// The hashes of the connected peers' ids, because a task-local value cannot be generic.
    connected: Arc<BTreeSet<u64>>,
    /// The node finds its peers in a register, where they come and go.
    pub(super) discovers_peers: bool,
}

impl Presence {
    pub(super) fn insert(&mut self, peer: &impl Hash) {
        Arc::make_mut(&mut self.connected).insert(hash(peer));
    }

    pub(super) fn remove(&mut self, peer: &impl Hash) {
        Arc::make_mut(&mut self.connected).remove(&hash(peer));
    }

    /// Shows this value to the dialers that `poll` reaches.
    pub(super) fn share<T>(&self, poll: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self.clone(), poll)
    }
}

/// Whether the transport that is polling the caller does not miss this peer.
#[cfg(feature = "tcp")]
pub(super) fn is_excused(peer: &impl Hash) -> bool {
    let is_excused = |it: &Presence| it.discovers_peers || it.connected.contains(&hash(peer));
    CURRENT.try_with(is_excused).unwrap_or(false)
}

/// Whether the transport that is polling the caller finds its peers in a register.
#[cfg(feature = "tcp")]
pub(super) fn discovers_peers() -> bool {
    CURRENT.try_with(|it| it.discovers_peers).unwrap_or(false)
}

fn hash(peer: &impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(peer)
}
