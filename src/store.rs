//! Persistent storage for a node's vote.
//!
//! A node must remember its term and its vote across restarts. [`VoteStore`] is the interface to such storage, and
//! [`Durable`] wraps a node so that its state is saved before any message that depends on it is sent.

mod durable;
#[cfg(feature = "file")]
mod error;
#[cfg(feature = "file")]
mod file;
#[cfg(any(feature = "file", feature = "raft-redb"))]
pub(crate) mod file_lock;
#[cfg(any(feature = "file", feature = "raft-redb"))]
pub(crate) mod files;
pub(crate) mod last_write;
mod memory;
#[cfg(feature = "file")]
mod record;

use std::pin::Pin;
use std::task::{Context, Poll};

pub use durable::Durable;
#[cfg(feature = "file")]
pub use error::FileStoreError;
#[cfg(feature = "file")]
pub use file::FileStore;
pub use memory::MemoryStore;

use crate::types::id::NodeId;
use crate::types::state::HardState;

/// Persists the latest [`HardState`] of one node across restarts, for example in a file or a database.
///
/// A node that forgets its vote can vote twice in one term, which allows two leaders in that term. A store must
/// therefore report every state that it fails to save. If its content is lost or damaged, it must fail to open rather
/// than behave like an empty store.
///
/// ```
/// use std::pin::Pin;
/// use std::task::{Context, Poll};
/// use streamraft::HardState;
/// use streamraft::store::VoteStore;
///
/// /// Battery-backed memory, for example. Saving never has to wait.
/// struct Register(Option<HardState>);
///
/// impl VoteStore for Register {
///     type Error = std::convert::Infallible;
///
///     fn poll_save(
///         mut self: Pin<&mut Self>,
///         _: &mut Context<'_>,
///         state: &HardState,
///     ) -> Poll<Result<(), Self::Error>> {
///         self.0 = Some(state.clone());
///         Poll::Ready(Ok(()))
///     }
/// }
/// ```
///
/// # The contract
/// - **One save at a time.** The caller calls [`poll_save`](Self::poll_save) with the same state until it returns
///   `Ready`. The first call starts the save, and a call after `Ready` starts a new one.
/// - **After `Ready(Ok)`**, a restarted node finds this state or a newer one, even after a power loss.
/// - **Before `Ready`**, a restarted node finds either the previous state or this one in full. It never finds a mixture
///   of the two, or no state at all.
/// - **An abandoned save** may or may not take effect, whether it was dropped or the caller moved on to another state.
///   An older save must never overwrite a newer one.
/// - **After `Ready(Err)`**, it is unknown whether the state was saved. [`Durable`] does not call the store again after
///   an error, so a store that wants to retry must do so before it returns `Ready`. While it retries, the node sends
///   nothing that depends on the unsaved state, and a leader's lease expires on its own.
///
/// In a test with a paused clock, a store that saves on its own thread races that clock, so seconds pass during a save, and the node
/// warns of a slow disk. Use [`MemoryStore`] or `tokio::task::spawn_blocking` there.
pub trait VoteStore<I = NodeId> {
    /// The error returned when a state cannot be saved.
    type Error;

    /// Attempts to save a state, replacing the previous one.
    ///
    /// If this method returns `Pending`, the store wakes the task of `cx` when another call can make progress.
    ///
    /// # Errors
    /// Returns an error if the save failed. It is then unknown whether the state was saved.
    fn poll_save(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        state: &HardState<I>,
    ) -> Poll<Result<(), Self::Error>>;
}

impl<I, S: VoteStore<I> + Unpin + ?Sized> VoteStore<I> for &mut S {
    type Error = S::Error;

    fn poll_save(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        state: &HardState<I>,
    ) -> Poll<Result<(), S::Error>> {
        Pin::new(&mut **self).poll_save(cx, state)
    }
}

impl<I, S: VoteStore<I> + Unpin + ?Sized> VoteStore<I> for Box<S> {
    type Error = S::Error;

    fn poll_save(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        state: &HardState<I>,
    ) -> Poll<Result<(), S::Error>> {
        Pin::new(&mut **self).poll_save(cx, state)
    }
}
