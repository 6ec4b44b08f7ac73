//! Ends the wait for a node that nobody polls, as when an arm of the node's own `select!` loop awaits a request.

use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::thread::{self, ThreadId};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task;
use tokio::time::{Sleep, sleep};

use super::Deposit;
use crate::runtime::clock::Alarm;
use crate::runtime::flag::Flag;

/// A waiting caller wakes the node this often.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The caller gives up after this many checks without a poll. It counts checks and not time, because a process that was frozen has
/// had no chance to poll its node.
const MAX_CHECKS: u32 = 10;

pub(crate) const NOT_POLLED: &str = "its node is not being polled: check that the program runs it, and that no arm of the `select!` \
     loop that polls it awaits a request or blocks";

/// Why a request has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unanswered {
    /// The node has dropped the request, because it has stopped.
    Dropped,
    /// Nobody polls the node, and it will never see the request.
    Withdrawn,
    /// Nobody polls the node, which has already received the request.
    Abandoned,
}

/// Lets callers find out whether the node is being polled.
pub(super) struct Pulse {
    is_asked: Flag,
    /// How often the node has answered that flag. It answers its first poll unasked.
    beats: AtomicU64,
    creator: Caller,
    /// Provides the timer, because a caller may have no runtime, or one without timers.
    runtime: OnceLock<Handle>,
}

/// A task, or a thread that runs none, such as that of `main`.
#[derive(PartialEq, Eq)]
enum Caller {
    Task(task::Id),
    Thread(ThreadId),
}

impl Caller {
    fn current() -> Self {
        task::try_id().map_or_else(|| Self::Thread(thread::current().id()), Self::Task)
    }
}

impl Pulse {
    pub(super) fn new() -> Self {
        let is_asked = Flag::default();
        is_asked.raise();
        Self {
            is_asked,
            beats: AtomicU64::new(0),
            creator: Caller::current(),
            runtime: OnceLock::new(),
        }
    }

    #[inline]
    pub(super) fn beat(&self, cx: &Context<'_>) {
        if self.is_asked.is_raised() {
            self.answer(cx);
        }
    }

    #[cold]
    fn answer(&self, cx: &Context<'_>) {
        self.is_asked.take(cx);
        if self.beats.fetch_add(1, Ordering::Relaxed) == 0 && Alarm::default().is_available() {
            let _ = self.runtime.set(Handle::current());
        }
    }

    pub(super) fn end(&self) {
        self.is_asked.unregister();
    }

    /// The wait until the next check. `None` if neither the node nor the caller has a runtime with timers.
    fn timer(&self) -> Option<Sleep> {
        let context = self.runtime.get().map(Handle::enter);
        let has_timer = context.is_some() || Alarm::default().is_available();
        has_timer.then(|| sleep(CHECK_INTERVAL))
    }

    /// Resolves once the node has not been polled for [`MAX_CHECKS`]. Never resolves without a timer.
    async fn stopped(&self, has_admitted: &Flag) {
        let (mut seen, mut checks) = (self.beats.load(Ordering::Relaxed), 0);
        loop {
            match self.timer() {
                Some(timer) => timer.await,
                None => pending().await,
            }
            let beats = self.beats.load(Ordering::Relaxed);
            checks = if beats == seen { checks + 1 } else { 0 };
            seen = beats;
            // A program may spawn a health check and then load data for minutes before it runs the node. Only a call from the task
            // that has created the node is likely to be what keeps the node from starting.
            if checks >= MAX_CHECKS && (beats > 0 || self.creator == Caller::current()) {
                return tracing::warn!("a request has failed, because {NOT_POLLED}");
            } else if checks == MAX_CHECKS {
                tracing::warn!(
                    "a request is waiting for its node, which the program has not polled yet"
                );
            }
            self.is_asked.raise();
            // The node may have moved to another task since its last answer.
            has_admitted.raise();
        }
    }
}

impl<T> Deposit<'_, T> {
    /// Waits for the node's answer, for as long as the node is being polled.
    pub(crate) async fn answer<A>(
        &self,
        answer: &mut oneshot::Receiver<A>,
    ) -> Result<A, Unanswered> {
        let shared = &self.sender.shared;
        let mut stopped = std::pin::pin!(shared.pulse.stopped(&shared.has_admitted));
        poll_fn(|cx| {
            if let Poll::Ready(answer) = Pin::new(&mut *answer).poll(cx) {
                return Poll::Ready(answer.map_err(|_| Unanswered::Dropped));
            }
            // tokio's timer panics if the node has outlived its runtime, which then polls nothing any more.
            let polled = catch_unwind(AssertUnwindSafe(|| stopped.as_mut().poll(cx)));
            ready!(polled.unwrap_or(Poll::Ready(())));
            Poll::Ready(Err(match self.withdraw() {
                true => Unanswered::Withdrawn,
                false => Unanswered::Abandoned,
            }))
        })
        .await
    }
}
