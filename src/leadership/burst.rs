//! [`Burst`]: keeps a stream that is always ready from starving a node in the same task.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use tokio::task::coop::has_budget_remaining;

use crate::runtime::clock::now;
use crate::runtime::flag::Flag;

/// How long a burst may last. A count alone would let a consumer with slow items block its task for longer than a lease.
const MAX_DURATION: Duration = Duration::from_millis(1);

/// How many items a burst may have. This limit also holds on a paused clock.
const MAX_ITEMS: u32 = 1_024;

/// How often the task must yield between two bursts. A burst can use up tokio's budget, and a node that is polled after the consumer
/// then finds all its sockets blocked. The second yield gives that node a whole turn with a fresh budget.
const YIELDS_PER_PAUSE: u8 = 2;

/// Limits the items that a stream takes in a row.
///
/// Returning `Pending` once is not enough: `ready_chunks` and `select!` loops poll again without yielding, and tokio polls a task
/// that wakes itself dozens of times before it looks at timers and sockets. So a pause lasts until the runtime has done that.
pub(super) struct Burst {
    began_at: Instant,
    items: u32,
    /// The yields that are left in the current pause.
    yields_due: u8,
    /// Raised by the runtime after the task has yielded.
    has_yielded: Arc<Flag>,
    /// Raises `has_yielded`.
    waker: Waker,
}

impl Burst {
    pub(super) fn new() -> Self {
        let has_yielded = Arc::new(Flag::default());
        Self {
            began_at: now(),
            items: 0,
            yields_due: 0,
            waker: Waker::from(Arc::clone(&has_yielded)),
            has_yielded,
        }
    }

    /// Ready if the stream may take another item.
    pub(super) fn poll_proceed(&mut self, cx: &Context<'_>) -> Poll<()> {
        let now = now();
        if self.has_yielded.lower() {
            self.items = 0;
            self.yields_due = self.yields_due.saturating_sub(1);
        }
        if self.items == 0 {
            self.began_at = now;
        } else if self.items >= MAX_ITEMS || now - self.began_at >= MAX_DURATION {
            (self.items, self.yields_due) = (0, YIELDS_PER_PAUSE);
        }
        if self.yields_due == 0 {
            return Poll::Ready(());
        }
        self.has_yielded.register(cx);
        // Every poll asks again, because the runtime forgets the request when a call of `block_on` returns.
        self.watch_for_yield();
        Poll::Pending
    }

    pub(super) fn on_item(&mut self) {
        self.items += 1;
    }

    /// The input has no item. If the task now yields, the next item begins a new burst without a pause.
    pub(super) fn on_pending(&self) {
        // Without budget, even a full channel returns `Pending`, and the node has not had its turn.
        if self.items > 0 && has_budget_remaining() {
            self.watch_for_yield();
        }
    }

    /// Has the runtime raise `has_yielded` once it has polled its timers and sockets. Outside tokio, the flag is raised at once.
    fn watch_for_yield(&self) {
        let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&self.waker));
    }
}
