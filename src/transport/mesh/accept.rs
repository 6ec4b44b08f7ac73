//! Accepted connections, until the other node has said who it is.
//!
//! Absent here: who is welcome.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::backoff::{AcceptError, Backoff, ListenerBackoff};
use super::builder::MeshSettings;
use super::context::MeshContext;
use super::handshake::{FramedSocket, Handshake, Side, handshake};
use super::pending::PendingHandshake;
use crate::codec::Wire;
use crate::types::id::Id;

/// How many connections one poll accepts before it lets other tasks run.
pub(super) const MAX_ACCEPTS: usize = 8;

type Pending<I, M> = PendingHandshake<Handshake<I, M>>;

pub(super) struct MeshAcceptor<I, M> {
    /// Handshakes under way, the oldest first.
    pending: VecDeque<Pending<I, M>>,
    backoff: ListenerBackoff,
}

impl<I: Id + Serialize + DeserializeOwned, M: Wire> MeshAcceptor<I, M> {
    pub(super) fn new(settings: &MeshSettings<I>) -> Self {
        Self {
            pending: VecDeque::new(),
            backoff: ListenerBackoff::new(Backoff::new(settings.min_backoff, settings.max_backoff)),
        }
    }

    /// Continues the handshakes, then accepts. Calls `welcome` for each peer that has said who it is. Ready: the
    /// listener failed.
    pub(super) fn poll(
        &mut self,
        mesh: &mut MeshContext<'_, I>,
        cx: &mut Context<'_>,
        mut welcome: impl FnMut(I, FramedSocket<M>, &mut MeshContext<'_, I>),
    ) -> Poll<io::Error> {
        for _ in 0..self.pending.len() {
            if let Some(handshake) = self.pending.pop_front()
                && let Some((id, connection)) = self.poll_handshake(handshake, mesh, cx)
            {
                welcome(id, connection, mesh);
            }
        }
        for _ in 0..MAX_ACCEPTS {
            match ready!(self.poll_accept(mesh, cx)) {
                // A peer speaks first when it dials. Most handshakes are therefore over at the first poll and never
                // wait.
                Ok(Some(handshake)) => {
                    if let Some((id, connection)) = self.poll_handshake(handshake, mesh, cx) {
                        welcome(id, connection, mesh);
                    }
                }
                Ok(None) => {}
                Err(error) => return Poll::Ready(error),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Accepts one connection. `None`: the peer closed it while it waited to be accepted.
    fn poll_accept(
        &mut self,
        mesh: &mut MeshContext<'_, I>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Option<Pending<I, M>>>> {
        if self.backoff.must_wait(mesh.now) {
            return Poll::Pending;
        }
        match ready!(mesh.sockets.poll_accept(cx)) {
            Ok(opening) => {
                mesh.stats.accepted += 1;
                self.backoff.reset();
                if self.pending.len() >= mesh.settings.max_pending {
                    self.drop_one();
                    mesh.stats.too_many += 1;
                }
                let begin = |progress| handshake(opening, Side::Accepting(progress), mesh.settings);
                Poll::Ready(Ok(Some(PendingHandshake::new(begin))))
            }
            Err(error) => match self.backoff.on_error(&error, mesh.now, mesh.rng) {
                AcceptError::OfConnection => Poll::Ready(Ok(None)),
                AcceptError::First => {
                    mesh.stats.accept_failed += 1;
                    Poll::Ready(Err(error))
                }
                AcceptError::Repeated => {
                    mesh.stats.accept_failed += 1;
                    Poll::Pending
                }
            },
        }
    }

    /// Drops the oldest silent handshake to make room for another one, so that a flood of idle clients cannot lock out
    /// a peer, which sends immediately. With TLS, an unauthenticated client can send the same first message as a peer.
    /// If no handshake is silent, the oldest one is dropped.
    fn drop_one(&mut self) {
        let silent = self.pending.iter().position(PendingHandshake::is_silent);
        let index = silent.unwrap_or(0);
        self.pending.remove(index);
    }

    /// Continues a handshake, and keeps it if it is not over.
    fn poll_handshake(
        &mut self,
        mut pending: Pending<I, M>,
        mesh: &mut MeshContext<'_, I>,
        cx: &mut Context<'_>,
    ) -> Option<(I, FramedSocket<M>)> {
        match pending.poll(cx) {
            Poll::Pending => self.pending.push_back(pending),
            Poll::Ready(Ok(peer)) => return Some(peer),
            #[cfg(feature = "replicated")]
            Poll::Ready(Err(super::handshake::HandshakeError::Operator)) => {}
            Poll::Ready(Err(error)) => {
                if error.needs_owner() {
                    let problem = format!("refused a node that dialed this one: {error}");
                    mesh.notices.warn(None, &problem, mesh.now);
                } else {
                    tracing::debug!(%error, "refused a connection");
                }
                mesh.stats.count_refusal(&error, false);
            }
        }
        None
    }
}

impl<I, M> MeshAcceptor<I, M> {
    /// When the acceptor must be polled again even if nobody connects.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.backoff.deadline()
    }
}

impl<I, M> fmt::Debug for MeshAcceptor<I, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MeshAcceptor")
            .field("pending", &self.pending.len())
            .finish_non_exhaustive()
    }
}
