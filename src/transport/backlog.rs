//! Moves waiting messages into a sink.
//!
//! Absent here: which messages wait, and in which order they leave.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_sink::Sink;

/// Messages that wait for a sink.
pub(super) trait SendQueue: Default {
    type Message;

    fn is_empty(&self) -> bool;

    /// Takes the message that leaves next. `None`: nothing waits.
    fn take(&mut self) -> Option<Self::Message>;
}

/// Messages that wait for a sink, and whether the sink must be flushed.
#[derive(Debug, Default)]
pub(super) struct Backlog<Q> {
    pub(super) queue: Q,
    needs_flush: bool,
}

impl<Q: SendQueue> Backlog<Q> {
    /// Moves everything that waits into the sink, then flushes it if `flushes` is set. Ready: nothing is left to do.
    ///
    /// If the sink breaks, everything that waits is discarded: it would be stale when the sink works again. An error of
    /// `start_send` concerns only the message that was sent.
    pub(super) fn poll_send<S: Sink<Q::Message>>(
        &mut self,
        mut sink: Pin<&mut S>,
        cx: &mut Context<'_>,
        flushes: bool,
    ) -> Poll<Result<(), S::Error>> {
        while !self.queue.is_empty() {
            if let Err(error) = ready!(sink.as_mut().poll_ready(cx)) {
                *self = Self::default();
                return Poll::Ready(Err(error));
            }
            // Taken only now: until the sink is ready, a newer message can still replace this one.
            if let Some(message) = self.queue.take() {
                self.start_send(sink.as_mut(), message)?;
            }
        }
        if self.needs_flush && flushes {
            if let Err(error) = ready!(sink.poll_flush(cx)) {
                *self = Self::default();
                return Poll::Ready(Err(error));
            }
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Gives a message to a sink that is ready, and remembers to flush it.
    pub(super) fn start_send<S: Sink<Q::Message>>(
        &mut self,
        sink: Pin<&mut S>,
        message: Q::Message,
    ) -> Result<(), S::Error> {
        self.needs_flush = true;
        sink.start_send(message)
    }

    /// The sink was replaced. What waits is for the new one, which has nothing to flush yet.
    pub(super) fn change_sink(&mut self) {
        self.needs_flush = false;
    }
}
