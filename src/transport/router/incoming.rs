//! The user's stream of connections, which must not starve the rest of its task.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use tokio::task::coop::has_budget_remaining;
use tokio::time::{Sleep, sleep};

/// How long a stream is not polled after it has used up the task's budget.
const PAUSE: Duration = Duration::from_millis(10);

/// Pauses a stream that uses up tokio's budget.
///
/// A stream that skips the errors of `accept` does so in every poll while the process has no free file descriptors. Every
/// socket and timer that the task polls afterwards returns `Pending`. Polling the peers first would not be enough, because the
/// node and its writes usually share the task, and the task would still spin.
pub(super) struct Incoming<C> {
    /// Boxed, so that a `select!` loop needs no `pin!` for a stream of `async` blocks.
    stream: Pin<Box<C>>,
    state: State,
}

/// ```text
///   Running ── the stream uses up the budget ──▶ Exhausted ── a new budget ──▶ Paused ── the timer fires ──▶ Running
/// ```
enum State {
    Running,
    /// The pause starts only with the next budget. On an overloaded runtime, it could otherwise be over before the task runs
    /// again, and the stream would get every budget.
    Exhausted,
    Paused(Pin<Box<Sleep>>),
}

impl<C: Stream> Incoming<C> {
    pub(super) fn new(stream: C) -> Self {
        Self {
            stream: Box::pin(stream),
            state: State::Running,
        }
    }

    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<C::Item>> {
        let had_budget = has_budget_remaining();
        if matches!(self.state, State::Exhausted) {
            if !had_budget {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            self.state = State::Paused(Box::pin(sleep(PAUSE)));
        }
        if let State::Paused(timer) = &mut self.state {
            ready!(timer.as_mut().poll(cx));
            self.state = State::Running;
        }
        let next = self.stream.as_mut().poll_next(cx);
        if had_budget && !has_budget_remaining() {
            self.state = State::Exhausted;
        }
        next
    }
}
