//! `Acceptor` and `Dialer`: on virtual time over pipes, and over TCP.

mod acceptor;
mod dialer;
mod simulated;
mod tcp;

use std::io;
use std::time::Duration;

use streamraft::transport::PeerSocket;
use tokio::io::AsyncReadExt;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// A handshake in which the other side sends its id as two bytes. It refuses the id 0.
async fn read_id(mut socket: PeerSocket) -> io::Result<(u16, PeerSocket)> {
    match socket.read_u16().await? {
        0 => Err(io::Error::other("a bad id")),
        id => Ok((id, socket)),
    }
}
