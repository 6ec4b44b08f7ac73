//! Runs the attempts of a dialer to connect to one peer, with the user's handshake, and watches the connection that it has yielded.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::time::{Sleep, sleep};

use crate::runtime::clock::now;
use crate::transport::mesh::addr::PeerAddr;
use crate::transport::mesh::backoff::Backoff;
use crate::transport::mesh::cause::Cause;
use crate::transport::mesh::dial::{Endpoint, Failure, PeerDialer};
use crate::transport::mesh::sockets::Opening;
use crate::transport::mesh::streams::{Handshake, PeerSocket};
use crate::transport::presence::{discovers_peers, is_excused};
use crate::types::id::Id;

type BeginHandshake<'a, I, C> = Box<dyn FnMut(I, PeerSocket) -> Handshake<'a, (I, C)> + Send + 'a>;

/// The settings and resources that all peers of a dialer share.
pub(super) struct DialContext<'a, I, C> {
    pub(super) endpoint: Endpoint<I>,
    pub(super) handshake: BeginHandshake<'a, I, C>,
    pub(super) handshake_timeout: Duration,
    /// Each new peer starts with a copy.
    pub(super) backoff: Backoff,
}

pub(super) struct DialedPeer<'a, I, C> {
    dialer: PeerDialer<Attempt<'a, I, C>>,
    /// A peer that has left the list stays until its connection is dropped, so that it gets no second one if it returns.
    is_listed: bool,
    /// The timeout of the attempt, or the end of the pause before the next one.
    timer: Pin<Box<Sleep>>,
    /// Completes when the latest socket is dropped.
    dropped: oneshot::Receiver<Infallible>,
}

enum Attempt<'a, I, C> {
    Connecting(Opening),
    Handshaking(Handshake<'a, (I, C)>),
}

impl<'a, I: Id, C> DialedPeer<'a, I, C> {
    pub(super) fn new(addr: PeerAddr, context: &DialContext<'a, I, C>) -> Self {
        let mut dialer = PeerDialer::new(context.backoff.clone(), now());
        dialer.set_addr(addr, now());
        Self {
            dialer,
            is_listed: true,
            timer: Box::pin(sleep(context.handshake_timeout)),
            dropped: oneshot::channel().1,
        }
    }

    /// `None`: the peer has left the list.
    pub(super) fn set_addr(&mut self, addr: Option<&PeerAddr>) {
        self.is_listed = addr.is_some();
        if let Some(addr) = addr.filter(|_| addr != self.dialer.addr()) {
            self.dialer.set_addr(addr.clone(), now());
        }
    }

    /// Whether the peer has left the list and has no connection.
    pub(super) fn is_forgotten(&self) -> bool {
        !self.is_listed && !self.dialer.is_connected()
    }

    /// Ready: a new connection to this peer.
    pub(super) fn poll(
        &mut self,
        id: &I,
        context: &mut DialContext<'a, I, C>,
        cx: &mut Context<'_>,
    ) -> Poll<C> {
        if self.dialer.is_connected() {
            let _ = ready!(Pin::new(&mut self.dropped).poll(cx));
            let is_excused = !self.is_listed || discovers_peers();
            (self.dialer).on_lost(id, None, is_excused, &mut context.endpoint, now());
        }
        while self.is_listed {
            if let Some(until) = self.dialer.due_at() {
                ready!(self.poll_pause(until, cx));
                (self.dialer).begin(&mut context.endpoint.connector, Attempt::Connecting);
                let deadline = now() + context.handshake_timeout;
                self.timer.as_mut().reset(deadline.into());
            }
            let result = ready!(self.poll_attempt(id, context, cx));
            let endpoint = &mut context.endpoint;
            match result.and_then(|answer| self.dialer.verify(id, answer)) {
                Ok(connection) => {
                    tracing::debug!(peer = ?id, "connected");
                    self.dialer.cancel(now());
                    self.dialer.on_connected(id, now(), endpoint);
                    return Poll::Ready(connection);
                }
                Err(failure) => {
                    (self.dialer).report(id, failure, is_excused(id), endpoint, now());
                    self.dialer.finish(&mut endpoint.rng, now());
                }
            }
        }
        Poll::Pending
    }

    fn poll_pause(&mut self, until: Instant, cx: &mut Context<'_>) -> Poll<()> {
        if self.timer.deadline().into_std() != until {
            // A timer rounds up, which would delay the first attempt at an address.
            if until <= now() {
                return Poll::Ready(());
            }
            self.timer.as_mut().reset(until.into());
        }
        self.timer.as_mut().poll(cx)
    }

    fn poll_attempt(
        &mut self,
        id: &I,
        context: &mut DialContext<'a, I, C>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(I, C), Failure<I>>> {
        let Some(attempt) = self.dialer.attempt() else {
            return Poll::Pending;
        };
        if let Attempt::Connecting(opening) = attempt
            && let Poll::Ready(opened) = opening.as_mut().poll(cx)
        {
            let io =
                opened.map_err(|it| Failure::Unreachable(Cause::of_io(&it), it.to_string()))?;
            let socket;
            (socket, self.dropped) = PeerSocket::dialed(io);
            *attempt = Attempt::Handshaking((context.handshake)(id.clone(), socket));
        }
        let (cause, error) = match attempt {
            Attempt::Connecting(_) => (Cause::Network, "connecting timed out"),
            Attempt::Handshaking(handshake) => match handshake.as_mut().poll(cx) {
                Poll::Ready(result) => return Poll::Ready(result.map_err(Failure::Rejected)),
                Poll::Pending => (Cause::Handshake, "the handshake timed out"),
            },
        };
        ready!(self.timer.as_mut().poll(cx));
        Poll::Ready(Err(Failure::Unreachable(cause, error.to_owned())))
    }
}
