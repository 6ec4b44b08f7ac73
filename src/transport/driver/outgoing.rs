//! The queue for one transport that carries messages to many peers.
//!
//! An error of `poll_ready` or `poll_flush` is ambiguous. The whole transport may be down, or it may be reporting that an earlier
//! message to one peer has failed, as `with`, `buffer` and `split` do. So each message that was sent accounts for one error. Only a
//! transport that returns more errors than that counts as down.

use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use futures_sink::Sink;

use crate::transport::keyed_queue::KeyedQueue;
use crate::transport::queue::Queue;
use crate::types::id::Id;
use crate::types::message::Payload;

/// How many messages can still account for an error after a successful flush. A client may learn only later that they have failed.
const MAX_LATE_ERRORS: u16 = 32;

/// Messages that wait for a transport, in one queue per peer. The peers take turns, so a long queue does not delay the others.
pub(super) struct Outgoing<I, M: Payload> {
    /// Only peers for which something waits. The first one has waited longest.
    waiting: KeyedQueue<I, Queue<M>>,
    /// Empty queues, at most one per peer. They keep their memory for the next messages.
    spare: Vec<Queue<M>>,
    /// When the transport first refused the message that leaves next.
    blocked_since: Option<Instant>,
    needs_flush: bool,
    /// How many more errors the messages that were sent can account for.
    error_budget: u16,
    /// An error was returned, and neither a send nor a flush has succeeded since.
    is_retrying: bool,
    /// `poll_ready` or `poll_flush` has failed before.
    has_failed: bool,
    /// The newest message hands leadership over, so it may be the node's last.
    pub(super) may_be_ending: bool,
}

impl<I: Id, M: Payload> Outgoing<I, M> {
    pub(super) fn new() -> Self {
        Self {
            waiting: KeyedQueue::default(),
            spare: Vec::new(),
            blocked_since: None,
            needs_flush: false,
            error_budget: 0,
            is_retrying: false,
            has_failed: false,
            may_be_ending: false,
        }
    }

    /// Adds a message to the queue of its peer.
    ///
    /// An overflow needs no warning here. Drivers carry only the messages of this crate's nodes, of which only the log's can overflow,
    /// and those are retransmitted.
    pub(super) fn put(&mut self, (to, message): (I, M)) {
        if let Some(queue) = self.waiting.get_mut(&to) {
            let _ = queue.put(message);
        } else {
            let mut queue = self.spare.pop().unwrap_or_default();
            let _ = queue.put(message);
            self.waiting.put(to, queue);
        }
    }

    fn take(&mut self) -> Option<(I, M)> {
        let (to, mut queue) = self.waiting.pop()?;
        self.blocked_since = None;
        let message = queue.take();
        if queue.is_empty() {
            self.spare.push(queue);
        } else {
            self.waiting.put(to.clone(), queue);
        }
        Some((to, message?))
    }

    /// Like `put`, but skips the queues if nothing waits and the transport is ready.
    pub(super) fn offer<T: Sink<(I, M)>>(
        &mut self,
        mut transport: Pin<&mut T>,
        cx: &mut Context<'_>,
        item: (I, M),
    ) -> Result<(), T::Error> {
        let mut polled = Poll::Pending;
        if self.waiting.is_empty() {
            polled = transport.as_mut().poll_ready(cx);
        }
        if let Poll::Ready(Ok(())) = polled {
            return self.start_send(transport, item);
        }
        self.put(item);
        match polled {
            Poll::Ready(Err(error)) => self.on_error(error),
            _ => Ok(()),
        }
    }

    /// An error concerns only one message, so the queues stay as they are.
    fn start_send<T: Sink<(I, M)>>(
        &mut self,
        transport: Pin<&mut T>,
        item: (I, M),
    ) -> Result<(), T::Error> {
        (self.needs_flush, self.is_retrying) = (true, false);
        self.error_budget = self.error_budget.saturating_add(1);
        transport.start_send(item)
    }

    /// Moves everything that waits into the transport, then flushes it if `flushes` is set. Ready: nothing is left to do.
    ///
    /// The transport is asked for room only for a message that exists, because it may reserve that room in a channel that it shares.
    pub(super) fn poll_send<T: Sink<(I, M)>>(
        &mut self,
        mut transport: Pin<&mut T>,
        cx: &mut Context<'_>,
        flushes: bool,
    ) -> Poll<Result<(), T::Error>> {
        while !self.waiting.is_empty() {
            if let Err(error) = ready!(transport.as_mut().poll_ready(cx)) {
                self.on_error(error)?;
            } else if let Some(item) = self.take() {
                // Taken only now: until the transport is ready, a newer message can still replace this one.
                self.start_send(transport.as_mut(), item)?;
            }
        }
        // A flush that fails can leave messages to other peers in the transport's buffer.
        while self.needs_flush && flushes {
            if let Err(error) = ready!(transport.as_mut().poll_flush(cx)) {
                self.on_error(error)?;
            } else {
                (self.needs_flush, self.is_retrying) = (false, false);
                self.error_budget = self.error_budget.min(MAX_LATE_ERRORS);
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Handles an error of `poll_ready` or `poll_flush`. Returns only the first of consecutive errors, so that the retries do not
    /// flood the owner.
    #[cold]
    fn on_error<E>(&mut self, error: E) -> Result<(), E> {
        let is_repeat = mem::replace(&mut self.is_retrying, true);
        // A program that shuts down often closes its transport first, and some sinks panic if they are polled after an error.
        let is_shutdown = self.may_be_ending && !self.has_failed;
        match self.error_budget.checked_sub(1) {
            Some(left) if !is_shutdown => self.error_budget = left,
            // The transport is down. Its messages would be stale by the time it works again.
            _ => *self = Self::new(),
        }
        self.has_failed = true;
        if is_repeat { Ok(()) } else { Err(error) }
    }

    /// Discards what waits, and sends as many of these messages as the transport accepts right now.
    pub(super) fn send_last<T: Sink<(I, M)>>(
        &mut self,
        mut transport: Pin<&mut T>,
        items: Vec<(I, M)>,
    ) {
        let cx = &mut Context::from_waker(Waker::noop());
        self.waiting = KeyedQueue::default();
        self.may_be_ending = true;
        items.into_iter().for_each(|item| self.put(item));
        while let Poll::Ready(Err(_)) = self.poll_send(transport.as_mut(), cx, false) {}
        // Messages that have not fitted must not hold up the flush of the others.
        self.waiting = KeyedQueue::default();
        while let Poll::Ready(Err(_)) = self.poll_send(transport.as_mut(), cx, true) {}
    }

    /// Records that the transport is full, and returns for how long it has refused the next message.
    pub(super) fn on_blocked(&mut self, now: Instant) -> Duration {
        if self.waiting.is_empty() {
            return Duration::ZERO;
        }
        now - *self.blocked_since.get_or_insert(now)
    }
}

#[cfg(feature = "groups")]
#[cfg(test)]
mod tests {
    use std::iter;

    use allocation_counter::measure;

    use super::*;
    use crate::{MembershipVersion, Message, MessageKind};

    fn heartbeat(round: u64) -> Message<u64> {
        let succession = None;
        Message::new(
            1,
            MembershipVersion::new(0, 1),
            MessageKind::Heartbeat {
                round,
                succession,
                lease_ms: 0,
            },
        )
    }

    #[test]
    fn a_long_queue_for_one_peer_does_not_delay_the_others() {
        let mut outgoing = Outgoing::<u64, (u64, Message<u64>)>::new();
        for (peer, groups) in [(1, 4), (2, 1), (3, 2)] {
            for group in 0..groups {
                outgoing.put((peer, (group, heartbeat(1))));
                outgoing.put((peer, (group, heartbeat(2))));
            }
        }
        let sent: Vec<_> = iter::from_fn(|| outgoing.take()).collect();
        let order = [(1, 0), (2, 0), (3, 0), (1, 1), (3, 1), (1, 2), (1, 3)];
        assert_eq!(sent, order.map(|(to, group)| (to, (group, heartbeat(2)))));
    }

    #[test]
    fn sending_allocates_nothing_after_the_first_round() {
        let mut outgoing = Outgoing::<u64, Message<u64>>::new();
        let mut round = |round| {
            for peer in 0..100 {
                outgoing.put((peer, heartbeat(round)));
            }
            assert_eq!(iter::from_fn(|| outgoing.take()).count(), 100);
        };
        round(0);
        assert_eq!(measure(|| (1..10).for_each(round)).count_total, 0);
    }
}
