//! Transports: they carry messages between nodes, and queue them while a peer is slow.
//!
//! - [`Mesh`] (feature `tcp`) suits most services: it listens, dials, and replaces connections that break.
//! - [`Router`] sends to one sink per peer, and [`Lossy`] to the one peer of a cluster of two. You open the connections
//!   yourself.
//! - [`Both`] makes one transport of a stream and a sink, such as a subscriber and a publisher.
//!
//! Every transport carries a node's messages, and any other type that implements [`Payload`]. A `Mesh` also needs
//! `Wire`.

mod backlog;
mod both;
mod keyed_queue;
pub(crate) mod lossy;
#[cfg(feature = "tcp")]
mod mesh;
pub(crate) mod outgoing;
pub(crate) mod queue;
mod router;
mod turns;

pub use crate::message::{Payload, Queueing};
pub use both::Both;
pub use lossy::Lossy;
#[cfg(all(feature = "tcp", feature = "file"))]
pub(crate) use mesh::Guard;
#[cfg(feature = "tls")]
pub use mesh::MeshTls;
#[cfg(feature = "tcp")]
pub use mesh::{Mesh, MeshBuildError, MeshBuilder, MeshError, MeshStats, PeerAddr};
pub use router::Router;

/// The version of rustls whose settings [`MeshTls::from_configs`] takes.
#[cfg(feature = "tls")]
#[doc(no_inline)]
pub use tokio_rustls::rustls;
