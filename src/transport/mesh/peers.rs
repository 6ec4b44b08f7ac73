//! All peers of a mesh, sorted by id. Those that have something to do take turns.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::addr::PeerAddr;
use super::backoff::Backoff;
use super::context::MeshContext;
use super::error::MeshError;
use super::handshake::FramedSocket;
use super::peer::MeshPeer;
use super::ready::{ReadyQueue, Ticket};
use super::tie_break::Dialler;
use crate::codec::Wire;
use crate::diagnostics::rate_limit::FaultLog;
use crate::transport::queue::Overflow;
use crate::types::id::Id;
use crate::types::message::Payload;

/// An output of a mesh: a message and its sender, or an error.
pub(super) type MeshItem<I, M> = Result<(I, M), MeshError<I>>;

pub(super) struct MeshPeers<I, M: Payload> {
    by_id: BTreeMap<I, Entry<I, M>>,
    /// Each new peer starts with a copy.
    backoff: Backoff,
    ready: ReadyQueue<I>,
    /// The peers that may have messages to flush.
    unsent: BTreeSet<I>,
    /// No peer has an earlier deadline.
    next_deadline: Option<Instant>,
    /// The strangers for which there was no room.
    refusals: FaultLog,
}

struct Entry<I, M: Payload> {
    peer: MeshPeer<I, M>,
    ticket: Arc<Ticket<I>>,
    /// Made from the ticket.
    waker: Waker,
}

impl<I: Id + Serialize + DeserializeOwned, M: Wire> MeshPeers<I, M> {
    pub(super) fn new(backoff: Backoff) -> Self {
        Self {
            backoff,
            by_id: BTreeMap::new(),
            ready: ReadyQueue::new(),
            unsent: BTreeSet::new(),
            next_deadline: None,
            refusals: FaultLog::default(),
        }
    }

    /// Adds the peer if it is new, and queues it for the next poll.
    fn touch(&mut self, id: I, now: Instant) -> &mut MeshPeer<I, M> {
        let entry = self.by_id.entry(id.clone()).or_insert_with(|| {
            let ticket = self.ready.ticket(id.clone());
            let (peer, waker) = (
                MeshPeer::new(id, self.backoff.clone(), now),
                Waker::from(Arc::clone(&ticket)),
            );
            Entry {
                peer,
                ticket,
                waker,
            }
        });
        entry.ticket.enqueue();
        &mut entry.peer
    }

    /// Adds a peer, or changes its address.
    pub(super) fn insert(&mut self, id: I, addr: PeerAddr, now: Instant) {
        self.touch(id, now).set_addr(addr, now);
    }

    /// Replaces the peers. A peer whose address stays is not touched, and neither are strangers.
    pub(super) fn set(&mut self, peers: BTreeMap<I, PeerAddr>, now: Instant) {
        self.by_id
            .retain(|id, it| it.peer.addr().is_none() || peers.contains_key(id));
        self.unsent.retain(|id| self.by_id.contains_key(id));
        for (id, addr) in peers {
            if self.get(&id).and_then(MeshPeer::addr) != Some(&addr) {
                self.insert(id, addr, now);
            }
        }
    }

    /// Removes a peer. `false`: there was none.
    pub(super) fn remove(&mut self, id: &I) -> bool {
        self.unsent.remove(id);
        self.by_id.remove(id).is_some()
    }

    pub(super) fn get(&self, id: &I) -> Option<&MeshPeer<I, M>> {
        Some(&self.by_id.get(id)?.peer)
    }

    /// Queues a message for a peer. `false`: there is no such peer.
    pub(super) fn put(&mut self, to: &I, message: M) -> Result<bool, Overflow> {
        let Some(entry) = self.by_id.get_mut(to) else {
            return Ok(false);
        };
        entry.ticket.enqueue();
        self.unsent.insert(to.clone());
        entry.peer.put(message).map(|()| true)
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
            if let Some(times) = self.refusals.record_repeat(mesh.now) {
                tracing::warn!(
                    peer = ?id, times,
                    "refused a node: {strangers} unlisted nodes are already connected, which is the limit"
                );
            }
            return;
        }
        let dialler = Dialler::new(&id, &mesh.settings.hello.node_id);
        self.touch(id, mesh.now).connect(socket, dialler, mesh);
    }

    /// Polls the peers that were woken or are due, until one has an item.
    pub(super) fn poll(
        &mut self,
        mesh: &mut MeshContext<'_, I>,
        cx: &mut Context<'_>,
    ) -> Poll<MeshItem<I, M>> {
        self.ready.register(cx.waker());
        if self.next_deadline.is_some_and(|at| at <= mesh.now) {
            self.enqueue_due(mesh);
        }
        // A peer that wakes itself waits for the next call, so that an exhausted budget of the task cannot cause an endless loop.
        for _ in 0..self.ready.len() {
            let Some(id) = self.ready.pop() else { break };
            let Some(entry) = self.by_id.get_mut(&id) else {
                continue;
            };
            let polled = entry
                .peer
                .poll(mesh, &mut Context::from_waker(&entry.waker));
            let deadline = entry.peer.deadline(mesh.settings);
            self.next_deadline = self.next_deadline.into_iter().chain(deadline).min();
            if let Poll::Ready(received) = polled {
                // It goes to the back of the queue, so a peer that floods this node cannot starve the others.
                entry.ticket.enqueue();
                if entry.peer.is_forgotten() {
                    self.remove(&id);
                }
                return Poll::Ready(received.map(|message| (id, message)));
            }
        }
        Poll::Pending
    }

    fn enqueue_due(&mut self, mesh: &MeshContext<'_, I>) {
        self.next_deadline = None;
        for entry in self.by_id.values() {
            match entry.peer.deadline(mesh.settings) {
                Some(at) if at <= mesh.now => entry.ticket.enqueue(),
                later => self.next_deadline = self.next_deadline.into_iter().chain(later).min(),
            }
        }
    }

    /// Sends what the connections take. A connection that is full wakes the task of `cx`.
    pub(super) fn send_waiting(&mut self, cx: &mut Context<'_>) {
        self.ready.register(cx.waker());
        self.unsent.retain(|id| {
            self.by_id.get_mut(id).is_some_and(|entry| {
                // Sending can move the peer's deadline, or break its connection.
                entry.ticket.enqueue();
                entry
                    .peer
                    .send_waiting(&mut Context::from_waker(&entry.waker))
                    .is_pending()
            })
        });
    }

    /// Closes all connections, and drops each peer whose connection is closed. Ready when no peer is left.
    pub(super) fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.by_id
            .retain(|_, it| it.peer.poll_close(cx).is_pending());
        if self.by_id.is_empty() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    pub(super) fn clear(&mut self) {
        self.by_id.clear();
        self.unsent.clear();
    }

    /// Restarts all idle timeouts, because nobody has polled the mesh until now.
    pub(super) fn restart_idle_timeouts(&mut self, now: Instant) {
        for entry in self.by_id.values_mut() {
            entry.peer.restart_idle_timeout(now);
        }
    }
}

impl<I, M: Payload> MeshPeers<I, M> {
    pub(super) fn iter(&self) -> impl Iterator<Item = &MeshPeer<I, M>> {
        self.by_id.values().map(|it| &it.peer)
    }

    /// When the peers must be polled again even if nothing arrives.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.next_deadline
    }
}

impl<I: fmt::Debug, M: Payload> fmt::Debug for MeshPeers<I, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
