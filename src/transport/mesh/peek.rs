//! Tells TLS from plain text on an accepted connection, by its first byte.

use std::any::Any;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use super::sockets::Io;

/// The first byte of a TLS handshake. A hello in plain text begins with 0.
const HANDSHAKE: u8 = 0x16;

/// Waits for the first byte. Returns whether it begins TLS, and the connection with that byte still to be read.
pub(super) async fn begins_tls(mut io: Box<dyn Io>) -> io::Result<(bool, Box<dyn Io>)> {
    let first = Some(io.read_u8().await?);
    Ok((first == Some(HANDSHAKE), Box::new(Peeked { first, io })))
}

/// The connection that was passed to [`begins_tls`]. `None` for any other connection.
pub(super) fn below(io: &dyn Io) -> Option<&dyn Io> {
    let io: &dyn Any = io;
    Some(&*io.downcast_ref::<Peeked>()?.io)
}

struct Peeked {
    first: Option<u8>,
    io: Box<dyn Io>,
}

impl AsyncRead for Peeked {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Some(first) = self.first.take_if(|_| buf.remaining() > 0) else {
            return Pin::new(&mut self.io).poll_read(cx, buf);
        };
        buf.put_slice(&[first]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Peeked {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
