//! A handshake with someone who has dialled this node.
//!
//! Absent here: how many there may be.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use atomic_waker::AtomicWaker;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::context::MeshContext;
use super::handshake::{FramedSocket, Handshake, HandshakeError, Side, handshake};
use super::sockets::Opening;
use crate::codec::Wire;
use crate::id::Id;

pub(super) struct PendingHandshake<I, M> {
    handshake: Handshake<I, M>,
    progress: Arc<Progress>,
}

/// The progress of a handshake, and its waker. An attacker can keep more than a hundred handshakes waiting. So a
/// handshake is polled only after it was woken.
#[cfg_attr(test, derive(Default))]
pub(super) struct Progress {
    has_spoken: AtomicBool,
    is_woken: AtomicBool,
    /// The task that polls the mesh.
    task: AtomicWaker,
}

impl Progress {
    /// The other node has sent its complete `ClientHello`, and waits for an answer.
    #[cfg(feature = "__rustls")]
    pub(super) fn set_spoken(&self) {
        self.has_spoken.store(true, Ordering::Relaxed);
    }
}

impl Wake for Progress {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake();
    }
}

impl<I: Id + Serialize + DeserializeOwned, M: Wire> PendingHandshake<I, M> {
    pub(super) fn new(opening: Opening, mesh: &MeshContext<'_, I>) -> Self {
        let progress = Arc::new(Progress {
            has_spoken: AtomicBool::new(false),
            is_woken: AtomicBool::new(true),
            task: AtomicWaker::new(),
        });
        let side = Side::Accepting(Arc::clone(&progress));
        Self {
            handshake: handshake(opening, side, mesh.settings),
            progress,
        }
    }

    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(I, FramedSocket<M>), HandshakeError>> {
        // In this order, because a wake may come at any moment: either it is seen here, or it wakes this task.
        self.progress.task.register(cx.waker());
        if !self.progress.is_woken.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        let waker = Waker::from(Arc::clone(&self.progress));
        self.handshake
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
    }
}

impl<I, M> PendingHandshake<I, M> {
    /// Whether the other node has sent nothing of use yet.
    pub(super) fn is_silent(&self) -> bool {
        !self.progress.has_spoken.load(Ordering::Relaxed)
    }
}
