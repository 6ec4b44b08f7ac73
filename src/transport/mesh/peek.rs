//! Looks at the first bytes of an accepted connection, and leaves them to be read by the handshake.

use std::any::Any;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::{io, mem};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::proxy_header::{ProxyHeader, precedes_node};
use super::sockets::Io;

/// Waits for the first byte. Returns whether it begins TLS, and the connection with that byte still to be read.
#[cfg(feature = "__rustls")]
pub(super) async fn begins_tls(mut io: Box<dyn Io>) -> io::Result<(bool, Box<dyn Io>)> {
    let first = tokio::io::AsyncReadExt::read_u8(&mut io).await?;
    let peeked = Peeked {
        start: BytesMut::from(&[first][..]),
        is_screening: false,
        io,
    };
    Ok((first == super::proxy_header::TLS_START, Box::new(peeked)))
}

/// Makes the first read fail with [`ProxyHeader`] if a proxy has put one before a node's bytes. Any other bytes pass unchanged.
///
/// This does not wait for the first byte, because a node without TLS sends its hello before it reads.
pub(super) fn screen(io: Box<dyn Io>) -> Box<dyn Io> {
    Box::new(Peeked {
        start: BytesMut::new(),
        is_screening: true,
        io,
    })
}

/// Removes the wrappers of this module after a handshake, so that messages do not pay for them, and a dropped connection finds
/// the TCP socket that it may have to reset.
pub(super) fn unwrap(io: &mut Box<dyn Io>) {
    #[cfg(feature = "__rustls")]
    if let Some(below) = super::key::below_accepted(&mut **io) {
        return unwrap(below);
    }
    // A handshake succeeds only if the first byte is a node's, and then no other byte has been held back.
    while let Some(peeked) = (&mut **io as &mut dyn Any).downcast_mut::<Peeked>() {
        *io = mem::replace(&mut peeked.io, Box::new(tokio::io::empty()));
    }
}

struct Peeked {
    /// The bytes that have been read from `io`, but not by the handshake.
    start: BytesMut,
    /// `start` is held back, because it may still turn out to be a PROXY header.
    is_screening: bool,
    io: Box<dyn Io>,
}

impl Peeked {
    fn poll_screened(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.is_screening {
            let mut bytes = [0; 256];
            let mut first = [0];
            // The first byte is read alone, so that no bytes of a node are left in `start` after its handshake.
            let mut read = ReadBuf::new(if self.start.is_empty() {
                &mut first
            } else {
                &mut bytes
            });
            ready!(Pin::new(&mut self.io).poll_read(cx, &mut read))?;
            self.start.extend_from_slice(read.filled());
            match precedes_node(&self.start) {
                Some(true) => return Poll::Ready(Err(io::Error::other(ProxyHeader))),
                None if !read.filled().is_empty() => {}
                _ => self.is_screening = false,
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Peeked {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_screened(cx))?;
        if self.start.is_empty() {
            return Pin::new(&mut self.io).poll_read(cx, buf);
        }
        let len = self.start.len().min(buf.remaining());
        buf.put_slice(&self.start.split_to(len));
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
