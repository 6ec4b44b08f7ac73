//! Ends the wait for a node that nobody polls, as when an arm of the node's own `select!` loop awaits a request.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use tokio::sync::oneshot;

use super::Deposit;
use crate::runtime::caller::Caller;
use crate::runtime::flag::Flag;
use crate::runtime::ticker::Ticker;

/// A waiting caller wakes the node once a second, and gives up after this many checks without a poll. It counts checks and not time,
/// because a process that was frozen has had no chance to poll its node.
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
}

impl Pulse {
    pub(super) fn new() -> Self {
        let is_asked = Flag::default();
        is_asked.raise();
        Self {
            is_asked,
            beats: AtomicU64::new(0),
            creator: Caller::current(),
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
        self.beats.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn end(&self) {
        self.is_asked.unregister();
    }

    /// Resolves once the node has not been polled for [`MAX_CHECKS`].
    async fn stopped(&self, has_admitted: &Flag) {
        let (mut seen, mut checks) = (self.beats.load(Ordering::Relaxed), 0);
        let mut ticker = Ticker::start().await;
        loop {
            ticker.tick().await;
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
            ready!(stopped.as_mut().poll(cx));
            Poll::Ready(Err(match self.withdraw() {
                true => Unanswered::Withdrawn,
                false => Unanswered::Abandoned,
            }))
        })
        .await
    }
}
