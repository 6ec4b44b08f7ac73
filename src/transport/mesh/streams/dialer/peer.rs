//! The attempts of a dialer to connect to one peer.

use std::convert::Infallible;
use std::fmt::Display;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use rand::rngs::Xoshiro256PlusPlus;
use tokio::sync::oneshot;
use tokio::time::{Sleep, sleep};

use crate::diagnostics::notices::{Notices, escaped};
use crate::runtime::clock::now;
use crate::transport::mesh::absence::{Absence, AbsenceLog, FailedDial, MAX_ERROR_CHARS};
use crate::transport::mesh::addr::PeerAddr;
use crate::transport::mesh::backoff::Backoff;
use crate::transport::mesh::cause::Cause;
use crate::transport::mesh::route::Route;
use crate::transport::mesh::sockets::{Opening, Sockets};
use crate::transport::mesh::streams::{Handshake, PeerSocket};
use crate::transport::presence::{discovers_peers, is_excused};
use crate::types::id::Id;

type BeginHandshake<'a, I, C> = Box<dyn FnMut(I, PeerSocket) -> Handshake<'a, (I, C)> + Send + 'a>;

/// The settings and resources that all peers of a dialer share.
pub(super) struct DialContext<'a, I, C> {
    pub(super) sockets: Sockets,
    pub(super) handshake: BeginHandshake<'a, I, C>,
    pub(super) handshake_timeout: Duration,
    pub(super) min_backoff: Duration,
    pub(super) max_backoff: Duration,
    pub(super) notices: Notices<I>,
    pub(super) absences: AbsenceLog<I>,
    pub(super) rng: Xoshiro256PlusPlus,
}

pub(super) struct DialedPeer<'a, I, C> {
    addr: PeerAddr,
    /// A peer that has left the list stays until its connection is dropped, so that it gets no second one if it returns.
    is_listed: bool,
    route: Route,
    state: State<'a, I, C>,
    /// The timeout of the attempt, or the end of the wait for the next one.
    timer: Pin<Box<Sleep>>,
    /// Completes when the latest socket is dropped.
    dropped: oneshot::Receiver<Infallible>,
    backoff: Backoff,
    absence: Absence,
    /// How many connections in a row were dropped sooner than the maximum backoff.
    brief_connections: u32,
}

/// ```text
///   Due ──▶ Connecting ──▶ Handshaking ──▶ Connected
///    ▲          │ failure       │ failure      │ the socket is dropped
///    │          ▼               │              │
///    └────── Waiting ◀──────────┴──────────────┘
/// ```
enum State<'a, I, C> {
    Due,
    Connecting(Opening),
    Handshaking(Handshake<'a, (I, C)>),
    /// Since this instant.
    Connected(Instant),
    Waiting,
}

impl<'a, I: Id, C> DialedPeer<'a, I, C> {
    pub(super) fn new(addr: PeerAddr, context: &DialContext<'a, I, C>) -> Self {
        Self {
            addr,
            is_listed: true,
            route: Route::default(),
            state: State::Due,
            timer: Box::pin(sleep(context.handshake_timeout)),
            dropped: oneshot::channel().1,
            backoff: Backoff::new(context.min_backoff, context.max_backoff),
            absence: Absence::default(),
            brief_connections: 0,
        }
    }

    /// `None`: the peer has left the list.
    pub(super) fn set_addr(&mut self, addr: Option<&PeerAddr>) {
        self.is_listed = addr.is_some();
        if let Some(addr) = addr.filter(|addr| **addr != self.addr) {
            self.addr = addr.clone();
            self.route = Route::default();
            self.backoff.reset();
            if !matches!(self.state, State::Connected(_)) {
                self.state = State::Due;
            }
        }
    }

    /// Whether the peer has left the list and has no connection.
    pub(super) fn is_forgotten(&self) -> bool {
        !self.is_listed && !matches!(self.state, State::Connected(_))
    }

    /// Ready: a new connection to this peer.
    pub(super) fn poll(
        &mut self,
        id: &I,
        context: &mut DialContext<'a, I, C>,
        cx: &mut Context<'_>,
    ) -> Poll<C> {
        while !self.is_forgotten() {
            match &mut self.state {
                State::Due => {
                    self.state = State::Connecting(context.sockets.dial(&self.addr, &self.route));
                    self.set_timer(context.handshake_timeout);
                }
                State::Connecting(opening) => match opening.as_mut().poll(cx) {
                    Poll::Ready(Ok(io)) => {
                        let socket;
                        (socket, self.dropped) = PeerSocket::dialed(io);
                        let handshake = (context.handshake)(id.clone(), socket);
                        self.state = State::Handshaking(handshake);
                    }
                    Poll::Ready(Err(error)) => {
                        self.on_failure(id, Cause::of_io(&error), &error, context);
                    }
                    Poll::Pending => {
                        ready!(self.timer.as_mut().poll(cx));
                        self.on_failure(id, Cause::Network, &"connecting timed out", context);
                    }
                },
                State::Handshaking(handshake) => {
                    let Poll::Ready(result) = handshake.as_mut().poll(cx) else {
                        ready!(self.timer.as_mut().poll(cx));
                        self.on_failure(id, Cause::Handshake, &"the handshake timed out", context);
                        continue;
                    };
                    if let Some(connection) = self.on_handshake(id, result, context) {
                        return Poll::Ready(connection);
                    }
                }
                &mut State::Connected(since) => {
                    let _ = ready!(Pin::new(&mut self.dropped).poll(cx));
                    self.on_lost(id, now().saturating_duration_since(since), context);
                }
                State::Waiting => {
                    ready!(self.timer.as_mut().poll(cx));
                    self.state = State::Due;
                }
            }
        }
        Poll::Pending
    }

    fn on_handshake(
        &mut self,
        id: &I,
        result: Result<(I, C), String>,
        context: &mut DialContext<'a, I, C>,
    ) -> Option<C> {
        let addr = &self.addr;
        let problem = match result {
            Ok((found, connection)) if found == *id => {
                tracing::debug!(peer = ?id, "connected");
                context.notices.connected(id);
                self.route.settle(true);
                if self.absence.end() {
                    tracing::info!(peer = ?id, "connected to a peer that could not be reached");
                }
                self.state = State::Connected(now());
                return Some(connection);
            }
            Ok((found, _)) => {
                format!(
                    "{found:?} answers at {addr}, which is configured as the address of this peer"
                )
            }
            Err(error) => format!("the handshake with this peer at {addr} failed: {error}"),
        };
        context.notices.warn(Some(id), &problem, now());
        self.on_failure(id, Cause::Mismatch, &problem, context);
        None
    }

    fn on_failure(
        &mut self,
        id: &I,
        cause: Cause,
        error: &dyn Display,
        context: &mut DialContext<'a, I, C>,
    ) {
        let addr = &self.addr;
        let dial = FailedDial {
            peer: id,
            addr,
            route: &self.route,
            cause,
            error,
            listening_at: None,
        };
        if (context.absences).on_failure(&mut self.absence, &dial, is_excused(id), now()) {
            let (addr, error) = (escaped(addr, usize::MAX), escaped(error, MAX_ERROR_CHARS));
            tracing::info!(peer = ?id, %addr, %error, "cannot reach a peer (will retry)");
        }
        self.retry_later(context);
    }

    fn on_lost(&mut self, id: &I, lasted: Duration, context: &mut DialContext<'a, I, C>) {
        self.backoff.connection_lasted(lasted);
        let times = if lasted < context.max_backoff {
            self.brief_connections.saturating_add(1)
        } else {
            0
        };
        self.brief_connections = times;
        if times > 1 && times.is_power_of_two() {
            tracing::info!(peer = ?id, times, "every connection closes right after the handshake: see the log of this peer");
        }
        if self.is_listed && !discovers_peers() {
            (context.absences).on_loss(&mut self.absence, id, &self.addr, None, now());
        }
        self.retry_later(context);
    }

    fn retry_later(&mut self, context: &mut DialContext<'a, I, C>) {
        self.route.settle(false);
        self.state = State::Waiting;
        let pause = self.backoff.pause(&mut context.rng);
        self.set_timer(pause);
    }

    fn set_timer(&mut self, after: Duration) {
        self.timer.as_mut().reset((now() + after).into());
    }
}
