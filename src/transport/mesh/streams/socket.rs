//! [`PeerSocket`]: a socket that reports to the stream that has opened it.

use std::any::Any;
use std::convert::Infallible;
use std::fmt;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

use crate::transport::mesh::pending::Progress;
use crate::transport::mesh::sockets::Io;

/// The socket that an [`Acceptor`](super::Acceptor) or a [`Dialer`](super::Dialer) passes to your handshake.
///
/// Reads and writes go straight to the underlying socket. Dropping this value closes the connection, and makes the
/// `Dialer` that opened it dial again.
pub struct PeerSocket {
    io: Box<dyn Io>,
    /// Tells the acceptor that this client is not silent. `None`: bytes have arrived, or the socket was dialed.
    progress: Option<Arc<Progress>>,
    /// Its drop tells the dialer that the connection is lost.
    _guard: Option<oneshot::Sender<Infallible>>,
}

impl PeerSocket {
    pub(super) fn accepted(io: Box<dyn Io>, progress: Arc<Progress>) -> Self {
        Self {
            io,
            progress: Some(progress),
            _guard: None,
        }
    }

    /// The receiver completes when the socket is dropped.
    pub(super) fn dialed(io: Box<dyn Io>) -> (Self, oneshot::Receiver<Infallible>) {
        let (guard, dropped) = oneshot::channel();
        let socket = Self {
            io,
            progress: None,
            _guard: Some(guard),
        };
        (socket, dropped)
    }

    /// Returns the underlying socket if it has the type `T`. For example, `downcast_ref::<tokio::net::TcpStream>()`
    /// gives access to the address and the options of a TCP connection.
    #[must_use]
    pub fn downcast_ref<T: Any>(&self) -> Option<&T> {
        (&*self.io as &dyn Any).downcast_ref()
    }
}

impl AsyncRead for PeerSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        if let Some(progress) = self.progress.take_if(|_| buf.filled().len() > before) {
            progress.set_spoken();
        }
        read
    }
}

impl AsyncWrite for PeerSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

impl fmt::Debug for PeerSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerSocket").finish_non_exhaustive()
    }
}
