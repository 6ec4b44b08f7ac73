//! Meshes, with and without nodes, polled by one task; and peers that the tests drive by hand.

pub(crate) use std::collections::VecDeque;
pub(crate) use std::fmt::Debug;
pub(crate) use std::future::{Future, poll_fn};
pub(crate) use std::io::Write;
pub(crate) use std::net::{Ipv4Addr, SocketAddr};
pub(crate) use std::pin::{Pin, pin};
pub(crate) use std::task::{Context, Poll};
pub(crate) use std::time::{Duration, Instant};

pub(crate) use bytes::BytesMut;
pub(crate) use futures::{FutureExt, Sink, SinkExt, Stream, StreamExt};
pub(crate) use futures_test::task::new_count_waker;
pub(crate) use streamraft::codec::{CodecError, Hello, HelloCodec, MessageCodec};
pub(crate) use streamraft::transport::{Mesh, MeshBuildError, MeshBuilder, MeshError};
pub(crate) use streamraft::{Config, MembershipVersion, Message, MessageKind, MsgRouter, TinyRaft};
pub(crate) use tokio::io::AsyncWriteExt;
pub(crate) use tokio::net::{TcpListener, TcpSocket, TcpStream};
pub(crate) use tokio::time::timeout;
pub(crate) use tokio_util::codec::{Encoder, Framed};

use support::clock::ignore_stalls;

/// The limit of every wait. Nothing takes that long, even on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

/// Short enough for a test to wait for it. A handshake still fits, because the clock of a [`Net`] does not count stalls of the host.
pub(crate) const SHORT: Duration = Duration::from_millis(300);

/// The handshake timeout of a mesh whose dials must count as `unreachable`. Windows reports a refused connection only after about 2 s,
/// which is just after the default timeout, so such a dial would count as `timed_out` there.
pub(crate) const UNTIL_REFUSED: Duration = Duration::from_secs(10);

/// The election timeout of a cluster that loses its leader.
pub(crate) const QUICK: Duration = Duration::from_millis(300);

/// The election timeout of a cluster that must keep its leader, even on a busy machine.
pub(crate) const CALM: Duration = Duration::from_secs(60);

pub(crate) const CLUSTER: &str = "orders";

pub(crate) type Fake = Framed<TcpStream, MessageCodec<Message<u64>>>;

pub(crate) fn any_port() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

/// A listener with small send buffers, so that the mesh soon notices a peer that does not read.
pub(crate) fn narrow() -> std::net::TcpListener {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_send_buffer_size(1 << 14).unwrap();
    socket.bind(any_port()).unwrap();
    socket.listen(8).unwrap().into_std().unwrap()
}

/// The idle timeout is long, because peers driven by hand send no heartbeats and may wait for their turn.
pub(crate) fn builder(id: u64) -> MeshBuilder<u64> {
    Mesh::builder(CLUSTER, id)
        .listen(any_port())
        .idle_timeout(PATIENCE * 2)
        .report_transient(true)
        .accept_strangers(0)
        .seed(id)
}

/// A mesh, its node if there is one, and everything received.
pub(crate) struct Site {
    pub(crate) mesh: Mesh<u64>,
    pub(crate) node: Option<TinyRaft<u64>>,
    pub(crate) heard: VecDeque<(u64, Message<u64>)>,
    pub(crate) errors: Vec<MeshError<u64>>,
}

impl Site {
    pub(crate) fn new(mesh: Mesh<u64>) -> Self {
        Self {
            mesh,
            node: None,
            heard: VecDeque::new(),
            errors: Vec::new(),
        }
    }

    pub(crate) fn id(&self) -> u64 {
        self.mesh.hello().node_id
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.mesh.local_addr().unwrap()
    }

    pub(crate) fn send(&mut self, to: u64, round: u64) {
        let sent = self.mesh.send((to, heartbeat(round))).now_or_never();
        assert_eq!(sent, Some(Ok(())), "always ready");
    }

    /// Sends a message to an unknown node, from which the mesh learns its own cluster.
    pub(crate) fn name_cluster(&mut self) {
        self.send(u64::MAX, 0);
    }

    pub(crate) fn is_connected(&self, peer: u64) -> bool {
        self.mesh.connected().any(|id| *id == peer)
    }

    pub(crate) fn heard_round(&self, from: u64, round: u64) -> bool {
        self.heard.contains(&(from, heartbeat(round)))
    }

    pub(crate) fn is_leader(&self) -> bool {
        assert!(
            tokio::runtime::Handle::try_current().is_ok(),
            "checking a lease requires tokio's clock: call `Runtime::enter` first"
        );
        self.node.as_ref().is_some_and(TinyRaft::is_leader)
    }

    /// Handles one item of the node or of the mesh.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(node) = &mut self.node
            && let Poll::Ready(Some(item)) = node.poll_next_unpin(cx)
        {
            if let MsgRouter::ToNode(to, message) = item {
                let _ = self.mesh.send((to, message)).poll_unpin(cx);
            }
            return Poll::Ready(());
        }
        let Poll::Ready(Some(item)) = self.mesh.poll_next_unpin(cx) else {
            return Poll::Pending;
        };
        match (item, &mut self.node) {
            (Ok((from, message)), Some(node)) => node.on_receive(from, message),
            (Ok(heard), None) => self.heard.push_back(heard),
            (Err(error), _) => self.errors.push(error),
        }
        Poll::Ready(())
    }
}

/// Several sites, polled by one task. From their first poll on, tokio's clock [ignores stalls](ignore_stalls).
pub(crate) struct Net(pub(crate) Vec<Site>);

impl Net {
    /// Meshes that know each other, without nodes.
    pub(crate) fn of(builders: impl IntoIterator<Item = MeshBuilder<u64>>) -> Self {
        let meshes = builders.into_iter().map(|builder| builder.build().unwrap());
        let mut net = Self(meshes.map(Site::new).collect());
        net.acquaint();
        net
    }

    pub(crate) fn acquaint(&mut self) {
        let at = |site: &Site| site.mesh.listening_at().unwrap().clone();
        let all: Vec<_> = self.0.iter().map(|site| (site.id(), at(site))).collect();
        for site in &mut self.0 {
            for (id, addr) in &all {
                site.mesh.insert_peer(*id, addr.clone());
            }
        }
    }

    /// Three nodes that elect a leader. The first election starts at once.
    pub(crate) fn cluster(
        ids: [u64; 3],
        election_timeout: Duration,
        settings: impl Fn(MeshBuilder<u64>) -> MeshBuilder<u64>,
    ) -> Self {
        let mut net = Self::of(ids.map(|id| settings(builder(id))));
        for site in &mut net.0 {
            let config = Config::with_id(site.id(), ids).unwrap().cluster(CLUSTER);
            let config = config.election_timeout(election_timeout).bootstrap();
            site.node = Some(TinyRaft::new(config).unwrap());
        }
        net
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        self.0.iter().find(|site| site.is_leader()).map(Site::id)
    }

    pub(crate) fn term(&self) -> u64 {
        let nodes = self.0.iter().filter_map(|site| site.node.as_ref());
        nodes.map(|node| node.state().term()).max().unwrap()
    }

    pub(crate) fn all_connected(&self) -> bool {
        let most = self.0.len() - 1;
        self.0
            .iter()
            .all(|site| site.mesh.connected().count() == most)
    }

    /// Whether two sites are connected, and no handshake can replace their connection. If their dials cross, each may use another
    /// connection for a moment, and what is sent then can be lost.
    pub(crate) fn is_settled(&self) -> bool {
        // The node with the smaller id gives up a dial only in `insert_peer`. Otherwise, its counters cover every connection.
        let stats = self.0[0].mesh.stats();
        let finished = stats.connected + stats.unreachable + stats.refused();
        self.all_connected() && stats.dialled + stats.accepted == finished
    }

    /// Polls all sites until `other` is done.
    pub(crate) async fn during<T>(&mut self, what: &str, other: impl Future<Output = T>) -> T {
        ignore_stalls();
        let mut other = pin!(other);
        let both = poll_fn(|cx| {
            if let Poll::Ready(done) = other.as_mut().poll(cx) {
                return Poll::Ready(done);
            }
            for site in &mut self.0 {
                for _ in 0..1000 {
                    if site.poll(cx).is_pending() {
                        break;
                    }
                }
            }
            Poll::Pending
        });
        let done = timeout(PATIENCE, both).await;
        done.unwrap_or_else(|_| panic!("waited for: {what}"))
    }

    /// Polls all sites until a condition is true.
    pub(crate) async fn until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        ignore_stalls();
        let all = poll_fn(|cx| {
            while !is_so(self) {
                let mut polls = self.0.iter_mut().map(|site| site.poll(cx));
                if !polls.any(|poll| poll.is_ready()) {
                    return if is_so(self) {
                        Poll::Ready(())
                    } else {
                        Poll::Pending
                    };
                }
            }
            Poll::Ready(())
        });
        if timeout(PATIENCE, all).await.is_err() {
            let sites: Vec<_> = self
                .0
                .iter()
                .map(|site| (&site.mesh, &site.errors))
                .collect();
            panic!("waited for: {what}: {sites:#?}");
        }
    }

    /// Sends one message and waits until it arrives. It is sent only once, so it must not be lost.
    pub(crate) async fn pass(&mut self, from: usize, to: usize, round: u64) {
        let (sender, receiver) = (self.0[from].id(), self.0[to].id());
        self.0[from].send(receiver, round);
        self.until("a message", |net| net.0[to].heard_round(sender, round))
            .await;
        self.0[to].heard.clear();
    }
}

pub(crate) fn heartbeat(round: u64) -> Message<u64> {
    let succession = None;
    let message = Message::new(
        1,
        MembershipVersion::new(0, 2),
        MessageKind::Heartbeat {
            round,
            succession,
            lease_ms: 0,
        },
    );
    message.with_origin(7, 0)
}

pub(crate) fn heartbeat_bytes(round: u64) -> BytesMut {
    let mut bytes = BytesMut::new();
    let mut codec = MessageCodec::new();
    codec.encode(heartbeat(round), &mut bytes).unwrap();
    bytes
}

pub(crate) fn hello_bytes(hello: Hello<u64>) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    HelloCodec::new().encode(hello, &mut bytes).unwrap();
    bytes.into()
}

/// A peer driven by hand that dials the mesh.
pub(crate) async fn fake(id: u64, addr: SocketAddr) -> Fake {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(1 << 17).unwrap();
    let socket = socket.connect(addr).await.unwrap();
    let hello = Hello::new(CLUSTER, id);
    hello.handshake(socket).await.unwrap().1
}

/// A peer driven by hand that the mesh dials.
pub(crate) async fn fake_dialled(id: u64, listener: &TcpListener) -> Fake {
    let (socket, _) = listener.accept().await.unwrap();
    let hello = Hello::new(CLUSTER, id);
    hello.handshake(socket).await.unwrap().1
}

/// Whether the other side has closed the connection without sending a message first.
pub(crate) async fn is_closed(fake: &mut Fake) -> bool {
    !matches!(fake.next().await, Some(Ok(_)))
}
