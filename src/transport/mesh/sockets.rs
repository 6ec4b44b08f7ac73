//! Where a mesh gets its connections from: one type for the system's sockets and for those of the caller.
//!
//! Absent here: what is said on a connection.

use std::any::Any;
use std::io;
use std::pin::Pin;

use futures_core::Stream;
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

/// The connections that others dial.
pub(super) type Incoming<S = Opening> = Pin<Box<dyn Stream<Item = io::Result<S>> + Send>>;

/// Begins to connect to an address.
type Dial = Box<dyn FnMut(PeerAddr, &Route) -> Opening + Send>;

pub(super) struct Sockets {
    dial: Dial,
    /// Where the sockets listen, if that is known.
    pub(super) listening_at: Option<PeerAddr>,
}

impl Sockets {
    /// The system's sockets.
    pub(super) fn system(listening_at: Option<PeerAddr>) -> Self {
        let dial = Box::new(system::dial);
        Self { dial, listening_at }
    }

    /// Sockets of the caller: see [`build_over`](crate::transport::MeshBuilder::build_over).
    pub(super) fn custom<D, T>(mut dial: impl FnMut(PeerAddr) -> D + Send + 'static) -> Self
    where
        D: Future<Output = io::Result<T>> + Send + 'static,
        T: Io + 'static,
    {
        Self {
            dial: Box::new(move |addr, _| opening(dial(addr))),
            listening_at: None,
        }
    }

    pub(super) fn dial(&mut self, addr: &PeerAddr, route: &Route) -> Opening {
        (self.dial)(addr.clone(), route)
    }
}
