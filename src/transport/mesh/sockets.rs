//! Where a mesh gets its connections from: one type for the system's sockets and for those of the caller.
//!
//! Absent here: what is said on a connection.

use std::any::Any;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use futures_util::TryStreamExt;
use tokio::io::{AsyncRead, AsyncWrite};

use super::addr::PeerAddr;
use super::route::Route;
use super::system;

/// An open connection.
pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin + Any {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + Any> Io for T {}

/// A connection that is being opened.
pub(super) type Opening = Pin<Box<dyn Future<Output = io::Result<Box<dyn Io>>> + Send>>;

pub(super) fn opening<F, T>(connection: F) -> Opening
where
    F: Future<Output = io::Result<T>> + Send + 'static,
    T: Io + 'static,
{
    Box::pin(async move {
        let io: Box<dyn Io> = Box::new(connection.await?);
        Ok(io)
    })
}

/// Begins to connect to an address.
type Dial = Box<dyn FnMut(PeerAddr, &Route) -> Opening + Send>;

pub(super) struct Sockets {
    /// Connections that others dial. `None`: nobody can.
    incoming: Option<Pin<Box<dyn Stream<Item = io::Result<Opening>> + Send>>>,
    dial: Dial,
    /// Where the sockets listen, if that is known.
    pub(super) listening_at: Option<PeerAddr>,
}

impl Sockets {
    /// The system's sockets, without a listener.
    pub(super) fn nowhere() -> Self {
        Self {
            incoming: None,
            dial: Box::new(system::dial),
            listening_at: None,
        }
    }

    /// The system's sockets, with a listener at this address.
    pub(super) fn listening(
        listener: impl Stream<Item = io::Result<Opening>> + Send + 'static,
        at: PeerAddr,
    ) -> Self {
        Self {
            incoming: Some(Box::pin(listener)),
            listening_at: Some(at),
            ..Self::nowhere()
        }
    }

    /// Sockets of the caller: see [`build_over`](crate::transport::MeshBuilder::build_over).
    pub(super) fn custom<A, D, T>(
        incoming: impl Stream<Item = io::Result<A>> + Send + 'static,
        mut dial: impl FnMut(PeerAddr) -> D + Send + 'static,
    ) -> Self
    where
        A: Future<Output = io::Result<T>> + Send + 'static,
        D: Future<Output = io::Result<T>> + Send + 'static,
        T: Io + 'static,
    {
        Self {
            incoming: Some(Box::pin(incoming.map_ok(opening))),
            dial: Box::new(move |addr, _| opening(dial(addr))),
            listening_at: None,
        }
    }

    pub(super) fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Opening>> {
        if let Some(incoming) = &mut self.incoming {
            if let Some(accepted) = ready!(incoming.as_mut().poll_next(cx)) {
                return Poll::Ready(accepted);
            }
            self.incoming = None;
        }
        Poll::Pending
    }

    pub(super) fn dial(&mut self, addr: &PeerAddr, route: &Route) -> Opening {
        (self.dial)(addr.clone(), route)
    }
}
