//! [`Acceptor`]: a listener and the user's handshake, as a stream of connections.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io};

use futures_core::{FusedStream, Stream};
use futures_util::{TryStreamExt, stream};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::time::{Timeout, timeout};

use super::{Handshake, PeerSocket, erase};
use crate::runtime::clock::{Alarm, seed};
use crate::transport::mesh::backoff::Backoff;
use crate::transport::mesh::listener::{Event, Listener, Turn};
use crate::transport::mesh::settings::{
    DEFAULT_HANDSHAKE_TIMEOUT, DEFAULT_MAX_BACKOFF, DEFAULT_MAX_PENDING, DEFAULT_MIN_BACKOFF,
    MAX_TIMEOUT, MIN_TIMEOUT,
};
use crate::transport::mesh::sockets::Io;
use crate::transport::mesh::system::without_delay;

type TimedHandshake<'a, C> = Pin<Box<Timeout<Handshake<'a, C>>>>;

/// A `Stream` of the connections that a listener accepts and that pass your handshake.
///
/// Merge it with a [`Dialer`](super::Dialer), and pass both to
/// [`Router::from_connections`](crate::transport::Router::from_connections). The
/// [guide](crate::guide::compose#your-own-sockets) has a whole program.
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
    listener: Listener<Box<dyn Io>, TimedHandshake<'a, C>>,
    handshake: Box<dyn FnMut(PeerSocket) -> Handshake<'a, C> + Send + 'a>,
    handshake_timeout: Duration,
    rng: Xoshiro256PlusPlus,
    alarm: Alarm,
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
        let incoming = incoming.map_ok(|socket| -> Box<dyn Io> { Box::new(socket) });
        let backoff = Backoff::new(DEFAULT_MIN_BACKOFF, DEFAULT_MAX_BACKOFF);
        Self {
            listener: Listener::new(Some(Box::pin(incoming)), DEFAULT_MAX_PENDING, backoff),
            handshake: Box::new(move |socket| erase(handshake(socket))),
            handshake_timeout: DEFAULT_HANDSHAKE_TIMEOUT,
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
        self.listener.max_pending = count.max(1);
        self
    }

    /// Prepares the acceptor for a rush of more clients than `max_pending`.
    #[cfg(feature = "replicated")]
    pub(crate) fn expect_rushes(mut self) -> Self {
        self.listener.expect_rushes();
        self
    }
}

impl<C> Stream for Acceptor<'_, C> {
    type Item = C;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<C>> {
        let (this, mut turn) = (self.get_mut(), Turn::default());
        let mut begin = |io, progress| {
            let handshake = (this.handshake)(PeerSocket::accepted(io, progress));
            Box::pin(timeout(this.handshake_timeout, handshake))
        };
        let listener = &mut this.listener;
        while let Poll::Ready(event) = listener.poll(&mut turn, &mut this.rng, cx, &mut begin) {
            match event {
                Event::Finished(Ok(Ok(connection))) => {
                    listener.on_progress();
                    return Poll::Ready(Some(connection));
                }
                Event::Finished(Ok(Err(error))) => tracing::debug!(%error, "refused a connection"),
                Event::Finished(Err(_)) => {
                    tracing::debug!("dropped a connection, because its handshake timed out");
                }
                Event::Accepted { has_evicted: true } => {
                    tracing::debug!(
                        "dropped a connection, because too many handshakes are pending"
                    );
                }
                Event::Accepted { .. } | Event::Failed { .. } => {}
            }
        }
        if listener.is_terminated() {
            return Poll::Ready(None);
        }
        if let Some(at) = listener.deadline() {
            ready!(this.alarm.poll(at, cx));
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl<C> FusedStream for Acceptor<'_, C> {
    fn is_terminated(&self) -> bool {
        self.listener.is_terminated()
    }
}

impl<C> fmt::Debug for Acceptor<'_, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor")
            .field("pending", &self.listener.pending())
            .field("max_pending", &self.listener.max_pending)
            .field("handshake_timeout", &self.handshake_timeout)
            .finish_non_exhaustive()
    }
}

#[cfg(all(test, feature = "replicated"))]
mod tests {
    use futures_util::StreamExt;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::transport::mesh::listener::Rush;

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
