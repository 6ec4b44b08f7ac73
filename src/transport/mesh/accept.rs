//! Accepted connections, until the other node has said who it is.
//!
//! Absent here: who is welcome.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, ErrorKind};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::backoff::Backoff;
use super::builder::MeshSettings;
use super::context::MeshContext;
use super::handshake::FramedSocket;
use super::pending::PendingHandshake;
use crate::codec::Wire;
use crate::id::Id;

/// How many connections one poll accepts before it lets other tasks run.
const MOST_ACCEPTS: usize = 8;

pub(super) struct Acceptor<I, M> {
    /// Handshakes under way, the oldest first.
    pending: VecDeque<PendingHandshake<I, M>>,
    backoff: Backoff,
    /// The listener has failed, and is not asked again before this instant.
    paused_until: Option<Instant>,
    /// The failure of the listener was reported, and nothing has been accepted since.
    is_failing: bool,
}

impl<I: Id + Serialize + DeserializeOwned, M: Wire> Acceptor<I, M> {
    pub(super) fn new(settings: &MeshSettings<I>) -> Self {
        Self {
            pending: VecDeque::new(),
            backoff: Backoff::new(settings.min_backoff, settings.max_backoff),
            paused_until: None,
            is_failing: false,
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
        for _ in 0..MOST_ACCEPTS {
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
    ) -> Poll<io::Result<Option<PendingHandshake<I, M>>>> {
        if self.paused_until.is_some_and(|until| mesh.now < until) {
            return Poll::Pending;
        }
        self.paused_until = None;
        match ready!(mesh.sockets.poll_accept(cx)) {
            Ok(opening) => {
                mesh.stats.accepted += 1;
                self.is_failing = false;
                self.backoff.reset();
                if self.pending.len() >= mesh.settings.max_pending {
                    self.drop_one();
                    mesh.stats.too_many += 1;
                }
                Poll::Ready(Ok(Some(PendingHandshake::new(opening, mesh))))
            }
            Err(error) if concerns_one_connection(&error) => Poll::Ready(Ok(None)),
            Err(error) => {
                mesh.stats.accept_failed += 1;
                self.paused_until = Some(mesh.now + self.backoff.pause(mesh.rng));
                if std::mem::replace(&mut self.is_failing, true) {
                    return Poll::Pending;
                }
                tracing::warn!(%error, "cannot accept connections");
                Poll::Ready(Err(error))
            }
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
        mut pending: PendingHandshake<I, M>,
        mesh: &mut MeshContext<'_, I>,
        cx: &mut Context<'_>,
    ) -> Option<(I, FramedSocket<M>)> {
        match pending.poll(cx) {
            Poll::Pending => self.pending.push_back(pending),
            Poll::Ready(Ok(peer)) => return Some(peer),
            Poll::Ready(Err(error)) => {
                if error.needs_owner() {
                    let problem = format!("refused a node that dialed this one: {error}");
                    mesh.notices.warn(None, problem, mesh.now);
                } else {
                    tracing::debug!(%error, "refused a connection");
                }
                mesh.stats.count_refusal(&error, false);
            }
        }
        None
    }
}

impl<I, M> Acceptor<I, M> {
    /// When the acceptor must be polled again even if nobody connects.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.paused_until
    }
}

/// Whether an error of the listener is about one connection that has ended, and not about the listener.
fn concerns_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::ConnectionAborted
            | ErrorKind::ConnectionReset
            | ErrorKind::ConnectionRefused
            | ErrorKind::Interrupted
    )
}

impl<I, M> fmt::Debug for Acceptor<I, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor")
            .field("pending", &self.pending.len())
            .finish_non_exhaustive()
    }
}
