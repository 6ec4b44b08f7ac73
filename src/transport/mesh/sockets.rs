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
pub(super) type Connector = Box<dyn FnMut(PeerAddr, &Route) -> Opening + Send>;

/// Connects with a function of the caller instead of the system's sockets.
pub(super) fn connector<D, T>(mut dial: impl FnMut(PeerAddr) -> D + Send + 'static) -> Connector
where
    D: Future<Output = io::Result<T>> + Send + 'static,
    T: Io + 'static,
{
    Box::new(move |addr, _| opening(dial(addr)))
}
