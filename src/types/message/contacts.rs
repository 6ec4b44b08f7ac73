//! [`Contacts`]: a node's instruction to its own transport.

use std::fmt;
use std::sync::Arc;

/// The peers that a transport must dial, and the secrets that it may accept.
///
/// A node that discovers its peers at run time, such as a `RegisterNode`, passes a new value to its transport after
/// every change. A `Mesh` applies it automatically.
///
/// `Debug` does not show the secrets.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Contacts<I> {
    /// The peers to dial, and to redial while they are listed, each with its address.
    ///
    /// The transport must also accept connections from other peers, and must not close a connection just because its
    /// peer has left this list. A leader's list, for example, contains only a few of its followers.
    pub peers: Vec<(I, Arc<str>)>,
    /// A peer that proves knowledge of one of these secrets belongs to the service. Never send a secret itself. If a
    /// new list has no secret in common with the previous one, close the connections that the previous list admitted.
    pub secrets: Vec<u128>,
}

impl<I> Default for Contacts<I> {
    fn default() -> Self {
        Self {
            peers: Vec::new(),
            secrets: Vec::new(),
        }
    }
}

impl<I: fmt::Debug> fmt::Debug for Contacts<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Contacts")
            .field("peers", &self.peers)
            .finish_non_exhaustive()
    }
}
