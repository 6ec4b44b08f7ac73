//! [`Burst`]: keeps a stream that is always ready from starving a node in the same task.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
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
/// An empty input does not end a burst, because another thread can refill it while the consumer blocks on a batch.
pub(super) struct Burst {
    began_at: Instant,
    items: u32,
}

impl Burst {
    pub(super) fn new() -> Self {
        Self {
            began_at: now(),
            items: 0,
        }
    }

    /// Ready if the stream may take another item. Once the burst is over, it polls `pause` with the start of that burst.
    #[inline]
    pub(super) fn poll_proceed(
        &mut self,
        now: Instant,
        pause: impl FnOnce(Instant) -> Poll<()>,
    ) -> Poll<()> {
        if self.items > 0 {
            if self.items < MAX_ITEMS && now - self.began_at < MAX_DURATION {
                return Poll::Ready(());
            }
            std::task::ready!(pause(self.began_at));
        }
        (self.began_at, self.items) = (now, 0);
        Poll::Ready(())
    }

    pub(super) fn on_item(&mut self) {
        self.items += 1;
    }
}

/// The time between two bursts of a gate.
///
/// Returning `Pending` once is not enough: `ready_chunks` and `select!` loops poll again without yielding, and tokio polls a task
/// that wakes itself dozens of times before it looks at timers and sockets. So a pause lasts until the runtime has done that.
pub(super) struct Pause {
    /// The yields that are left in the current pause.
    yields_due: u8,
    /// Raised by the runtime after the task has yielded.
    has_yielded: Arc<Flag>,
    /// Raises `has_yielded`.
    waker: Waker,
    /// `Some` where the runtime raises the flag at once, so that the flag proves nothing.
    turns: Option<Turns>,
}

impl Pause {
    pub(super) fn new() -> Self {
        let has_yielded = Arc::new(Flag::default());
        Self {
            yields_due: 0,
            waker: Waker::from(Arc::clone(&has_yielded)),
            has_yielded,
            turns: None,
        }
    }

    /// Ready once the pause is over. The next call begins another one.
    #[cold]
    pub(super) fn poll(
        &mut self,
        burst_began_at: Instant,
        now: Instant,
        cx: &Context<'_>,
    ) -> Poll<()> {
        let is_woken = self.has_yielded.lower();
        if self.yields_due == 0 {
            (self.yields_due, self.turns) = (YIELDS_PER_PAUSE, None);
        } else if is_woken && self.turns.as_mut().is_none_or(|it| it.have_passed(now)) {
            self.yields_due -= 1;
            if self.yields_due == 0 {
                return Poll::Ready(());
            }
        }
        self.has_yielded.register(cx);
        // A worker thread raises the flag once it has polled its timers and sockets. Every poll asks again, because the runtime
        // forgets the request when a call of `block_on` returns.
        let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&self.waker));
        if !self.has_yielded.is_raised() {
            self.turns = None;
        } else if self.turns.is_none() {
            self.turns = Some(Turns::since(burst_began_at + MAX_DURATION, now));
        }
        Poll::Pending
    }
}
