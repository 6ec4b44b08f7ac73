//! All peers of a mesh, sorted by id. They take turns.

use std::collections::BTreeMap;
use std::fmt;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::addr::PeerAddr;
use super::builder::MeshSettings;
use super::context::MeshContext;
use super::error::MeshError;
use super::handshake::FramedSocket;
use super::peer::MeshPeer;
use super::tie_break::Dialler;
use crate::codec::Wire;
use crate::id::Id;
use crate::message::Payload;
use crate::transport::turns::poll_in_turn;

/// An output of a mesh: a message and its sender, or an error.
pub(super) type MeshItem<I, M> = Result<(I, M), MeshError<I>>;

pub(super) struct MeshPeers<I, M: Payload> {
    by_id: BTreeMap<I, MeshPeer<I, M>>,
    /// The next turn of receiving begins after `last_polled`, the next turn of sending after `last_sent`. With one field
    /// for both, sending could move a turn of receiving back to the peer that has just had it.
    last_polled: Option<I>,
    last_sent: Option<I>,
}

impl<I: Id + Serialize + DeserializeOwned, M: Wire> MeshPeers<I, M> {
    pub(super) fn new() -> Self {
        Self {
            by_id: BTreeMap::new(),
            last_polled: None,
            last_sent: None,
        }
    }

    /// Adds a peer, or changes its address.
    pub(super) fn insert(
        &mut self,
        id: I,
        addr: PeerAddr,
        settings: &MeshSettings<I>,
        now: Instant,
    ) {
        let peer = self.by_id.entry(id.clone());
        let peer = peer.or_insert_with(|| MeshPeer::new(id, settings, now));
        peer.set_addr(addr, now);
    }

    /// Replaces the peers. A peer whose address stays is not touched, and neither are strangers.
    pub(super) fn set(
        &mut self,
        peers: BTreeMap<I, PeerAddr>,
        settings: &MeshSettings<I>,
        now: Instant,
    ) {
        self.by_id
            .retain(|id, peer| peer.addr().is_none() || peers.contains_key(id));
        for (id, addr) in peers {
            if self.by_id.get(&id).and_then(MeshPeer::addr) != Some(&addr) {
                self.insert(id, addr, settings, now);
            }
        }
    }

    /// Removes a peer. `false`: there was none.
    pub(super) fn remove(&mut self, id: &I) -> bool {
        self.by_id.remove(id).is_some()
    }

    pub(super) fn get_mut(&mut self, id: &I) -> Option<&mut MeshPeer<I, M>> {
        self.by_id.get_mut(id)
    }

    /// Takes a connection that was accepted, if it is a peer's or there is room for another stranger.
    pub(super) fn welcome(
        &mut self,
        id: I,
        socket: FramedSocket<M>,
        mesh: &mut MeshContext<'_, I>,
    ) {
        let strangers = self.iter().filter(|peer| peer.addr().is_none()).count();
        if !self.by_id.contains_key(&id) && strangers >= mesh.settings.max_strangers {
            mesh.stats.strangers += 1;
            if mesh.stats.strangers.is_power_of_two() {
                tracing::warn!(
                    peer = ?id, times = mesh.stats.strangers,
                    "refused a node: {strangers} that this one has not dialled are connected, which is the limit"
                );
            }
            return;
        }
        let dialler = Dialler::new(&id, &mesh.settings.hello.node_id);
        let peer = self.by_id.entry(id.clone());
        let peer = peer.or_insert_with(|| MeshPeer::new(id, mesh.settings, mesh.now));
        peer.connect(socket, dialler, mesh);
    }

    /// Polls the peers in turn until one has an item.
    pub(super) fn poll(
        &mut self,
        mesh: &mut MeshContext<'_, I>,
        cx: &mut Context<'_>,
    ) -> Poll<MeshItem<I, M>> {
        let polled = poll_in_turn(&mut self.by_id, &mut self.last_polled, |_, peer| {
            peer.poll(mesh, cx)
        });
        let (id, received) = ready!(polled);
        if self.by_id.get(&id).is_some_and(MeshPeer::is_forgotten) {
            self.by_id.remove(&id);
        }
        Poll::Ready(received.map(|message| (id, message)))
    }

    /// Sends what the connections take.
    pub(super) fn send_waiting(&mut self, cx: &mut Context<'_>) {
        let _ = poll_in_turn(&mut self.by_id, &mut self.last_sent, |_, peer| {
            peer.send_waiting(cx);
            Poll::<()>::Pending // so that all of them are polled
        });
    }

    /// Closes all connections, and drops each peer whose connection is closed. Ready when no peer is left.
    pub(super) fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.by_id
            .retain(|_, peer| peer.poll_close(cx).is_pending());
        if self.by_id.is_empty() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    pub(super) fn clear(&mut self) {
        self.by_id.clear();
    }

    /// Restarts all idle timeouts, because nobody has polled the mesh until now.
    pub(super) fn restart_idle_timeouts(&mut self, now: Instant) {
        for peer in self.by_id.values_mut() {
            peer.restart_idle_timeout(now);
        }
    }
}

impl<I, M: Payload> MeshPeers<I, M> {
    pub(super) fn iter(&self) -> impl Iterator<Item = &MeshPeer<I, M>> {
        self.by_id.values()
    }

    /// When the peers must be polled again even if nothing arrives.
    pub(super) fn deadline(&self, settings: &MeshSettings<I>) -> Option<Instant> {
        let deadlines = self.iter().filter_map(|peer| peer.deadline(settings));
        deadlines.min()
    }
}

impl<I: fmt::Debug, M: Payload> fmt::Debug for MeshPeers<I, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
