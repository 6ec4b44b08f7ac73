//! [`Connections`]: a [`Router`] that takes its sockets from a stream, and also reads them.
//!
//! Absent here: listening, dialling and authentication, which the owner of the stream does.

use std::convert::Infallible;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures_core::{FusedStream, Stream};
use futures_sink::Sink;

use super::Router;
use super::error::ConnectionError;
use super::incoming::Incoming;
use super::peer::{End, Peer, TICKS};
use crate::codec::{Frame, Wire};
use crate::runtime::clock::{Alarm, now};
use crate::transport::driver::ROUNDS;
use crate::transport::driver::link::{Mark, mark_error};
use crate::transport::presence::Presence;
use crate::transport::turns::poll_in_turn;
use crate::types::id::Id;
use crate::types::message::{Message, MsgRouter};

/// How long a close waits for peers that do not read.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The range of the idle timeout. Below it, ticks would be shorter than the resolution of tokio's timer.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_millis(TICKS as u64);
const MAX_IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// The transport that [`Router::from_connections`] returns: a `Stream` of `(sender, message)`, and a `Sink` of `(receiver, message)`.
///
/// You supply the connections, usually from an `Acceptor` and a `Dialer` (feature `tcp`), and choose the codec. Pass this
/// value to [`over`](crate::TinyRaft::over), or to an [`Adapter`](crate::transport::Adapter). The
/// [guide](crate::guide::compose#your-own-sockets) has a whole program with TCP.
///
/// ```
/// use futures::prelude::*;
/// use streamraft::codec::{FrameCodec, MessageCodec};
/// use streamraft::transport::Router;
/// use streamraft::{Config, TinyRaft};
/// use tokio_util::codec::Framed;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = |me, peer, socket| {
///     let framed = Framed::new(socket, FrameCodec::new(MessageCodec::new()));
///     let transport = Router::from_connections(stream::iter([(peer, framed)]));
///     Ok::<_, streamraft::ConfigError>(TinyRaft::new(Config::with_id(me, [1, 2])?)?.over(transport))
/// };
/// let (here, there) = tokio::io::duplex(4096);
/// let mut states = stream::select(node(1, 2, here)?, node(2, 1, there)?);
/// while states.try_next().await?.is_some_and(|state| state.leader().is_none()) {}
/// # Ok(()) }
/// ```
///
/// - **Identity.** The node trusts the id that comes with a connection, and the ids need not be known in advance.
///   Anyone who can get a connection into the stream under a voter's id can vote in that voter's name.
/// - **A new connection** to a peer carries all later messages to that peer. The previous connection is still read
///   until it ends, so two nodes may dial each other at the same time. A third connection replaces the oldest one. Unlike a `Mesh`,
///   this transport cannot tell two processes with the same id apart.
/// - **Dead connections.** Each connection sends a [`Frame::KeepAlive`] three times per
///   [`idle_timeout`](Self::idle_timeout). A connection is dropped if it fails, ends, or stays silent for that timeout.
///   Its sink need not be usable after an error.
/// - **Lost peers.** When the last connection to a peer is dropped, the stream yields a [report](Wire::disconnected)
///   for the node, then one [`ConnectionError`] for you, and then continues. Use a `Dialer`, which redials until it
///   succeeds. Redialing once for each error is not enough, because an attempt that fails causes no further error here.
/// - **A slow peer** does not delay other peers, because sending never waits. Each peer has a bounded queue; see
///   [`Payload`](crate::transport::Payload) and [`overflowed`](Self::overflowed). Messages to a peer without a
///   connection are dropped.
/// - **Fairness.** Peers are served round-robin, and the stream of connections cannot starve them. If that stream uses
///   up the task's [budget](tokio::task::coop), for example by retrying a failed `accept`, it is paused for 10 ms.
/// - **Wakeups.** Sockets, new connections and the timer wake the task that last polled the stream. Keep polling the
///   stream, because it also sends the keep-alives and whatever a full socket did not accept. It requires a tokio
///   runtime with the time driver enabled.
/// - **Closing.** The stream ends when the stream of connections has ended and no peer is left. Closing the sink ends
///   the stream immediately, drops the stream of connections, sends the queued messages, and closes the sockets, all
///   within 2 s.
/// - **Cancel safety.** The futures of `next()`, `send()` and `close()` can be dropped at any await point without
///   losing an item.
#[must_use = "streams and sinks do nothing unless polled"]
pub struct Connections<C, I, S, M: Wire = Message<I>>
where
    S: Sink<Frame<M>> + Stream<Item = Result<Frame<M>, <S as Sink<Frame<M>>>::Error>> + Unpin,
{
    /// `None`: the stream has ended, or a close has begun.
    incoming: Option<Incoming<C>>,
    router: Router<I, Peer<S, M>, M>,
    presence: Presence,
    /// The next turn of reading begins after this peer.
    last_read: Option<I>,
    /// This error follows the report that the stream has just returned.
    lost: Option<ConnectionError<I, S::Error>>,
    idle_timeout: Duration,
    max_peers: usize,
    /// The last item was the refusal of a connection.
    has_refused: bool,
    /// `None` until the first poll.
    next_tick: Option<Instant>,
    /// When the close gives up. `None`: no close has begun.
    close_deadline: Option<Instant>,
    /// Also wakes the task that polled the stream last.
    alarm: Alarm,
}

type Item<I, M, E> = Result<(I, M), ConnectionError<I, E>>;

impl<I: Id, S, M: Wire, E> Router<I, S, Frame<M>>
where
    S: Sink<Frame<M>, Error = E> + Stream<Item = Result<Frame<M>, E>> + Unpin,
{
    /// Creates a transport from a stream of connections. Each item is a peer's id together with a stream and sink of
    /// [`Frame`]s, such as a `Framed` socket. See [`Connections`].
    pub fn from_connections<C>(connections: C) -> Connections<C, I, S, M>
    where
        C: Stream<Item = (I, S)>,
    {
        Connections {
            incoming: Some(Incoming::new(connections)),
            router: Router::new(),
            presence: Presence::default(),
            last_read: None,
            lost: None,
            idle_timeout: Duration::from_secs(5),
            max_peers: 1_024,
            has_refused: false,
            next_tick: None,
            close_deadline: None,
            alarm: Alarm::default(),
        }
    }
}

impl<C, I: Id, S, M: Wire, E> Connections<C, I, S, M>
where
    C: Stream<Item = (I, S)>,
    S: Sink<Frame<M>, Error = E> + Stream<Item = Result<Frame<M>, E>> + Unpin,
{
    /// Sets how long a connection may be silent before it is dropped. Defaults to 5 s, as for a `Mesh`. The value is
    /// clamped between 3 ms and 1 day.
    ///
    /// Use the same timeout on all nodes, and make it longer than your longest frame takes to arrive. Silence is
    /// detected up to a third of the timeout late. Failover does not wait for this timeout.
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.idle_timeout = timeout.clamp(MIN_IDLE_TIMEOUT, MAX_IDLE_TIMEOUT);
        self
    }

    /// Sets how many peers may be connected at the same time. Defaults to 1,024. A connection from any further peer is
    /// dropped and reported as [`ConnectionError::TooManyPeers`].
    pub fn max_peers(mut self, count: usize) -> Self {
        self.max_peers = count;
        self
    }

    /// Returns the ids of the connected peers, in ascending order.
    pub fn connected(&self) -> impl ExactSizeIterator<Item = &I> {
        self.router.peers()
    }

    /// Returns how many messages were dropped because their [queue was full](crate::transport::Queueing::InOrder).
    #[must_use]
    pub fn overflowed(&self) -> u64 {
        self.router.overflowed()
    }

    /// Drops the connections to a peer, for example because it is no longer allowed to take part. Returns `true` if the
    /// peer was connected. The stream does not report the disconnect.
    pub fn disconnect(&mut self, peer: &I) -> bool {
        let was_connected = self.router.remove(peer).is_some();
        self.presence.remove(peer);
        // That may have been the last peer, which ends the stream.
        self.alarm.wake();
        was_connected
    }

    /// Counts ticks instead of measuring time. After this process was paused, only one tick has passed, so its peers do not seem
    /// silent.
    fn tick(&mut self, cx: &mut Context<'_>) {
        let period = self.idle_timeout / TICKS;
        loop {
            let at = *self.next_tick.get_or_insert_with(|| now() + period);
            if self.alarm.poll(at, cx).is_pending() {
                return;
            }
            self.next_tick = None;
            for peer in self.router.sinks.values_mut() {
                peer.get_mut().tick();
            }
        }
    }

    /// Takes the new connections.
    fn accept(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectionError<I, E>> {
        for _ in 0..ROUNDS {
            let Some(incoming) = &mut self.incoming else {
                return Ok(());
            };
            let Poll::Ready(next) = self.presence.share(|| incoming.poll_next(cx)) else {
                return Ok(());
            };
            let Some((peer, socket)) = next else {
                self.incoming = None;
                return Ok(());
            };
            if let Some(known) = self.router.get_mut(&peer) {
                known.add(socket);
            } else if self.router.len() < self.max_peers {
                self.presence.insert(&peer);
                self.router.insert(peer, Peer::new(socket));
            } else {
                let max_peers = self.max_peers;
                return Err(ConnectionError::TooManyPeers { peer, max_peers });
            }
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    /// The next message of any peer, or the loss of a peer.
    fn poll_peers(&mut self, cx: &mut Context<'_>) -> Poll<Item<I, M, E>> {
        let peers = &mut self.router.sinks;
        let (peer, received) = ready!(poll_in_turn(peers, &mut self.last_read, |_, peer| {
            let _ = Pin::new(&mut *peer).poll_waiting(cx);
            peer.get_mut().poll_message(cx)
        }));
        let end = match received {
            Ok(message) => return Poll::Ready(Ok((peer, message))),
            Err(end) => end,
        };
        self.presence.remove(&peer);
        let report = self.router.remove(&peer).and_then(|it| it.report);
        let report = report.map(|report| (peer.clone(), report));
        let idle_timeout = self.idle_timeout;
        let error = match end {
            End::Closed => ConnectionError::Closed { peer },
            End::Silent => ConnectionError::Silent { peer, idle_timeout },
            End::Broken(source) => ConnectionError::Broken { peer, source },
        };
        let Some(report) = report else {
            return Poll::Ready(Err(marked(error)));
        };
        self.lost = Some(error);
        Poll::Ready(Ok(report))
    }
}

/// Every planned stop of a peer closes its connection, which deserves no warning. A `Dialer` warns if the peer stays away.
fn marked<I, E>(error: ConnectionError<I, E>) -> ConnectionError<I, E> {
    if matches!(error, ConnectionError::Closed { .. }) {
        mark_error(Mark::Routine);
    }
    error
}

/// Only the stream of connections is pinned, and it is in a box.
impl<C, I, S, M: Wire, E> Unpin for Connections<C, I, S, M> where
    S: Sink<Frame<M>, Error = E> + Stream<Item = Result<Frame<M>, E>> + Unpin
{
}

impl<C, I: Id, S, M: Wire, E> Stream for Connections<C, I, S, M>
where
    C: Stream<Item = (I, S)>,
    S: Sink<Frame<M>, Error = E> + Stream<Item = Result<Frame<M>, E>> + Unpin,
{
    type Item = Result<(I, M), ConnectionError<I, E>>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.is_terminated() {
            return Poll::Ready(None);
        }
        this.alarm.register(cx);
        if let Some(error) = this.lost.take() {
            return Poll::Ready(Some(Err(marked(error))));
        }
        this.tick(cx);
        // The peers get the turn after a refusal, so that a flood of refused connections cannot silence them.
        if std::mem::take(&mut this.has_refused)
            && let Poll::Ready(item) = this.poll_peers(cx)
        {
            return Poll::Ready(Some(item));
        }
        if let Err(error) = this.accept(cx) {
            this.has_refused = true;
            return Poll::Ready(Some(Err(error)));
        }
        if this.is_terminated() {
            return Poll::Ready(None);
        }
        this.poll_peers(cx).map(Some)
    }
}

impl<C, I: Id, S, M: Wire, E> FusedStream for Connections<C, I, S, M>
where
    C: Stream<Item = (I, S)>,
    S: Sink<Frame<M>, Error = E> + Stream<Item = Result<Frame<M>, E>> + Unpin,
{
    /// Returns `true` if the stream will only return `None` from now on.
    fn is_terminated(&self) -> bool {
        self.close_deadline.is_some()
            || (self.incoming.is_none() && self.router.is_empty() && self.lost.is_none())
    }
}

impl<C, I: Id, S, M: Wire, E> Sink<(I, M)> for Connections<C, I, S, M>
where
    C: Stream<Item = (I, S)>,
    S: Sink<Frame<M>, Error = E> + Stream<Item = Result<Frame<M>, E>> + Unpin,
{
    type Error = Infallible;

    /// Always ready.
    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    /// Queues the message for its peer. Drops it if the peer has no connection.
    fn start_send(mut self: Pin<&mut Self>, (to, message): (I, M)) -> Result<(), Infallible> {
        self.presence.discovers_peers |= message.contacts::<I>().is_some();
        Pin::new(&mut self.router).start_send(MsgRouter::ToNode(to, message))
    }

    /// Writes as much as the sockets accept. Never returns `Pending`; the rest is sent while the stream is polled.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        let this = self.get_mut();
        if this.close_deadline.is_none() {
            let waker = this.alarm.waker().unwrap_or(cx.waker());
            this.router.send_waiting(&mut Context::from_waker(waker));
        }
        Poll::Ready(Ok(()))
    }

    /// Sends the queued messages and closes every connection. Completes when the peers have closed their ends, or after
    /// 2 s at the latest.
    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        let this = self.get_mut();
        if this.close_deadline.is_none() {
            this.incoming = None;
            this.alarm.wake();
        }
        let deadline = *this
            .close_deadline
            .get_or_insert_with(|| now() + CLOSE_TIMEOUT);
        while Pin::new(&mut this.router).poll_close(cx).is_pending() && now() < deadline {
            ready!(this.alarm.poll(deadline, cx));
        }
        this.router = Router {
            overflows: std::mem::take(&mut this.router.overflows),
            ..Router::new()
        };
        Poll::Ready(Ok(()))
    }
}

impl<C, I: fmt::Debug, S, M: Wire, E> fmt::Debug for Connections<C, I, S, M>
where
    S: Sink<Frame<M>, Error = E> + Stream<Item = Result<Frame<M>, E>> + Unpin,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connections")
            .field("router", &self.router)
            .field("idle_timeout", &self.idle_timeout)
            .finish_non_exhaustive()
    }
}
