//! Limits how long a stopped node waits for its disk.
//!
//! Ending earlier is as safe as a crash: nothing that depends on the write has left the node.

use std::panic::AssertUnwindSafe;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;

use crate::runtime::clock::{Alarm, now};

/// Long enough for a slow disk to finish, so that the store can be reopened immediately.
const PATIENCE: Duration = Duration::from_secs(3);

/// The wait of a stopped node for its last write. The timer has no state that a panic could break.
#[derive(Debug, Default)]
pub(crate) struct LastWrite {
    until: Option<Instant>,
    alarm: AssertUnwindSafe<Alarm>,
}

impl LastWrite {
    /// Ready when the node must end without the write. The first call begins the wait.
    #[cold]
    pub(crate) fn poll_overdue(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // A node can be dropped outside a runtime, where a timer would panic.
        if Handle::try_current().is_err() {
            return Poll::Pending;
        }
        let until = *self.until.get_or_insert_with(|| now() + PATIENCE);
        ready!(self.alarm.poll(until, cx));
        tracing::warn!(
            "the disk is still busy {PATIENCE:?} after the node was stopped: shutting down without waiting for the last write"
        );
        Poll::Ready(())
    }
}
