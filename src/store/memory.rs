//! A store in memory, for tests. It outlives its node, and it can stall or fail on demand.
#![expect(clippy::disallowed_types, reason = "a test shares it with its node")]

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use super::VoteStore;
use crate::types::id::{Id, NodeId};
use crate::types::state::HardState;

/// An in-memory [`VoteStore`] for tests. In production, use `FileStore` (feature `file`).
///
/// Clones share one simulated disk. Pass one clone to the node, and keep another so that you can restart the node from
/// it. A test can make the disk [stall](Self::stall) or [fail](Self::fail).
///
/// ```
/// use futures::StreamExt;
/// use streamraft::{Config, TinyRaft};
/// use streamraft::store::MemoryStore;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let disk = MemoryStore::new();
/// let mut node = TinyRaft::new(Config::new("a", ["a"])?)?.durable(disk.clone());
/// node.next().await; // a state comes out as soon as it is saved
///
/// drop(node); // a crash
/// let saved = disk.saved().expect("a state");
/// let node = TinyRaft::new(Config::new("a", ["a"])?.restore(saved))?.durable(disk);
/// # Ok(()) }
/// ```
///
/// - **Wakeups.** [`recover`](Self::recover) and [`fail`](Self::fail) wake the task that waits for a stalled disk.
/// - **Cancel safety.** A save that is dropped before it completes has no effect.
#[derive(Debug)]
pub struct MemoryStore<I = NodeId> {
    disk: Arc<Mutex<Disk<I>>>,
}

#[derive(Debug)]
struct Disk<I> {
    health: Health,
    saved: Option<HardState<I>>,
    saves: u64,
    waker: Option<Waker>,
}

#[derive(Clone, Copy, Debug)]
enum Health {
    Working,
    Stalled,
    Failing,
}

impl<I> MemoryStore<I> {
    /// Creates a store with an empty, healthy disk.
    #[must_use]
    pub fn new() -> Self {
        Self {
            disk: Arc::new(Mutex::new(Disk {
                health: Health::Working,
                saved: None,
                saves: 0,
                waker: None,
            })),
        }
    }

    /// Returns the number of saves that succeeded.
    #[must_use]
    pub fn saves(&self) -> u64 {
        self.disk().saves
    }

    /// Makes all saves stay pending until [`recover`](Self::recover) or [`fail`](Self::fail) is called.
    pub fn stall(&self) {
        self.set(Health::Stalled);
    }

    /// Makes all saves fail from now on, including a pending one. The disk keeps its content.
    pub fn fail(&self) {
        self.set(Health::Failing);
    }

    /// Makes the disk healthy again, which lets a pending save complete.
    pub fn recover(&self) {
        self.set(Health::Working);
    }

    fn set(&self, health: Health) {
        let mut disk = self.disk();
        disk.health = health;
        let waker = disk.waker.take();
        drop(disk);
        waker.into_iter().for_each(Waker::wake);
    }

    /// A lock that was poisoned by a panic is still good: no change of the disk can stop halfway.
    fn disk(&self) -> MutexGuard<'_, Disk<I>> {
        self.disk.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<I: Id> MemoryStore<I> {
    /// Returns the last saved state, from which a restarted node must be restored.
    #[must_use]
    pub fn saved(&self) -> Option<HardState<I>> {
        self.disk().saved.clone()
    }
}

impl<I: Id> VoteStore<I> for MemoryStore<I> {
    /// Returned only after [`fail`](Self::fail).
    type Error = io::Error;

    fn poll_save(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        state: &HardState<I>,
    ) -> Poll<io::Result<()>> {
        let mut disk = self.disk();
        match disk.health {
            Health::Working => {
                disk.saved = Some(state.clone());
                disk.saves = disk.saves.saturating_add(1);
                Poll::Ready(Ok(()))
            }
            Health::Failing => {
                let reason = "injected failure: MemoryStore::fail was called";
                Poll::Ready(Err(io::Error::other(reason)))
            }
            Health::Stalled => {
                disk.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl<I> Clone for MemoryStore<I> {
    fn clone(&self) -> Self {
        Self {
            disk: Arc::clone(&self.disk),
        }
    }
}

impl<I> Default for MemoryStore<I> {
    fn default() -> Self {
        Self::new()
    }
}
