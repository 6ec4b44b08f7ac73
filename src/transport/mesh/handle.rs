//! [`MeshHandle`]: changes the peers of a mesh that a driver owns.
#![expect(clippy::disallowed_types, reason = "taken only after a change")]

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::Context;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Mesh, PeerAddr};
use crate::codec::Wire;
use crate::runtime::flag::Flag;
use crate::types::id::{Id, NodeId};

/// Changes the peers of a [`Mesh`] from any task or thread, for example after `split`.
///
/// Created by [`Mesh::handle`], and cheap to clone. The methods never wait: the mesh applies the latest change for each peer the next
/// time its stream is polled. They have no effect once the mesh has been closed or dropped.
#[derive(Clone)]
pub struct MeshHandle<I = NodeId> {
    inbox: Weak<Inbox<I>>,
}

/// The changes that the mesh has not applied yet.
pub(super) struct Inbox<I> {
    changes: Mutex<Changes<I>>,
    has_changes: Flag,
}

/// Only the latest change per peer is kept, so the number of peers bounds the memory.
struct Changes<I> {
    /// The peers that are not mentioned below are removed.
    replaces_all: bool,
    /// `None` removes the peer.
    peers: BTreeMap<I, Option<PeerAddr>>,
}

impl<I> Default for Changes<I> {
    fn default() -> Self {
        Self {
            replaces_all: false,
            peers: BTreeMap::new(),
        }
    }
}

impl<I> Inbox<I> {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            changes: Mutex::default(),
            has_changes: Flag::default(),
        })
    }

    fn lock<T>(&self, access: impl FnOnce(&mut Changes<I>) -> T) -> T {
        access(&mut self.changes.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl<I: Id> MeshHandle<I> {
    /// Adds a peer or changes its address. See [`Mesh::insert_peer`].
    pub fn insert_peer(&self, id: I, addr: impl Into<PeerAddr>) {
        let addr = addr.into();
        self.change(|changes| _ = changes.peers.insert(id, Some(addr)));
    }

    /// Removes a peer and closes its connection. See [`Mesh::remove_peer`].
    pub fn remove_peer(&self, id: &I) {
        self.change(|changes| _ = changes.peers.insert(id.clone(), None));
    }

    /// Replaces the peers. See [`Mesh::set_peers`].
    pub fn set_peers<A: Into<PeerAddr>>(&self, peers: impl IntoIterator<Item = (I, A)>) {
        let peers = peers.into_iter().map(|(id, addr)| (id, Some(addr.into())));
        let new = Changes {
            replaces_all: true,
            peers: peers.collect(),
        };
        self.change(|changes| *changes = new);
    }

    fn change(&self, edit: impl FnOnce(&mut Changes<I>)) {
        if let Some(inbox) = self.inbox.upgrade() {
            inbox.lock(edit);
            inbox.has_changes.raise();
        }
    }
}

impl<I: Id + Serialize + DeserializeOwned, M: Wire> Mesh<I, M> {
    /// Returns a handle that changes the peers while a driver owns the mesh.
    ///
    /// To add a node to a running cluster, insert it as a peer on every node, then send
    /// [`SetNodes`](crate::Command::SetNodes) to any voter. [The guide](crate::guide::compose#add-a-node) has an example.
    #[must_use]
    pub fn handle(&self) -> MeshHandle<I> {
        let inbox = Arc::downgrade(&self.inbox);
        MeshHandle { inbox }
    }

    /// Applies the changes that the handles have made.
    pub(super) fn poll_handles(&mut self, cx: &Context<'_>) {
        if !self.inbox.has_changes.take(cx) {
            return;
        }
        let changes = self.inbox.lock(std::mem::take);
        let mut inserted = Vec::new();
        for (id, addr) in changes.peers {
            match addr {
                Some(addr) => inserted.push((id, addr)),
                None => _ = self.remove_peer(&id),
            }
        }
        if changes.replaces_all {
            self.set_peers(inserted);
        } else {
            for (id, addr) in inserted {
                self.insert_peer(id, addr);
            }
        }
    }
}

impl<I> fmt::Debug for MeshHandle<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MeshHandle").finish_non_exhaustive()
    }
}
