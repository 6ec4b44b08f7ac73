//! [`Busy`]: counts work in progress, such as threads or `Term`s, and tells when none is left.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct Busy {
    busy: AtomicUsize,
    /// Told when the last one has ended.
    idle: Notify,
}

impl Busy {
    pub(crate) fn begin(&self) {
        self.busy.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn end(&self) {
        if self.busy.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.idle.notify_waiters();
        }
    }

    pub(crate) fn are_idle(&self) -> bool {
        self.busy.load(Ordering::Acquire) == 0
    }

    /// Waits until no work is in progress.
    pub(crate) async fn idle(&self) {
        loop {
            // Created before the look, so that no end in between is missed.
            let idle = self.idle.notified();
            if self.are_idle() {
                return;
            }
            idle.await;
        }
    }
}
