//! Stores that keep a node's vote across restarts: the [`VoteStore`] trait, the stores of this crate, and [`Durable`], which
//! writes to them.

mod durable;
#[cfg(feature = "file")]
mod error;
#[cfg(feature = "file")]
mod file;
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

use crate::id::NodeId;
use crate::state::HardState;

/// Keeps the newest [`HardState`] of one node across restarts, for example in a file or in a database.
///
/// A node that forgets its vote can vote twice in one term, and then two nodes can lead in that term. So a store must report a
/// state that it could not save. A store whose content is lost or damaged must fail to open, and never act like an empty store.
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
/// - **One save.** The caller calls [`poll_save`](Self::poll_save) with the same state until it is `Ready`. The first call
///   starts the save. A call after `Ready` starts another one.
/// - **`Ready(Ok)`**: a restart finds this state or a newer one, even after a power loss.
/// - **Before `Ready`**, a restart finds the previous state or this one, complete. It never finds a mixture or nothing.
/// - **A dropped save** may or may not have saved its state. The same is true if the caller continues with another state. An
///   older save must never overwrite a newer one.
/// - **`Ready(Err)`**: it is unknown whether the state was saved. [`Durable`] does not call again after an error. A store that
///   wants to retry must do so before it returns `Ready`. During that time nothing unsaved leaves the node, and a leader's lease
///   runs out by itself.
pub trait VoteStore<I = NodeId> {
    /// The reason why a state could not be saved.
    type Error;

    /// Saves a state in place of the previous one. After `Pending`, the store wakes the task of `cx` when another call can make
    /// progress.
    ///
    /// # Errors
    /// It is unknown whether the state was saved.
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
