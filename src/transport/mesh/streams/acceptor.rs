//! [`Acceptor`]: a listener and the user's handshake, as a stream of connections.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use std::{fmt, io};

use futures_core::{FusedStream, Stream};
use futures_util::{TryStreamExt, stream};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::time::{Timeout, timeout};

use super::{Handshake, PeerSocket, erase};
use crate::runtime::clock::{Alarm, now, seed};
use crate::transport::mesh::accept::MAX_ACCEPTS;
use crate::transport::mesh::backoff::{Backoff, ListenerBackoff};
use crate::transport::mesh::builder::{
    DEFAULT_HANDSHAKE_TIMEOUT, DEFAULT_MAX_BACKOFF, DEFAULT_MAX_PENDING, DEFAULT_MIN_BACKOFF,
    MAX_TIMEOUT, MIN_TIMEOUT,
};
use crate::transport::mesh::pending::PendingHandshake;
use crate::transport::mesh::sockets::Io;
use crate::transport::mesh::system::without_delay;

/// A `Stream` of the connections that a listener accepts and that pass your handshake.
///
/// Merge it with a [`Dialer`](super::Dialer), and pass both to
/// [`Router::from_connections`](crate::transport::Router::from_connections). The
/// [guide](crate::guide::transports#your-own-sockets) has a whole program.
///
/// ```
/// use futures::prelude::*;
/// use streamraft::codec::Hello;
/// use streamraft::transport::{Acceptor, Dialer};
/// use tokio::net::TcpListener;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> std::io::Result<()> {
/// let (one, two) = (Hello::new("orders", 1), Hello::new("orders", 2));
/// let listener = TcpListener::bind("127.0.0.1:0").await?;
/// let address = listener.local_addr()?;
///
/// let mut at_one = Acceptor::new(listener, |socket| one.handshake(socket));
/// let mut at_two = Dialer::new(|_, socket| two.handshake(socket)).peers([(1, address)]);
/// let connections = tokio::join!(at_one.next(), at_two.next());
/// assert!(matches!(connections, (Some((2, _)), Some((1, _)))));
/// # Ok(()) }
/// ```
///
/// - **Order.** Handshakes run concurrently, and the stream yields each connection when its handshake succeeds.
/// - **Failed handshakes** close their connection. They are logged only at `DEBUG`, because anyone can cause them. A
///   `Dialer` on the other side logs a warning.
/// - **Silent clients** cannot lock out a peer; see [`max_pending`](Self::max_pending).
/// - **Listener errors**, such as running out of file descriptors, do not end the stream. The acceptor logs one warning,
///   and retries with a delay that grows from 20 ms to 1 s. Handshakes continue in the meantime.
/// - **Wakeups.** The listener, the handshakes and the timers wake the task that last polled the stream. Polling
///   requires a tokio runtime with the time driver enabled.
/// - **Closing.** Dropping the acceptor closes the listener and cancels the handshakes. Connections that it has yielded
///   stay open.
/// - **Cancel safety.** The future of `next()` can be dropped at any await point without losing a connection.
#[must_use = "streams do nothing unless polled"]
pub struct Acceptor<'a, C> {
    /// `None`: the user's stream of sockets has ended.
    listener: Option<Listener>,
    handshake: Box<dyn FnMut(PeerSocket) -> Handshake<'a, C> + Send + 'a>,
    /// At most `max_pending` handshakes, the oldest first.
    pending: Vec<Pending<'a, C>>,
    max_pending: usize,
    handshake_timeout: Duration,
    /// `None`: a new connection evicts a handshake at once.
    rush: Option<Rush>,
    backoff: ListenerBackoff,
    rng: Xoshiro256PlusPlus,
    alarm: Alarm,
}

type Listener = Pin<Box<dyn Stream<Item = io::Result<Box<dyn Io>>> + Send>>;

type Pending<'a, C> = PendingHandshake<Pin<Box<Timeout<Handshake<'a, C>>>>>;

/// Lets connections wait in the listener's backlog while all places are taken by handshakes that make progress. When a thousand clients
/// reconnect after a failover, they would otherwise evict each other, and none would get through.
#[derive(Default)]
struct Rush {
    /// Since when connections have been waiting without any handshake succeeding.
    stalled_since: Option<Instant>,
    /// Until then, new connections evict handshakes, because unauthenticated clients seem to be holding the places.
    evicts_until: Option<Instant>,
}

impl Rush {
    const PATIENCE: Duration = Duration::from_secs(1);
    const EVICTION_TIME: Duration = Duration::from_secs(10);

    /// Returns until when a new connection must wait for a place.
    fn waits_until(&mut self, now: Instant) -> Option<Instant> {
        if self.evicts_until.is_some_and(|until| now < until) {
            return None;
        }
        let deadline = *self.stalled_since.get_or_insert(now) + Self::PATIENCE;
        if now < deadline {
            return Some(deadline);
        }
        (self.stalled_since, self.evicts_until) = (None, Some(now + Self::EVICTION_TIME));
        None
    }
}

impl<'a, C> Acceptor<'a, C> {
    /// Accepts TCP connections, sets `TCP_NODELAY` on them, and calls `handshake` for each. The stream never ends.
    ///
    /// For `Router::from_connections`, the handshake returns the peer's id and the framed socket.
    pub fn new<H, F, E>(listener: TcpListener, handshake: H) -> Self
    where
        H: FnMut(PeerSocket) -> F + Send + 'a,
        F: Future<Output = Result<C, E>> + Send + 'a,
        E: fmt::Display,
    {
        let listener = stream::poll_fn(move |cx| {
            let (socket, _) = ready!(listener.poll_accept(cx))?;
            // Some systems refuse options on a socket that the client has reset. That is no failure of the listener.
            let socket = without_delay(socket).map_err(|_| io::ErrorKind::ConnectionAborted.into());
            Poll::Ready(Some(socket))
        });
        Self::with_incoming(listener, handshake)
    }

    /// Like [`new`](Self::new), but takes the sockets from a stream, such as those of a Unix listener. The acceptor ends
    /// when that stream has ended and no handshake is left.
    pub fn with_incoming<T, H, F, E>(
        incoming: impl Stream<Item = io::Result<T>> + Send + 'static,
        mut handshake: H,
    ) -> Self
    where
        H: FnMut(PeerSocket) -> F + Send + 'a,
        F: Future<Output = Result<C, E>> + Send + 'a,
        E: fmt::Display,
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let listener = incoming.map_ok(|socket| -> Box<dyn Io> { Box::new(socket) });
        Self {
            listener: Some(Box::pin(listener)),
            handshake: Box::new(move |socket| erase(handshake(socket))),
            pending: Vec::new(),
            max_pending: DEFAULT_MAX_PENDING,
            handshake_timeout: DEFAULT_HANDSHAKE_TIMEOUT,
            rush: None,
            backoff: ListenerBackoff::new(Backoff::new(DEFAULT_MIN_BACKOFF, DEFAULT_MAX_BACKOFF)),
            rng: Xoshiro256PlusPlus::seed_from_u64(seed()),
            alarm: Alarm::default(),
        }
    }

    /// Sets how long a handshake may take. Defaults to 2 s. The value is clamped between 1 ms and 1 day.
    pub fn handshake_timeout(mut self, timeout: Duration) -> Self {
        self.handshake_timeout = timeout.clamp(MIN_TIMEOUT, MAX_TIMEOUT);
        self
    }

    /// Sets how many handshakes may run at the same time, each of which holds a file descriptor. Defaults to 128. A value
    /// of 0 counts as 1.
    ///
    /// A connection beyond this limit evicts a handshake from the older half: the oldest one whose client has sent
    /// nothing, or else the oldest of all. So choose a limit above twice the number of connections that can arrive during
    /// one handshake.
    pub fn max_pending(mut self, count: usize) -> Self {
        self.max_pending = count.max(1);
        self
    }

    /// Prepares the acceptor for a [`Rush`] of more clients than `max_pending`.
    #[cfg(feature = "replicated")]
    pub(crate) fn expect_rushes(mut self) -> Self {
        self.rush = Some(Rush::default());
        self
    }

    fn on_progress(&mut self) {
        if let Some(rush) = &mut self.rush {
            rush.stalled_since = None;
        }
    }

    /// Accepts one socket. `None`: there was an error or a timer instead, or the listener has ended.
    fn poll_listener(&mut self, cx: &mut Context<'_>) -> Poll<Option<Box<dyn Io>>> {
        let Some(listener) = &mut self.listener else {
            return Poll::Pending;
        };
        if let Some(until) = self.backoff.deadline()
            && self.backoff.must_wait(now())
        {
            return self.alarm.poll(until, cx).map(|()| None);
        }
        if self.pending.len() >= self.max_pending
            && let Some(until) = self.rush.as_mut().and_then(|it| it.waits_until(now()))
        {
            return self.alarm.poll(until, cx).map(|()| None);
        }
        let Poll::Ready(accepted) = listener.as_mut().poll_next(cx) else {
            self.on_progress();
            return Poll::Pending;
        };
        match accepted {
            Some(Ok(accepted)) => {
                self.backoff.reset();
                return Poll::Ready(Some(accepted));
            }
            Some(Err(error)) => _ = self.backoff.on_error(&error, now(), &mut self.rng),
            None => self.listener = None,
        }
        Poll::Ready(None)
    }

    fn begin_handshake(&mut self, io: Box<dyn Io>) {
        if self.pending.len() >= self.max_pending {
            // The newer half is spared, because a peer is also silent until its first bytes arrive. Otherwise clients that send one
            // byte each would make that peer the first to be evicted.
            let mut older = self.pending.iter().take(self.max_pending.div_ceil(2));
            let silent = older.position(PendingHandshake::is_silent);
            self.pending.remove(silent.unwrap_or(0));
            tracing::debug!("dropped a connection, because too many handshakes are pending");
        }
        self.pending.push(PendingHandshake::new(|progress| {
            let handshake = (self.handshake)(PeerSocket::accepted(io, progress));
            Box::pin(timeout(self.handshake_timeout, handshake))
        }));
    }

    /// Continues the handshakes from this index on, until one succeeds.
    fn poll_handshakes(&mut self, mut index: usize, cx: &mut Context<'_>) -> Option<C> {
        while let Some(handshake) = self.pending.get_mut(index) {
            let Poll::Ready(result) = handshake.poll(cx) else {
                index += 1;
                continue;
            };
            self.pending.remove(index);
            match result {
                Ok(Ok(connection)) => {
                    self.on_progress();
                    return Some(connection);
                }
                Ok(Err(error)) => tracing::debug!(%error, "refused a connection"),
                Err(_) => tracing::debug!("dropped a connection, because its handshake timed out"),
            }
        }
        None
    }
}

impl<C> Stream for Acceptor<'_, C> {
    type Item = C;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<C>> {
        let this = self.get_mut();
        if let Some(connection) = this.poll_handshakes(0, cx) {
            return Poll::Ready(Some(connection));
        }
        for _ in 0..MAX_ACCEPTS {
            if this.is_terminated() {
                return Poll::Ready(None);
            }
            if let Some(accepted) = ready!(this.poll_listener(cx)) {
                this.begin_handshake(accepted);
                if let Some(connection) = this.poll_handshakes(this.pending.len() - 1, cx) {
                    return Poll::Ready(Some(connection));
                }
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<C> FusedStream for Acceptor<'_, C> {
    fn is_terminated(&self) -> bool {
        self.listener.is_none() && self.pending.is_empty()
    }
}

impl<C> fmt::Debug for Acceptor<'_, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor")
            .field("pending", &self.pending.len())
            .field("max_pending", &self.max_pending)
            .field("handshake_timeout", &self.handshake_timeout)
            .finish_non_exhaustive()
    }
}

#[cfg(all(test, feature = "replicated"))]
mod tests {
    use futures_util::StreamExt;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// An acceptor with four places, whose clients have all connected and take these times for their handshakes.
    fn rush(times: Vec<Duration>) -> Acceptor<'static, ()> {
        let sockets = stream::iter(0..times.len()).map(|_| Ok(tokio::io::duplex(1).0));
        let mut times = times.into_iter();
        let acceptor = Acceptor::with_incoming(sockets, move |_| {
            let time = times.next().unwrap();
            async move {
                sleep(time).await;
                io::Result::Ok(())
            }
        });
        acceptor.max_pending(4).expect_rushes()
    }

    #[tokio::test(start_paused = true)]
    async fn the_clients_of_a_rush_do_not_evict_each_other() {
        let acceptor = rush(vec![Duration::from_millis(300); 100]);
        assert_eq!(acceptor.count().await, 100);
    }

    #[tokio::test(start_paused = true)]
    async fn silent_clients_delay_a_real_one_only_once() {
        let mut times = vec![Duration::from_secs(3_600); 100];
        times.push(Duration::ZERO);
        let began = Instant::now();
        assert_eq!(rush(times).next().await, Some(()));
        assert!(began.elapsed() < Rush::PATIENCE + Duration::from_millis(10));
    }
}
