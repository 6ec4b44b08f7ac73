//! A transport over any kind of connection. The examples `websocket` and `quic` share it.
//!
//! The node with the smaller id dials and the other one accepts, so two nodes never have two connections at once.
//! [`Peers`] replaces broken connections. Its owner polls it, and it spawns no tasks.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{FutureExt, Sink, Stream, StreamExt};
use streamraft::transport::Router;
use streamraft::{Message, MsgRouter, NodeId};
use tokio::time::{sleep, timeout};
use tokio_stream::{StreamMap, StreamNotifyClose};

use super::story::Failure;

/// How long a peer may take to connect and to say who it is.
pub(crate) const GREETING_LIMIT: Duration = Duration::from_secs(2);

/// How many incoming connections may be without a hello at a time.
pub(crate) const MOST_GREETINGS: usize = 16;

/// The pause before dialling again. It doubles with each failure. A connection that lasts longer than `LONGEST_PAUSE` resets it.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(640);

/// A connection with a peer that has said, or proved, who it is. When one half fails, both are dropped.
pub(crate) struct Connection {
    pub(crate) peer: NodeId,
    pub(crate) to_peer: ToPeer,
    pub(crate) from_peer: FromPeer,
}

pub(crate) type ToPeer = Pin<Box<dyn Sink<Message, Error = Failure> + Send>>;
pub(crate) type FromPeer = BoxStream<'static, Result<Message, Failure>>;
pub(crate) type Greeted = Result<Connection, Failure>;

/// Connects to a peer. The caller limits the time.
pub(crate) type Dial = Box<dyn Fn(NodeId) -> BoxFuture<'static, Greeted> + Send>;

/// The state of the connection with a peer.
#[derive(Default)]
struct Peer {
    dialled_here: bool,
    pause: Duration,
    connected_at: Option<Instant>,
}

/// One node's connections.
pub(crate) struct Peers {
    peers: BTreeMap<NodeId, Peer>,
    dial: Dial,
    dials: FuturesUnordered<BoxFuture<'static, (NodeId, Greeted)>>,
    accepted: BoxStream<'static, Greeted>,
    /// A full socket affects only its own peer.
    to_peers: Router<NodeId, ToPeer>,
    from_peers: StreamMap<NodeId, StreamNotifyClose<FromPeer>>,
    /// The peers whose connection has ended. The node hears of that before anything from the next connection, so a lost leader is
    /// replaced faster.
    ended: Vec<NodeId>,
}

impl Peers {
    /// The connections between `me` and these peers. `accepted` has the connections that the peers open.
    pub(crate) fn new(
        me: &NodeId,
        peers: impl IntoIterator<Item = NodeId>,
        dial: Dial,
        accepted: BoxStream<'static, Greeted>,
    ) -> Self {
        let peers = peers.into_iter().filter(|id| id != me);
        let peers = peers.map(|id| {
            let peer = Peer {
                dialled_here: *me < id,
                ..Peer::default()
            };
            (id, peer)
        });
        let mut it = Self {
            peers: peers.collect(),
            dial,
            dials: FuturesUnordered::new(),
            accepted,
            to_peers: Router::new(),
            from_peers: StreamMap::new(),
            ended: Vec::new(),
        };
        for id in it.peers.keys().cloned().collect::<Vec<_>>() {
            it.redial(id);
        }
        it
    }

    /// Dials a peer after a pause, if this node is the one that dials.
    fn redial(&mut self, id: NodeId) {
        let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.dialled_here) else {
            return;
        };
        let held = peer.connected_at.take().map(|at| at.elapsed());
        // A short connection counts as a failure. Otherwise, two nodes with the same id would replace each other's connection
        // without a pause.
        if held.is_some_and(|held| held > LONGEST_PAUSE) {
            peer.pause = Duration::ZERO;
        }
        let pause = peer.pause;
        peer.pause = (pause * 2).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
        let dialled = (self.dial)(id.clone());
        let dial = async move {
            sleep(pause).await;
            let greeted = timeout(GREETING_LIMIT, dialled).await;
            (id, greeted.unwrap_or_else(|late| Err(late.into())))
        };
        self.dials.push(dial.boxed());
    }

    /// Adds a connection. It replaces an older one, which a peer that dials again has lost.
    fn connected(&mut self, connection: Connection) {
        let Connection {
            peer: id,
            to_peer,
            from_peer,
        } = connection;
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.connected_at = Some(Instant::now());
        }
        self.to_peers.insert(id.clone(), to_peer);
        let from_peer = StreamNotifyClose::new(from_peer);
        if self.from_peers.insert(id.clone(), from_peer).is_some() {
            self.ended.push(id);
        }
    }

    fn lost(&mut self, id: NodeId, why: &Failure) -> Failure {
        self.to_peers.remove(&id);
        self.from_peers.remove(&id);
        self.ended.push(id.clone());
        let error = format!("lost {id}: {why}").into();
        self.redial(id);
        error
    }

    fn dialled(&mut self, id: NodeId, greeted: Greeted) -> Result<(), Failure> {
        let error = match greeted {
            Ok(connection) if connection.peer == id => {
                self.connected(connection);
                return Ok(());
            }
            Ok(connection) => format!("{} answers there", connection.peer).into(),
            Err(error) => error,
        };
        let first = self
            .peers
            .get(&id)
            .is_some_and(|peer| peer.pause <= SHORTEST_PAUSE);
        let told = format!("cannot reach {id} (still dialling): {error}");
        self.redial(id);
        // Report the first failure only, because a peer that is down fails many dials.
        if first { Err(told.into()) } else { Ok(()) }
    }

    fn accepted(&mut self, greeted: Greeted) -> Result<(), Failure> {
        let connection = greeted.map_err(|error| format!("refused a connection: {error}"))?;
        let id = &connection.peer;
        if self.peers.get(id).is_some_and(|peer| !peer.dialled_here) {
            self.connected(connection);
            return Ok(());
        }
        Err(format!("refused a connection: {id} must not dial this node").into())
    }

    /// The next message or error, if there is one.
    fn poll_event(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<(NodeId, Message)>, Failure>> {
        if let Some(id) = self.ended.pop() {
            return Poll::Ready(Ok(Some((id, Message::disconnected(false)))));
        }
        if let Poll::Ready(Some((id, item))) = self.from_peers.poll_next_unpin(cx) {
            return Poll::Ready(match item {
                Some(Ok(message)) => Ok(Some((id, message))),
                Some(Err(error)) => Err(self.lost(id, &error)),
                None => Err(self.lost(id, &"it has closed the connection".into())),
            });
        }
        // This also sends waiting messages.
        if let Poll::Ready((id, error)) = self.to_peers.poll_failed(cx) {
            return Poll::Ready(Err(self.lost(id, &error)));
        }
        if let Poll::Ready(Some((id, greeted))) = self.dials.poll_next_unpin(cx) {
            return Poll::Ready(self.dialled(id, greeted).map(|()| None));
        }
        if let Poll::Ready(Some(greeted)) = self.accepted.poll_next_unpin(cx) {
            return Poll::Ready(self.accepted(greeted).map(|()| None));
        }
        Poll::Pending
    }
}

impl Stream for Peers {
    type Item = Result<(NodeId, Message), Failure>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            match std::task::ready!(self.poll_event(cx)) {
                Ok(Some(heard)) => return Poll::Ready(Some(Ok(heard))),
                Err(error) => return Poll::Ready(Some(Err(error))),
                Ok(None) => {} // a connection was made: it may have something to say
            }
        }
    }
}

impl Sink<(NodeId, Message)> for Peers {
    type Error = Failure;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        Pin::new(&mut self.to_peers).poll_ready(cx).map_err(never)
    }

    fn start_send(mut self: Pin<&mut Self>, item: (NodeId, Message)) -> Result<(), Failure> {
        let (to, message) = item;
        let item = MsgRouter::ToNode(to, message);
        Pin::new(&mut self.to_peers).start_send(item).map_err(never)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        Pin::new(&mut self.to_peers).poll_flush(cx).map_err(never)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        Pin::new(&mut self.to_peers).poll_close(cx).map_err(never)
    }
}

fn never(never: Infallible) -> Failure {
    match never {}
}
