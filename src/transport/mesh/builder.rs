//! The settings of a mesh.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_core::Stream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::codec::Encoder;

use super::Mesh;
use super::addr::PeerAddr;
use super::error::MeshBuildError;
use super::secret::{BadSecret, Secrets};
use super::sockets::Sockets;
use super::system;
#[cfg(feature = "tls")]
use super::tls::{Authenticator, MeshTls};
use crate::clock;
use crate::codec::{DEFAULT_MAX_FRAME_LEN, Hello, HelloCodec, Wire};
use crate::id::{Id, NodeId};
use crate::message::Message;

/// The resolution of tokio's timer.
const MIN_TIMEOUT: Duration = Duration::from_millis(1);

/// The longest timeout. Adding a few of them to an instant cannot overflow.
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// The settings of a new [`Mesh`]. Create them with [`Mesh::builder`].
///
/// Every setting has a default. Nothing is checked or opened before [`build`](Self::build).
#[must_use = "settings do nothing until a mesh is built from them"]
pub struct MeshBuilder<I = NodeId, M = Message<I>> {
    pub(super) settings: MeshSettings<I>,
    payload: PhantomData<fn() -> M>,
}

/// The settings of a mesh. [`MeshBuilder`] documents them.
#[derive(Clone, Debug)]
pub(super) struct MeshSettings<I> {
    pub(super) hello: Hello<I>,
    listen: Option<Listen>,
    #[cfg(feature = "tls")]
    pub(super) tls: Option<Authenticator<I>>,
    #[cfg(feature = "file")]
    pub(super) guard: Option<super::Guard<I>>,
    /// An error waits here until the mesh is built.
    pub(super) secrets: Result<Option<Secrets>, BadSecret>,
    peers: Vec<(I, PeerAddr)>,
    pub(super) max_pending: usize,
    pub(super) max_strangers: usize,
    pub(super) max_frame_len: usize,
    pub(super) handshake_timeout: Duration,
    /// Longer limits count for a handshake, in place of `handshake_timeout`.
    pub(super) is_far: bool,
    pub(super) idle_timeout: Duration,
    pub(super) min_backoff: Duration,
    pub(super) max_backoff: Duration,
    pub(super) report_transient: bool,
    seed: Option<u64>,
}

/// Where to listen.
#[derive(Clone, Debug)]
enum Listen {
    At(PeerAddr),
    /// Shared, since a builder can be cloned.
    On(Arc<TcpListener>),
}

impl<I> MeshSettings<I> {
    fn new(hello: Hello<I>) -> Self {
        Self {
            hello,
            listen: None,
            #[cfg(feature = "tls")]
            tls: None,
            #[cfg(feature = "file")]
            guard: None,
            secrets: Ok(None),
            peers: Vec::new(),
            max_pending: 128,
            max_strangers: 8,
            max_frame_len: DEFAULT_MAX_FRAME_LEN,
            handshake_timeout: Duration::from_secs(2),
            is_far: false,
            idle_timeout: Duration::from_secs(5),
            min_backoff: Duration::from_millis(20),
            max_backoff: Duration::from_secs(1),
            report_transient: false,
            seed: None,
        }
    }
}

impl<I> MeshBuilder<I> {
    pub(super) fn new(hello: Hello<I>) -> Self {
        Self {
            settings: MeshSettings::new(hello),
            payload: PhantomData,
        }
    }
}

impl<I, M> MeshBuilder<I, M> {
    /// Sets the type of the messages that the mesh carries. Default: a node's own [`Message`]s.
    ///
    /// `P` is the message type of a log or of many groups, or a type of your own. It decides how messages
    /// [wait](crate::transport::Payload) for a slow peer, and how they are [written](Wire). Peers that send another
    /// type are refused and counted in [`foreign_payload`](crate::transport::MeshStats::foreign_payload).
    ///
    /// Messages of any type can get lost, for example with a connection that breaks. So repeat every message that
    /// matters until it is answered.
    ///
    /// ```
    /// use futures::{SinkExt, StreamExt};
    /// use streamraft::{Message, MessageKind, MembershipVersion};
    /// use streamraft::transport::Mesh;
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mesh = |id: u64| Mesh::builder("orders", id).carrying::<(String, Message<u64>)>();
    /// let mut there = mesh(2).listen("127.0.0.1:0").accept_strangers(1).build()?;
    /// let mut here = mesh(1).peer(2, there.local_addr().unwrap()).build()?;
    ///
    /// let message = Message::new(7, MembershipVersion::new(7, 1), MessageKind::TimeoutNow);
    /// here.send((2, ("of some group".to_owned(), message))).await?;
    /// let heard = tokio::select! {
    ///     heard = there.next() => heard,
    ///     heard = here.next() => heard, // receives nothing, but must be polled to send
    /// };
    /// let (from, (group, message)) = heard.expect("a message")?;
    /// assert_eq!((from, &*group, message.term), (1, "of some group", 7));
    /// # Ok(()) }
    /// ```
    pub fn carrying<P: Wire>(self) -> MeshBuilder<I, P> {
        MeshBuilder {
            settings: self.settings,
            payload: PhantomData,
        }
    }

    /// Sets the address to listen on. Default: none, and the mesh reaches only the peers that it dials.
    ///
    /// [`PeerAddr`] lists the forms of an address. [`build`](Self::build) binds the listener. If the address contains a
    /// host name, `build` blocks while it looks up the name. With port 0 the system chooses a free port, which
    /// [`Mesh::local_addr`] returns.
    ///
    /// `build` creates the file of a Unix socket, and the mesh removes it when it is closed or dropped:
    /// - A file that a dead process has left behind is replaced.
    /// - Any other file, and a socket on which a process answers, is left alone and is an error.
    /// - The permissions of the file and its folder decide who can connect.
    /// - Two processes that start on the same path at the same moment can both succeed. Then only one of them can be
    ///   reached.
    pub fn listen(mut self, addr: impl Into<PeerAddr>) -> Self {
        self.settings.listen = Some(Listen::At(addr.into()));
        self
    }

    /// Listens on a TCP socket that is bound already, instead of at an [address](Self::listen). Of the two settings, the
    /// last one counts.
    ///
    /// Use it if a service manager hands the socket over, or if the port must be known before there is a mesh. The socket
    /// can be in blocking mode: [`build`](Self::build) changes that. Clones of the builder share the socket.
    ///
    /// ```
    /// use std::net::TcpListener;
    /// use streamraft::NodeId;
    /// use streamraft::transport::Mesh;
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let listener = TcpListener::bind("127.0.0.1:0")?;
    /// let address = listener.local_addr()?; // the peers dial this address
    /// let mesh = Mesh::builder("orders", NodeId::new("a")?).listener(listener).build()?;
    /// assert_eq!(mesh.local_addr(), Some(address));
    /// # Ok(()) }
    /// ```
    pub fn listener(mut self, listener: TcpListener) -> Self {
        self.settings.listen = Some(Listen::On(Arc::new(listener)));
        self
    }

    /// Encrypts all connections, and checks the certificates of both sides: see [`MeshTls`]. Default: no encryption and
    /// no authentication.
    ///
    /// Set it on all nodes or on none: a node with TLS and a node without it cannot connect. The id in a certificate is
    /// what the id's `Display` writes. For another form use [`tls_named`](Self::tls_named).
    #[cfg(feature = "tls")]
    pub fn tls(self, tls: MeshTls) -> Self
    where
        I: fmt::Display + 'static,
    {
        self.tls_named(tls, I::to_string)
    }

    /// Encrypts all connections and checks the certificates of both sides, with your own names for ids: see
    /// [`MeshTls`]. `name` returns the name of an id in certificates. Different ids must have different names.
    #[cfg(feature = "tls")]
    pub fn tls_named(
        mut self,
        tls: MeshTls,
        name: impl Fn(&I) -> String + Send + Sync + 'static,
    ) -> Self {
        self.settings.tls = Some(Authenticator::new(tls, Arc::new(name)));
        self
    }

    /// Adds a peer and the address at which it listens, in any form of [`PeerAddr`].
    ///
    /// The last address for an id counts. The node's own id is ignored, so all nodes can have the same list. A running
    /// mesh gets new peers by [`Mesh::insert_peer`] and [`Mesh::set_peers`].
    ///
    /// Two ids with the same address are an error of [`build`](Self::build), even if one of them is the node's own id.
    /// With [`build_over`](Self::build_over) they are allowed, because an address can be that of a broker.
    pub fn peer(mut self, id: I, addr: impl Into<PeerAddr>) -> Self {
        self.settings.peers.push((id, addr.into()));
        self
    }

    /// Adds several peers, each like [`peer`](Self::peer).
    pub fn peers<A: Into<PeerAddr>>(mut self, peers: impl IntoIterator<Item = (I, A)>) -> Self {
        let peers = peers.into_iter().map(|(id, addr)| (id, addr.into()));
        self.settings.peers.extend(peers);
        self
    }

    /// Sets the address at which clients reach this node's service, such as `http://10.0.0.1:8080`. Default: none. The peers
    /// learn the address, so each of them can redirect clients to the [leader's service](Mesh::service_of).
    pub fn service(mut self, address: impl Into<String>) -> Self {
        self.settings.hello.service = address.into();
        self
    }

    /// Sets how many accepted connections may be in their handshake at the same time. Default 128, at least 1.
    ///
    /// A connection beyond this limit replaces the oldest silent one, which counts as
    /// [`too_many`](crate::transport::MeshStats::too_many). So strangers that connect and stay silent cannot lock out a
    /// peer, which speaks at once.
    ///
    /// With TLS, a peer speaks and then waits for an answer. Strangers can begin in the same way, and then replace the
    /// peer's connection within that round trip. So choose a number above the connections that arrive in that time. 128
    /// are enough for 400 strangers per second and a round trip of 300 ms.
    ///
    /// Each connection takes a socket and about 16 KiB, with TLS up to 100 KiB.
    pub fn max_pending(mut self, count: usize) -> Self {
        self.settings.max_pending = count;
        self
    }

    /// Sets how many strangers may be connected at the same time. Default 8.
    ///
    /// A stranger is a node that is not in this mesh's list of peers, such as a node that joins the cluster. The new node knows
    /// the addresses of the others, but they do not know the new node yet. With 0, call [`Mesh::insert_peer`] on the other nodes
    /// before the new node starts.
    ///
    /// The node drops the messages of a stranger that is not a member of its cluster. Without a secret or certificates, anybody
    /// can claim an id and take these places.
    pub fn accept_strangers(mut self, count: usize) -> Self {
        self.settings.max_strangers = count;
        self
    }

    /// Sets the maximum length of a message in bytes, for both directions. Default [`DEFAULT_MAX_FRAME_LEN`], 64 KiB.
    /// Values above 1 GiB count as 1 GiB.
    ///
    /// Set the same limit on all nodes. A longer message is not sent
    /// ([`MeshError::NotSent`](crate::transport::MeshError::NotSent)), and a peer that sends one is disconnected. A
    /// peer can make this node use a small multiple of the limit as memory.
    pub fn max_frame_len(mut self, bytes: usize) -> Self {
        self.settings.max_frame_len = bytes;
        self
    }

    /// Raises the maximum length of a message to this value, if it is lower.
    #[cfg(feature = "raft")]
    pub(crate) fn min_frame_len(mut self, bytes: usize) -> Self {
        self.settings.max_frame_len = self.settings.max_frame_len.max(bytes);
        self
    }

    /// Sets how long a new connection may take until both nodes have exchanged their hellos. This includes the lookup
    /// of a name and, with TLS, its handshake: up to four round trips. Default 2 s, from 1 ms to 1 day. A mesh from a `ReplicaConfig`
    /// allows 10 s, unless you set this.
    ///
    /// Two other things depend on it:
    /// - Two nodes that dial each other within this time keep the connection that the node with the smaller id has
    ///   dialled. Later, the newer one takes over when its peer speaks.
    /// - Closing the mesh takes at most this long.
    pub fn handshake_timeout(mut self, timeout: Duration) -> Self {
        (self.settings.handshake_timeout, self.settings.is_far) = (timeout, false);
        self
    }

    /// Gives handshakes enough time for a second each way.
    #[cfg(feature = "file")]
    pub(crate) fn for_any_distance(mut self) -> Self {
        self.settings.is_far = true;
        self
    }

    /// Sets how long a peer may be silent before its connection is dropped and dialled again. Default 5 s, from 1 ms to
    /// 1 day.
    ///
    /// An idle connection carries an empty frame (4 bytes) three times in this time, so peers without messages for each
    /// other stay connected. Set the same timeout on all nodes: a peer whose timeout is more than three times as long
    /// sends too seldom. Time in which nobody polls the mesh does not count.
    ///
    /// This is not the election timeout: failover does not wait for the idle timeout. The idle timeout finds dead
    /// connections for which the network reports no error. TCP's own keep-alive stays off.
    ///
    /// A heartbeat or a request for a vote must be answered within 1/25 of this time, 200 ms by default. Otherwise the mesh dials a
    /// second connection while it still waits on the first one. At most one per idle timeout takes over in this way. After a
    /// late answer, the peer has twice as long as that answer took.
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.settings.idle_timeout = timeout;
        self
    }

    /// Lets followers replace a leader within milliseconds if its process has ended, before its lease is over. Default: off, and
    /// they wait for the end of the lease.
    ///
    /// With this setting, you promise that only the peer's own system closes a connection. There must be no proxy, load balancer,
    /// sidecar, tunnel or NAT between two nodes. Use the setting on all nodes, because it works only between two nodes that both have
    /// it.
    ///
    /// Nodes with this setting announce each connection that they close. If a connection is closed without announcement, the
    /// peer's process has ended. A reset, a broken frame, silence or a replaced connection does not count as such an end.
    ///
    /// - **Behind a proxy** that closes the connections of a living leader, two nodes can hold a lease at the same time. This
    ///   lasts for up to one `lease_duration`. Terms stay unique, so a resource that checks [fencing tokens](crate::Token) stays
    ///   safe.
    /// - **Behind a NAT**, the same can happen. Some NATs end a connection that they give up as if the peer's process had ended. A
    ///   NAT that drops the packets or resets the connection does no harm.
    /// - **Child processes** are not covered. A child process can continue to work after the node's process has ended.
    /// - **A full socket** has no room for the announcement. Then a TCP connection is reset, and a Unix socket stays open until
    ///   the process ends.
    pub fn no_proxies(mut self) -> Self {
        self.settings.hello.announces_closing = true;
        self
    }

    /// Sets the first and the longest pause between two dials of a peer. Default 20 ms and 1 s, both from 1 ms to 1
    /// day.
    ///
    /// The first dial is immediate. Then the pause doubles from `min` to `max`, and each pause is shortened at random
    /// by up to a half. The pause starts at `min` again after a connection that has lasted for at least `max`. The same
    /// pauses apply when the mesh retries a failed listener.
    pub fn backoff(mut self, min: Duration, max: Duration) -> Self {
        self.settings.min_backoff = min;
        self.settings.max_backoff = max;
        self
    }

    /// Sets whether the stream returns errors that the mesh repairs by itself
    /// ([`MeshError::is_transient`](crate::transport::MeshError::is_transient)): lost connections and a listener that
    /// fails. Default: no. They are always counted and traced.
    pub fn report_transient(mut self, report: bool) -> Self {
        self.settings.report_transient = report;
        self
    }

    /// Sets the seed of the random part of pauses, for tests. Default: a random seed for each mesh.
    pub fn seed(mut self, seed: u64) -> Self {
        self.settings.seed = Some(seed);
        self
    }
}

impl<I: Id + Serialize + DeserializeOwned, M: Wire> MeshBuilder<I, M> {
    /// Checks the settings, binds the listener and returns the mesh. Needs no runtime.
    ///
    /// From now on the system accepts connections and queues them. Everything else happens while the mesh is polled.
    ///
    /// # Errors
    /// [`MeshBuildError`] names the setting, or the address that cannot be listened on.
    pub fn build(mut self) -> Result<Mesh<I, M>, MeshBuildError> {
        self.settings.check::<M>()?;
        self.settings.check_addresses()?;
        let sockets =
            match self.settings.listen.take() {
                None => Sockets::nowhere(),
                Some(Listen::At(address)) => system::listen(&address)
                    .map_err(|source| MeshBuildError::Bind { address, source })?,
                Some(Listen::On(listener)) => listener
                    .try_clone()
                    .and_then(system::bound)
                    .map_err(|error| MeshBuildError::Setting {
                        name: "listener",
                        value: format!("{listener:?} ({error})"),
                        rule: "a TCP socket that listens",
                    })?,
            };
        Ok(self.build_with(sockets))
    }

    /// Builds a mesh over connections of your own instead of TCP and Unix sockets: QUIC, vsock, or a simulated network.
    /// Everything else is the same, TLS included.
    ///
    /// - `incoming` is the stream of connections that others dial. Each item is a future that opens one of them. Put
    ///   slow steps, such as a QUIC handshake, into that future: it does not delay the next connection, and
    ///   [`handshake_timeout`](Self::handshake_timeout) and [`max_pending`](Self::max_pending) apply to it.
    /// - `dial` returns a future that connects to an address.
    ///
    /// ```
    /// use std::io;
    /// use std::net::Ipv4Addr;
    /// use futures::{future, stream};
    /// use streamraft::NodeId;
    /// use streamraft::transport::{Mesh, PeerAddr};
    /// use tokio::net::{TcpListener, TcpStream};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    /// let incoming = stream::unfold(listener, |listener| async move {
    ///     let accepted = listener.accept().await;
    ///     Some((accepted.map(|(socket, _)| future::ok(socket)), listener))
    /// });
    /// // Reaches only this machine.
    /// let dial = |addr: PeerAddr| async move {
    ///     match addr.as_socket_addr() {
    ///         Some(addr) if addr.ip().is_loopback() => TcpStream::connect(addr).await,
    ///         _ => Err(io::Error::new(io::ErrorKind::Unsupported, "not on this machine")),
    ///     }
    /// };
    /// let mesh = Mesh::builder("orders", NodeId::new("a")?).build_over(incoming, dial)?;
    /// # drop(mesh);
    /// # Ok(()) }
    /// ```
    ///
    /// An error in `incoming` concerns one connection if its kind is `ConnectionAborted`, `ConnectionReset`,
    /// `ConnectionRefused` or `Interrupted`. The mesh then asks for the next connection at once. It reports any other
    /// error as [`MeshError::Listen`](crate::transport::MeshError::Listen), and asks again after a pause. When
    /// `incoming` ends, the mesh continues without incoming connections.
    ///
    /// # Errors
    /// [`MeshBuildError`] names the setting. [`listen`](Self::listen) and [`listener`](Self::listener) must not be set.
    pub fn build_over<A, D, T>(
        self,
        incoming: impl Stream<Item = io::Result<A>> + Send + 'static,
        dial: impl FnMut(PeerAddr) -> D + Send + 'static,
    ) -> Result<Mesh<I, M>, MeshBuildError>
    where
        A: Future<Output = io::Result<T>> + Send + 'static,
        D: Future<Output = io::Result<T>> + Send + 'static,
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        self.settings.check::<M>()?;
        if let Some(listen) = &self.settings.listen {
            return Err(MeshBuildError::Setting {
                name: "listen",
                value: match listen {
                    Listen::At(address) => address.to_string(),
                    Listen::On(listener) => format!("{listener:?}"),
                },
                rule: "unset, because build_over gets its own incoming connections",
            });
        }
        Ok(self.build_with(Sockets::custom(incoming, dial)))
    }

    fn build_with(self, sockets: Sockets) -> Mesh<I, M> {
        let mut settings = self.settings;
        if settings.secrets().is_some_and(Secrets::allows_plain) {
            tracing::warn!(
                "this node still accepts plain text from anybody: remove `none` from its secret when all nodes have the secret"
            );
        }
        settings.hello = settings.hello.carrying::<M>();
        settings.hello.max_frame_len = u32::try_from(settings.max_frame_len).unwrap_or(u32::MAX);
        let peers = std::mem::take(&mut settings.peers);
        let seed = settings.seed.unwrap_or_else(clock::seed);
        let mut mesh = Mesh::new(settings, sockets, seed);
        for (id, addr) in peers {
            mesh.insert_peer(id, addr);
        }
        mesh
    }
}

impl<I: Id + Serialize> MeshSettings<I> {
    /// Checks that no two nodes have the same address.
    fn check_addresses(&self) -> Result<(), MeshBuildError> {
        let by_id: BTreeMap<_, _> = self.peers.iter().map(|(id, addr)| (id, addr)).collect();
        let mut by_addr = HashMap::new();
        for (id, addr) in by_id {
            if let Some(other) = by_addr.insert(addr, id) {
                return Err(MeshBuildError::SharedAddress {
                    address: addr.clone(),
                    ids: [other, id].map(|id| format!("{id:?}")),
                });
            }
        }
        Ok(())
    }

    fn check<M: Wire>(&self) -> Result<(), MeshBuildError> {
        HelloCodec::new()
            .encode(self.hello.clone().carrying::<M>(), &mut BytesMut::new())
            .map_err(|source| MeshBuildError::Hello { source })?;
        self.check_secret()?;
        #[cfg(feature = "tls")]
        if let Some(authenticator) = &self.tls {
            authenticator.check_own(&self.hello.node_id)?;
        }
        let setting = |name, value: &dyn fmt::Debug, rule| MeshBuildError::Setting {
            name,
            value: format!("{value:?}"),
            rule,
        };
        if self.max_pending == 0 {
            return Err(setting("max_pending", &self.max_pending, "at least 1"));
        }
        let times = [
            ("handshake_timeout", self.handshake_timeout),
            ("idle_timeout", self.idle_timeout),
            ("the minimum of backoff", self.min_backoff),
            ("the maximum of backoff", self.max_backoff),
        ];
        for (name, value) in times {
            if !(MIN_TIMEOUT..=MAX_TIMEOUT).contains(&value) {
                return Err(setting(name, &value, "from 1 ms to 1 day"));
            }
        }
        if self.min_backoff > self.max_backoff {
            let backoff = (self.min_backoff, self.max_backoff);
            return Err(setting(
                "backoff",
                &backoff,
                "the minimum, then the maximum",
            ));
        }
        Ok(())
    }
}

impl<I: Clone, M> Clone for MeshBuilder<I, M> {
    fn clone(&self) -> Self {
        Self {
            settings: self.settings.clone(),
            payload: PhantomData,
        }
    }
}

impl<I: fmt::Debug, M> fmt::Debug for MeshBuilder<I, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MeshBuilder").field(&self.settings).finish()
    }
}
