//! The accepting and dialing of a mesh, as streams of connections with the user's handshake.
//!
//! Absent here: messages, keep-alives, and the choice between two connections to one peer. `Connections` has those.

mod acceptor;
mod dialer;
mod socket;

use std::fmt::Display;
use std::pin::Pin;

pub use acceptor::Acceptor;
pub use dialer::{Dialer, DialerHandle};
pub use socket::PeerSocket;

/// A handshake of the user, with the text of its error.
///
/// Its type is erased for the sake of `tokio::spawn`. If it were a type parameter of the streams, rustc could not prove that an
/// `async` block with such a stream is `Send` when the handshake borrows something or fails with a `Box<dyn Error>`.
type Handshake<'a, T> = Pin<Box<dyn Future<Output = Result<T, String>> + Send + 'a>>;

fn erase<'a, T, E: Display>(
    handshake: impl Future<Output = Result<T, E>> + Send + 'a,
) -> Handshake<'a, T> {
    Box::pin(async { handshake.await.map_err(|error| error.to_string()) })
}
