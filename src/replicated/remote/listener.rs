//! Drives the connections of a node's clients: waits for their requests, lets the [`Server`] answer, and closes them.
//!
//! A client may send a request at the moment when the node closes its connection. If it then saw only the end of the connection, it could
//! not rule out that its command has run. So the node first sends a farewell: an unsolicited response which says that the next request has
//! no effect. A client that has sent none finds unexpected bytes, and drops the connection.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::io::{self, AsyncReadExt};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::connections::{Idle, Limits, Rank};
use super::server::Server;
use super::{IDLE_TIMEOUT, frame, send_frame};
use crate::diagnostics::notices::Notices;
use crate::replicated::RequestError;
use crate::transport::{Acceptor, ClientSocket};

/// How many connections are admitted before the open ones get their turn.
const MAX_ACCEPTS: usize = 4;

/// When many clients connect at once, each handshake is slow. If the node gave up before the clients do, their retries would prolong the rush.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a dismissed connection stays open, and how long the last responses may take after the node has stopped.
const LINGER: Duration = Duration::from_secs(1);

struct Connection {
    socket: ClientSocket,
    opened_at: Instant,
}

enum Event {
    /// An idle connection has received the length of a request. `Ok(None)`: it has timed out or was dismissed.
    Woken(Rank, Connection, io::Result<Option<u32>>),
    Served(io::Result<Connection>),
    Closed,
}

struct Listener<'a> {
    server: &'a Server,
    limits: Limits,
    /// `None` after the node has stopped.
    acceptor: Option<Acceptor<'static, ClientSocket>>,
    /// Each connection has one future here.
    events: FuturesUnordered<BoxFuture<'a, Event>>,
    idle: Idle,
    serving: usize,
    /// One sender for each of the last dismissed connections. Its drop closes the connection at once.
    closing: VecDeque<oneshot::Sender<()>>,
    notices: Notices,
}

impl Server {
    /// Serves clients until the node has stopped and their last requests are answered.
    pub(in crate::replicated) async fn run(
        mut self,
        acceptor: Acceptor<'static, ClientSocket>,
        limits: Limits,
    ) {
        let acceptor = acceptor
            .handshake_timeout(HANDSHAKE_TIMEOUT)
            .expect_rushes();
        let arrivals = self.arrivals.take();
        let mut listener = Listener {
            server: &self,
            limits,
            acceptor: Some(acceptor.max_pending(limits.handshakes)),
            events: FuturesUnordered::new(),
            idle: Idle::default(),
            serving: 0,
            closing: VecDeque::new(),
            notices: Notices::default(),
        };
        // The listener is ready only after it has lost its acceptor.
        let listening = poll_fn(|cx| listener.poll(cx));
        // Dropping the watchers' loop ends their polls.
        let serving = select(Box::pin(self.serve_watchers(arrivals)), listening);
        select(pin!(self.handle.ended()), serving).await;
        listener.acceptor = None;
        listener.idle.dismiss_all();
        listener.closing.clear();
        let closed = timeout(LINGER, poll_fn(|cx| listener.poll(cx))).await;
        if closed.is_err() {
            tracing::warn!("this node has stopped before all clients had received their responses");
        }
    }
}

impl Listener<'_> {
    /// Ready when the node has stopped and all connections are closed.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let now = Instant::now();
        if !self.notices.is_empty() {
            self.notices.expire(now.into_std());
        }
        // The acceptor goes first, because busy connections can use up tokio's budget. It yields only a few connections in a row, so that
        // dismissed ones are closed before further ones arrive.
        let mut may_accept = true;
        while may_accept {
            may_accept = (0..MAX_ACCEPTS).all(|_| self.accept(cx));
            while let Poll::Ready(Some(event)) = self.events.poll_next_unpin(cx) {
                self.on_event(event);
            }
        }
        if self.acceptor.is_none() && self.events.is_empty() {
            return Poll::Ready(());
        }
        while self.open() > self.limits.kept && self.idle.dismiss_one(now, false) {}
        Poll::Pending
    }

    fn open(&self) -> usize {
        self.idle.len() + self.serving
    }

    /// Returns whether a client has connected.
    fn accept(&mut self, cx: &mut Context<'_>) -> bool {
        let accepted = self.acceptor.as_mut().map(|it| it.poll_next_unpin(cx));
        let Some(Poll::Ready(Some(socket))) = accepted else {
            return false;
        };
        self.admit(socket);
        true
    }

    fn admit(&mut self, socket: ClientSocket) {
        let (opened_at, max) = (Instant::now(), self.limits.open);
        if self.open() < max || self.idle.dismiss_one(opened_at, true) {
            return self.await_request(Connection { socket, opened_at }, false);
        }
        let problem = format!(
            "the node is full, because all its {max} connections for clients are busy: make fewer requests at once, or raise the \
             node's limit of open files"
        );
        (self.notices).warn_of("refused a client", &problem, opened_at.into_std());
        self.dismiss(socket, problem);
    }

    fn await_request(&mut self, mut connection: Connection, was_used: bool) {
        let (rank, dismissed) = (self.idle).insert(Instant::now(), connection.opened_at, was_used);
        self.events.push(Box::pin(async move {
            let len = {
                let len = pin!(timeout(IDLE_TIMEOUT, connection.socket.read_u32()));
                match select(dismissed, len).await {
                    Either::Right((Ok(len), _)) => len.map(Some),
                    _ => Ok(None),
                }
            };
            Event::Woken(rank, connection, len)
        }));
    }

    fn on_event(&mut self, event: Event) {
        const WAS_IDLE: &str = "the node has closed an idle connection";
        match event {
            Event::Woken(rank, connection, len) => match (self.idle.remove(rank), len) {
                (_, Err(error)) => tracing::debug!(%error, "a client's connection has ended"),
                (true, Ok(Some(len))) => self.serve(connection, len),
                _ => self.dismiss(connection.socket, WAS_IDLE.to_owned()),
            },
            Event::Served(result) => {
                self.serving -= 1;
                match result {
                    Ok(connection) if self.acceptor.is_some() => {
                        self.await_request(connection, true);
                    }
                    Ok(connection) => self.dismiss(connection.socket, WAS_IDLE.to_owned()),
                    Err(error) => tracing::debug!(%error, "a client's connection has ended"),
                }
            }
            Event::Closed => {}
        }
    }

    fn serve(&mut self, mut connection: Connection, len: u32) {
        // If queries that wait for memory took all connections, the node would have to refuse small requests.
        let (server, may_wait) = (self.server, self.serving < self.limits.kept);
        self.serving += 1;
        self.events.push(Box::pin(async move {
            let served = server.serve(&mut connection.socket, len, may_wait).await;
            Event::Served(served.map(|()| connection))
        }));
    }

    /// Says farewell, and closes the connection without running any further request.
    fn dismiss(&mut self, mut socket: ClientSocket, reason: String) {
        let (sender, cut_short) = oneshot::channel();
        let error = if self.acceptor.is_some() {
            self.closing.push_back(sender);
            if self.closing.len() > self.limits.closing {
                self.closing.pop_front();
            }
            RequestError::Unavailable(reason)
        } else {
            RequestError::Stopped
        };
        let farewell = frame(&self.server.response(Err(error)));
        let close = async move {
            // A client that takes the first copy for its response keeps the connection. The second copy stops it from using it again.
            send_frame(&mut socket, &farewell?.repeat(2)).await?;
            // Closing a socket with unread data resets it, and the client could then fail to send or lose the farewell.
            let mut sink = io::sink();
            select(cut_short, pin!(io::copy(&mut socket, &mut sink))).await;
            io::Result::Ok(())
        };
        let closed = timeout(LINGER, close).map(|_| Event::Closed);
        self.events.push(Box::pin(closed));
    }
}
