//! An address that refuses connections.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

/// A TCP port that refuses connections on every system, and that no listener gets while this value exists.
///
/// It is the local port of an outgoing connection. A port that is merely bound would not do, because macOS drops connections to it.
pub struct ClosedPort {
    connection: TcpStream,
    _peer: TcpListener,
}

impl ClosedPort {
    #[must_use]
    pub fn take() -> Self {
        let peer = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let connection = peer.local_addr().and_then(TcpStream::connect);
        Self {
            connection: connection.expect("a free port"),
            _peer: peer,
        }
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.connection.local_addr().expect("it is connected")
    }
}
