//! [`Dialer`]: a list of peers and the user's handshake, as a stream of connections.

mod peer;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use futures_core::{FusedStream, Stream};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use super::{PeerSocket, erase};
use crate::diagnostics::notices::Notices;
use crate::runtime::clock::{now, seed};
use crate::runtime::flag::Flag;
use crate::transport::mesh::addr::PeerAddr;
use crate::transport::mesh::backoff::Backoff;
use crate::transport::mesh::dial::Endpoint;
use crate::transport::mesh::settings::{
    DEFAULT_HANDSHAKE_TIMEOUT, DEFAULT_MAX_BACKOFF, DEFAULT_MIN_BACKOFF, MAX_TIMEOUT, MIN_TIMEOUT,
};
use crate::transport::mesh::sockets::{Connector, connector};
use crate::transport::mesh::system;
use crate::transport::turns::poll_in_turn;
use crate::types::id::Id;
use peer::{DialContext, DialedPeer};

/// A `Stream` of connections to a list of peers, which dials a peer again whenever its connection is dropped.
///
/// Your handshake gets the id of the peer that was dialed, for example to verify its certificate, and a [`PeerSocket`]. It
/// returns the id of the node that has answered and the connection, which must own the socket. The stream yields that pair.
///
/// Merge the stream with an [`Acceptor`](super::Acceptor), which has an example, and pass both to
/// [`Router::from_connections`](crate::transport::Router::from_connections). Two nodes may dial each other.
///
/// - **Order.** Peers are dialed concurrently. Each has at most one attempt or connection at a time.
/// - **Redialing.** After a failed attempt, or when the socket is dropped, the peer is dialed again with a
///   [backoff](Self::backoff). [`Connections`](crate::transport::Connections) drops a socket that fails, ends or stays silent.
/// - **Unexpected ids.** If another node answers at a peer's address, its connection is closed and the attempt has failed.
/// - **Logs.** A failed handshake and an unexpected id are logged at `WARN`, once when they start and once when they have
///   cleared. A peer that is unreachable or does not answer in time is logged once at `INFO`. So is a peer whose connections keep closing right after the
///   handshake, with reminders at growing intervals.
/// - **Absent peers.** A peer that stays unreachable, or whose connections keep closing, gets the same [warnings](crate::reference::troubleshooting#connections-and-credentials)
///   as in a `Mesh`, except those about the listener.
///   If `Connections` polls the dialer, peers from a register get no warning, and a peer that has dialed this node is not absent.
///   Outside `Connections`, the dialer cannot see incoming connections, so it also warns about such a peer. Dial only the peers that
///   accept connections.
/// - **Wakeups.** Sockets, timers, dropped connections and [`DialerHandle`] wake the task that last polled the stream.
///   Polling requires a tokio runtime with the time driver enabled.
/// - **Closing.** The stream never ends. Dropping the dialer cancels its attempts. Connections that it has yielded stay open.
/// - **Cancel safety.** The future of `next()` can be dropped at any await point without losing a connection.
#[must_use = "streams do nothing unless polled"]
pub struct Dialer<'a, I, C> {
    handle: DialerHandle<I>,
    /// The listed peers, and former ones until their connections are dropped.
    peers: BTreeMap<I, DialedPeer<'a, I, C>>,
    /// The next turn begins after this peer.
    last_polled: Option<I>,
    context: DialContext<'a, I, C>,
}

/// Changes the peers of a running [`Dialer`]. Cloning a handle is cheap, and dropping it has no effect.
#[derive(Clone, Debug)]
pub struct DialerHandle<I> {
    list: watch::Sender<BTreeMap<I, PeerAddr>>,
    has_changed: Arc<Flag>,
}

impl<I: Id> DialerHandle<I> {
    /// Replaces the peers to dial. Never waits, and has no effect once the dialer is dropped.
    ///
    /// A peer that is new or has a new address is dialed immediately, unless the dialer still counts it as connected. In that
    /// case, the new address is dialed after the connection is dropped and the backoff has elapsed.
    /// A removed peer is not dialed again, but keeps its connection, as [`Contacts`](crate::transport::Contacts) requires.
    /// If an id occurs twice, its last address is used.
    pub fn set_peers<A: Into<PeerAddr>>(&self, peers: impl IntoIterator<Item = (I, A)>) {
        let peers = peers.into_iter().map(|(id, addr)| (id, addr.into()));
        self.list.send_replace(peers.collect());
        self.has_changed.raise();
    }
}

impl<'a, I: Id, C> Dialer<'a, I, C> {
    /// Creates a dialer without peers. It connects to any [`PeerAddr`] as a `Mesh` does, and sets `TCP_NODELAY`.
    pub fn new<H, F, E>(handshake: H) -> Self
    where
        H: FnMut(I, PeerSocket) -> F + Send + 'a,
        F: Future<Output = Result<(I, C), E>> + Send + 'a,
        E: fmt::Display,
    {
        Self::from_parts(Box::new(system::dial), handshake)
    }

    /// Like [`new`](Self::new), but calls `connect` to open each socket.
    pub fn with_connector<D, T, H, F, E>(
        connect: impl FnMut(PeerAddr) -> D + Send + 'static,
        handshake: H,
    ) -> Self
    where
        H: FnMut(I, PeerSocket) -> F + Send + 'a,
        F: Future<Output = Result<(I, C), E>> + Send + 'a,
        E: fmt::Display,
        D: Future<Output = io::Result<T>> + Send + 'static,
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        Self::from_parts(connector(connect), handshake)
    }

    fn from_parts<H, F, E>(connector: Connector, mut handshake: H) -> Self
    where
        H: FnMut(I, PeerSocket) -> F + Send + 'a,
        F: Future<Output = Result<(I, C), E>> + Send + 'a,
        E: fmt::Display,
    {
        Self {
            handle: DialerHandle {
                list: watch::Sender::default(),
                has_changed: Arc::default(),
            },
            peers: BTreeMap::new(),
            last_polled: None,
            context: DialContext {
                endpoint: Endpoint::new(connector, DEFAULT_MAX_BACKOFF, seed()),
                handshake: Box::new(move |id, socket| erase(handshake(id, socket))),
                handshake_timeout: DEFAULT_HANDSHAKE_TIMEOUT,
                backoff: Backoff::new(DEFAULT_MIN_BACKOFF, DEFAULT_MAX_BACKOFF),
            },
        }
    }

    /// Sets the peers to dial, as [`DialerHandle::set_peers`] does. Leave out this node, because the dialer does not know
    /// its id.
    pub fn peers<A: Into<PeerAddr>>(self, peers: impl IntoIterator<Item = (I, A)>) -> Self {
        self.handle.set_peers(peers);
        self
    }

    /// Sets how long an attempt may take, including name resolution, connecting and the handshake. Defaults to 2 s. The
    /// value is clamped between 1 ms and 1 day.
    pub fn handshake_timeout(mut self, timeout: Duration) -> Self {
        self.context.handshake_timeout = timeout.clamp(MIN_TIMEOUT, MAX_TIMEOUT);
        self
    }

    /// Sets the minimum and maximum delay between attempts to dial a peer. Defaults to 20 ms and 1 s. Both are clamped
    /// between 1 ms and 1 day, and `max` is raised to `min` if it is smaller.
    ///
    /// The first attempt is immediate. The delay then doubles from `min` to `max`, and jitter shortens each delay by up to
    /// half. The delay is reset to `min` after a connection has lasted for at least `max`.
    pub fn backoff(mut self, min: Duration, max: Duration) -> Self {
        let min = min.clamp(MIN_TIMEOUT, MAX_TIMEOUT);
        let max = max.clamp(min, MAX_TIMEOUT);
        self.context.backoff = Backoff::new(min, max);
        self.context.endpoint.notices = Notices::new(max);
        self
    }

    /// Seeds the backoff jitter, so that a simulated run can be replayed. By default, each dialer has a random seed.
    pub fn seed(mut self, seed: u64) -> Self {
        self.context.endpoint.rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        self
    }

    /// Returns a handle that changes the peers after the dialer has moved into a transport.
    #[must_use]
    pub fn handle(&self) -> DialerHandle<I> {
        self.handle.clone()
    }

    fn apply_list(&mut self) {
        let list = self.handle.list.borrow().clone();
        for (id, peer) in &mut self.peers {
            peer.set_addr(list.get(id));
        }
        for (id, addr) in list {
            let new = || DialedPeer::new(addr, &self.context);
            self.peers.entry(id).or_insert_with(new);
        }
    }
}

impl<I: Id, C> Stream for Dialer<'_, I, C> {
    type Item = (I, C);

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<(I, C)>> {
        let this = self.get_mut();
        if this.handle.has_changed.take(cx) {
            this.apply_list();
        }
        let context = &mut this.context;
        if context.endpoint.notices.deadline().is_some() {
            context.endpoint.notices.expire(now());
        }
        let next = poll_in_turn(&mut this.peers, &mut this.last_polled, |id, peer| {
            peer.poll(id, context, cx)
        });
        this.peers.retain(|_, peer| !peer.is_forgotten());
        next.map(Some)
    }
}

impl<I: Id, C> FusedStream for Dialer<'_, I, C> {
    /// Always `false`.
    fn is_terminated(&self) -> bool {
        false
    }
}

impl<I: fmt::Debug, C> fmt::Debug for Dialer<'_, I, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialer")
            .field("peers", &*self.handle.list.borrow())
            .finish_non_exhaustive()
    }
}
