//! [`ConnectionError`]: why a peer has no connection.

use std::time::Duration;
use std::{error, fmt};

use crate::codec::CodecError;
use crate::types::error::debug_as_display;
use crate::types::id::NodeId;

/// The reason why [`Connections`](super::Connections) no longer has a connection to a peer. It is reported once, so keep redialing that
/// [`peer`](Self::peer) as a `Dialer` does, or wait for it to dial.
///
/// `E` is the error of the connection's codec.
#[non_exhaustive]
pub enum ConnectionError<I = NodeId, E = CodecError> {
    /// The peer has closed the connection, for example because its process has exited.
    Closed {
        /// The peer.
        peer: I,
    },
    /// Nothing arrived for the idle timeout, not even a keep-alive.
    Silent {
        /// The peer.
        peer: I,
        /// The [idle timeout](super::Connections::idle_timeout).
        idle_timeout: Duration,
    },
    /// Reading or writing failed.
    Broken {
        /// The peer.
        peer: I,
        /// The error of the connection.
        source: E,
    },
    /// A new connection was dropped, because too many other peers are connected.
    TooManyPeers {
        /// The peer.
        peer: I,
        /// The [limit](super::Connections::max_peers).
        max_peers: usize,
    },
}

impl<I, E> ConnectionError<I, E> {
    /// Returns the peer that has no connection.
    pub const fn peer(&self) -> &I {
        match self {
            Self::Closed { peer }
            | Self::Silent { peer, .. }
            | Self::Broken { peer, .. }
            | Self::TooManyPeers { peer, .. } => peer,
        }
    }
}

impl<I: fmt::Debug, E: fmt::Display> fmt::Display for ConnectionError<I, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed { peer } => write!(f, "{peer:?} has closed its connection"),
            Self::Silent { peer, idle_timeout } => write!(
                f,
                "lost the connection with {peer:?}: nothing arrived for {idle_timeout:?}"
            ),
            Self::Broken { peer, source } => {
                write!(f, "lost the connection with {peer:?}: {source}")
            }
            Self::TooManyPeers { peer, max_peers } => write!(
                f,
                "dropped a connection with {peer:?}, because {max_peers} peers are connected: raise max_peers, or admit only the \
                 nodes of this cluster"
            ),
        }
    }
}

debug_as_display!(ConnectionError<I: fmt::Debug, E: fmt::Display>);

impl<I: fmt::Debug, E: fmt::Display> error::Error for ConnectionError<I, E> {}
