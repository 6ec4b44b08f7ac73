//! [`Payload`]: how a message waits for a slow peer.
//!
//! Absent here: the queues.

use std::fmt;
use std::hash::Hash;

/// A message that a transport can carry. Each message chooses how it is queued for a slow or disconnected peer.
///
/// A slow peer must use a bounded amount of memory and must not delay other peers. There are therefore two policies:
/// keep only the latest message per key, or keep messages in order up to a limit.
///
/// ```
/// use streamraft::transport::{Payload, Queueing};
///
/// enum Gossip {
///     /// Only the newest load matters.
///     Load(u32),
///     /// No job replaces another, and their order matters.
///     Job(Vec<u8>),
/// }
///
/// impl Payload for Gossip {
///     type Key = ();
///
///     fn queueing(&self) -> Queueing<()> {
///         match self {
///             Self::Load(_) => Queueing::Latest(()),
///             Self::Job(data) => Queueing::InOrder { bytes: data.len() },
///         }
///     }
/// }
/// ```
pub trait Payload: Sized {
    /// The key of a [`Queueing::Latest`] message. A newer message replaces the queued one with the same key. Use `()`
    /// if all messages replace each other.
    type Key: Clone + Eq + Hash + fmt::Debug;

    /// Returns how this message is queued for a slow or disconnected peer.
    fn queueing(&self) -> Queueing<Self::Key>;

    /// Returns `true` if the sender recovers from the loss of this message by itself, as a replicated log does. A
    /// [full queue](Queueing::InOrder) then drops and counts the message without a warning. The default returns `false`.
    ///
    /// A type that wraps another payload should forward this method, as it does `queueing`.
    fn is_retransmitted(&self) -> bool {
        false
    }
}

/// How a message is queued for a slow or disconnected peer. Returned by [`Payload::queueing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(
    clippy::exhaustive_enums,
    reason = "a payload chooses one of them, so a third one would be a change for every payload"
)]
pub enum Queueing<K> {
    /// Replaces a queued message with the same key. These messages are sent first, in the order in which their keys
    /// were first queued.
    Latest(K),
    /// Queues the message behind older `InOrder` messages. It is discarded if 1,024 messages are already queued, or if
    /// the queue would exceed 8 MiB. A message above 8 MiB is queued only if no other `InOrder` message is.
    ///
    /// Sending never waits, so a burst can fill the queue of a healthy peer too. The send still succeeds, but the sink
    /// counts the message as [`overflowed`](crate::transport::Router::overflowed), and logs a rate-limited warning unless
    /// the message [is retransmitted](Payload::is_retransmitted). Messages that must arrive need
    /// [their own channel](crate::transport#inside-your-own-protocol), or acknowledgements.
    InOrder {
        /// The size of the message in bytes. An estimate is enough.
        bytes: usize,
    },
}
