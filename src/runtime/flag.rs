//! [`Flag`]: tells a task that something has happened, at the cost of a few instructions per poll.

#![allow(
    unreachable_pub,
    reason = "a method of `AsNode` returns it, and only some compilers warn"
)]

use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake};

use atomic_waker::AtomicWaker;

/// A flag that wakes one task when it is raised. As a waker, it records that the futures behind it must be polled again.
#[derive(Debug, Default)]
pub struct Flag {
    is_raised: AtomicBool,
    task: AtomicWaker,
}

impl Flag {
    pub(crate) fn raise(&self) {
        self.is_raised.store(true, Ordering::Release);
        self.task.wake();
    }

    /// Lowers the flag, and returns whether it was raised. The next [`raise`](Self::raise) wakes the task of `cx`.
    #[inline]
    pub(crate) fn take(&self, cx: &Context<'_>) -> bool {
        // Register first, or a flag that is raised between the two steps would wake nobody.
        self.register(cx);
        self.lower()
    }

    /// The next [`raise`](Self::raise) wakes the task of `cx`.
    #[inline]
    pub(crate) fn register(&self, cx: &Context<'_>) {
        self.task.register(cx.waker());
    }

    /// Lowers the flag, and returns whether it was raised.
    #[inline]
    pub(crate) fn lower(&self) -> bool {
        self.is_raised.load(Ordering::Acquire) && self.is_raised.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn is_raised(&self) -> bool {
        self.is_raised.load(Ordering::Acquire)
    }

    /// Releases the waker, which would otherwise keep its task's memory alive for as long as somebody shares this flag.
    pub(crate) fn unregister(&self) {
        self.task.take();
    }
}

/// A panic cannot leave a flag half written. The public types that hold one were unwind safe without it, and must stay so.
impl RefUnwindSafe for Flag {}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.raise();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.raise();
    }
}
