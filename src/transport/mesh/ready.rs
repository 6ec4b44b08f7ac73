//! [`ReadyQueue`]: the peers that have something to do, in the order in which they were woken.
//!
//! A mesh is polled once for every message that its node sends. If each poll visited all peers, a leader with 1,000 followers would need
//! a million visits for each heartbeat.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use atomic_waker::AtomicWaker;
use tokio::sync::{Semaphore, mpsc};

use crate::types::id::Id;

struct Shared<I> {
    /// It holds each ticket at most once, so the number of peers bounds it.
    queue: mpsc::Sender<Arc<Ticket<I>>>,
    task: AtomicWaker,
}

pub(super) struct ReadyQueue<I> {
    shared: Arc<Shared<I>>,
    woken: mpsc::Receiver<Arc<Ticket<I>>>,
}

/// One peer's place in the queue, and the waker for its sockets.
pub(super) struct Ticket<I> {
    id: I,
    is_queued: AtomicBool,
    shared: Arc<Shared<I>>,
}

impl<I: Id> ReadyQueue<I> {
    pub(super) fn new() -> Self {
        let (queue, woken) = mpsc::channel(Semaphore::MAX_PERMITS);
        let task = AtomicWaker::new();
        let shared = Arc::new(Shared { queue, task });
        Self { shared, woken }
    }

    pub(super) fn ticket(&self, id: I) -> Arc<Ticket<I>> {
        let (is_queued, shared) = (AtomicBool::new(false), Arc::clone(&self.shared));
        Arc::new(Ticket {
            id,
            is_queued,
            shared,
        })
    }

    /// Sets the task that the peers wake.
    pub(super) fn register(&self, task: &Waker) {
        self.shared.task.register(task);
    }

    pub(super) fn len(&self) -> usize {
        self.woken.len()
    }

    /// The next peer. It can be queued again from now on, so a wake during its poll is not lost.
    pub(super) fn pop(&mut self) -> Option<I> {
        let ticket = self.woken.try_recv().ok()?;
        ticket.is_queued.swap(false, Ordering::AcqRel);
        Some(ticket.id.clone())
    }
}

impl<I: Id> Ticket<I> {
    /// Queues the peer without waking the task.
    pub(super) fn enqueue(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            // It fails only after the mesh was dropped.
            let _ = self.shared.queue.try_send(Arc::clone(self));
        }
    }
}

impl<I: Id> Wake for Ticket<I> {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.enqueue();
        self.shared.task.wake();
    }
}
