//! [`Burst`]: keeps a stream that is always ready from starving a node in the same task.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use super::turns::Turns;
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
///
/// For the same reason, an empty input does not end a burst. Another thread can refill it while the consumer blocks on a batch.
pub(super) struct Burst {
    began_at: Instant,
    items: u32,
    /// The yields that are left in the current pause.
    yields_due: u8,
    /// Raised by the runtime after the task has yielded.
    has_yielded: Arc<Flag>,
    /// Raises `has_yielded`.
    waker: Waker,
    /// Checks the yields of a pause in which `has_yielded` is raised at once, and so proves nothing.
    turns: Option<Turns>,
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
            turns: None,
        }
    }

    /// Ready if the stream may take another item.
    pub(super) fn poll_proceed(&mut self, now: Instant, cx: &Context<'_>) -> Poll<()> {
        if self.items >= MAX_ITEMS || self.items > 0 && now - self.began_at >= MAX_DURATION {
            ready!(self.poll_pause(now, cx));
            self.items = 0;
        }
        if self.items == 0 {
            self.began_at = now;
        }
        Poll::Ready(())
    }

    /// Ready once the pause is over. The next call begins another one.
    #[cold]
    fn poll_pause(&mut self, now: Instant, cx: &Context<'_>) -> Poll<()> {
        let elapsed = now - self.began_at;
        let is_woken = self.has_yielded.lower();
        if self.yields_due == 0 {
            (self.yields_due, self.turns) = (YIELDS_PER_PAUSE, None);
        } else if is_woken && self.turns.as_mut().is_none_or(|it| it.count_poll(elapsed)) {
            self.yields_due -= 1;
            if self.yields_due == 0 {
                return Poll::Ready(());
            }
        }
        self.has_yielded.register(cx);
        // The runtime raises the flag once it has polled its timers and sockets, or at once if other threads do that. Every poll asks
        // again, because the runtime forgets the request when a call of `block_on` returns.
        let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&self.waker));
        if !self.has_yielded.is_raised() {
            self.turns = None;
        } else if self.turns.is_none() {
            self.turns = Turns::after(self.items);
        }
        Poll::Pending
    }

    pub(super) fn on_item(&mut self) {
        self.items += 1;
    }
}
