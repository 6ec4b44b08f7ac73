//! The system's sockets: TCP, and Unix sockets on Unix.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV6};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use futures_util::{TryStreamExt, stream};
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
#[cfg(unix)]
use tokio::net::{UnixListener, UnixStream};

use super::addr::{AddrKind, PeerAddr};
use super::error::MeshBuildError;
use super::route::{self, Route};
use super::sockets::{Incoming, Opening, opening};
#[cfg(unix)]
use super::unix;

/// Where to listen.
#[derive(Clone, Debug)]
pub(super) enum Listen {
    At(PeerAddr),
    /// Shared, since a builder can be cloned.
    On(Arc<std::net::TcpListener>),
}

impl Listen {
    pub(super) fn bind(self) -> Result<(Incoming, PeerAddr), MeshBuildError> {
        match self {
            Self::At(address) => {
                listen(&address).map_err(|source| MeshBuildError::Bind { address, source })
            }
            Self::On(listener) => {
                let bound = listener.try_clone().and_then(bound);
                bound.map_err(|error| MeshBuildError::Setting {
                    name: "listener",
                    value: format!("{listener:?} ({error})"),
                    rule: "a listening TCP socket",
                })
            }
        }
    }
}

/// Binds a listener, and returns it with its address.
pub(super) fn listen(addr: &PeerAddr) -> io::Result<(Incoming, PeerAddr)> {
    match &addr.0 {
        AddrKind::Socket(SocketAddr::V6(addr)) if addr.ip().is_unspecified() => {
            bound(listen_everywhere(*addr)?)
        }
        AddrKind::Socket(addr) => bound(std::net::TcpListener::bind(addr)?),
        AddrKind::Name(name) => bound(listen_at_name(name)?),
        #[cfg(unix)]
        AddrKind::Unix(path) => {
            let (listener, file) = unix::bind(path)?;
            // The fields of a tuple are dropped in order, so the file is removed before the listener is closed. Until then no other
            // file has its inode.
            let listener = incoming(
                (file, listener),
                |(file, listener)| Ok((file, UnixListener::from_std(listener)?)),
                |(_, listener), cx| {
                    let (socket, _) = ready!(listener.poll_accept(cx))?;
                    Poll::Ready(Ok(opening(async move { Ok(socket) })))
                },
            );
            Ok((Box::pin(listener), addr.clone()))
        }
    }
}

/// Listens at `HOST:PORT`. If the text does not resolve, the error says how to correct it.
pub(crate) fn listen_at_name(name: &str) -> io::Result<std::net::TcpListener> {
    let addrs = route::resolve(name).map_err(|error| {
        let remedy = if PeerAddr::from(name).is_malformed() {
            format!("write {name:?} as HOST:PORT, such as [::]:7001")
        } else {
            "correct the host name, or listen on [::]".to_owned()
        };
        io::Error::new(error.kind(), format!("{error}: {remedy}"))
    })?;
    std::net::TcpListener::bind(&*addrs)
}

/// Listens on all IPv6 and IPv4 addresses. Some systems would take IPv6 alone, and some have only IPv4.
pub(crate) fn listen_everywhere(addr: SocketAddrV6) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None);
    let Some(socket) = socket
        .ok()
        .filter(|socket| socket.set_only_v6(false).is_ok())
    else {
        return std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, addr.port()));
    };
    // As the standard library does: a restarted process gets the port of the one before.
    #[cfg(unix)]
    socket.set_reuse_address(true)?;
    socket.bind(&addr.into())?;
    socket.listen(1024)?;
    Ok(socket.into())
}

/// Listens on a TCP socket that is bound already.
fn bound(listener: std::net::TcpListener) -> io::Result<(Incoming, PeerAddr)> {
    listener.set_nonblocking(true)?;
    let at = listener.local_addr()?.into();
    let listener = incoming(listener, TcpListener::from_std, |listener, cx| {
        let (socket, _) = ready!(listener.poll_accept(cx))?;
        Poll::Ready(Ok(opening(async move { without_delay(socket) })))
    });
    Ok((Box::pin(listener), at))
}

/// Dials a peer.
pub(super) fn dial(addr: PeerAddr, route: &Route) -> Opening {
    let connect = |addr: SocketAddr| async move { without_delay(TcpStream::connect(addr).await?) };
    match addr.0 {
        AddrKind::Socket(addr) => opening(connect(addr)),
        AddrKind::Name(name) => {
            let look_up = || route::look_up(name);
            opening(route::dial(route.clone(), look_up, connect))
        }
        #[cfg(unix)]
        AddrKind::Unix(path) => opening(UnixStream::connect(path)),
    }
}

/// The maximum number of unsent bytes in a socket. The rest waits in the queue of the peer, where heartbeats overtake it.
#[cfg(any(target_os = "linux", target_os = "android"))]
const MAX_UNSENT: u32 = 128 << 10;

/// Makes a socket send heartbeats at once: turns off Nagle's algorithm, and limits the bytes that wait in the socket.
///
/// Without the limit, the system buffers megabytes. On a slow link, a heartbeat after them would come too late.
pub(super) fn without_delay(socket: TcpStream) -> io::Result<TcpStream> {
    socket.set_nodelay(true)?;
    #[cfg(any(target_os = "linux", target_os = "android"))]
    socket2::SockRef::from(&socket).set_tcp_notsent_lowat(MAX_UNSENT)?;
    Ok(socket)
}

/// A stream of connections that others dial.
///
/// A listener is bound when the mesh is built, and joins the runtime at the first poll: before that there may be no
/// runtime. If the runtime refuses the listener, the stream ends after that error.
fn incoming<B, L>(
    bound: B,
    join_runtime: fn(B) -> io::Result<L>,
    poll_accept: fn(&L, &mut Context<'_>) -> Poll<io::Result<Opening>>,
) -> impl Stream<Item = io::Result<Opening>> {
    let joined = stream::once(async move { join_runtime(bound) });
    let accept = move |listener| stream::poll_fn(move |cx| poll_accept(&listener, cx).map(Some));
    joined.map_ok(accept).try_flatten()
}
