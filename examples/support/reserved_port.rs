//! Ports for nodes that are killed and started again on one machine.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use tokio::net::TcpSocket;

/// A free TCP port of this machine that stays free for one node.
///
/// Nobody else gets the port while this exists: neither a listener that asks for any port, nor a connection that needs
/// a port of its own. The node can listen on it whenever it starts. Until then, connections fail: Linux refuses them, but
/// macOS drops them, so connect with a timeout.
///
/// The trick is a socket that is bound and never listens.
#[derive(Debug)]
pub struct ReservedPort {
    address: SocketAddr,
    _socket: TcpSocket,
}

impl ReservedPort {
    /// Reserves any free port.
    ///
    /// # Errors
    /// There is no free port.
    pub fn new() -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        // Listeners of std and tokio set SO_REUSEADDR. With it here too, Linux lets them share the port. On BSD and macOS,
        // the addresses must also differ: this socket has all addresses, and the node listens on one.
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::UNSPECIFIED, 0).into())?;
        let port = socket.local_addr()?.port();
        Ok(Self {
            address: (Ipv4Addr::LOCALHOST, port).into(),
            _socket: socket,
        })
    }

    /// The address on which the node can listen.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Connects to the node. Fails within a second if the node does not listen.
    ///
    /// # Errors
    /// The connection was refused or has timed out.
    pub fn connect(&self) -> io::Result<TcpStream> {
        TcpStream::connect_timeout(&self.address, Duration::from_secs(1))
    }
}
