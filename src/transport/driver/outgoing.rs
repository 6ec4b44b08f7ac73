//! The queue for one transport that carries messages to many peers.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures_sink::Sink;

use crate::transport::keyed_queue::KeyedQueue;
use crate::transport::queue::Queue;
use crate::types::id::Id;
use crate::types::message::Payload;

/// Messages that wait for a transport, in one queue per peer. The peers take turns, so a long queue does not delay the others.
pub(super) struct Outgoing<I, M: Payload> {
    /// Only peers for which something waits. The first one has waited longest.
    waiting: KeyedQueue<I, Queue<M>>,
    /// Empty queues, at most one per peer. They keep their memory for the next messages.
    spare: Vec<Queue<M>>,
    /// When the transport first refused the message that leaves next.
    blocked_since: Option<Instant>,
    needs_flush: bool,
}

impl<I: Id, M: Payload> Outgoing<I, M> {
    pub(super) fn new() -> Self {
        Self {
            waiting: KeyedQueue::default(),
            spare: Vec::new(),
            blocked_since: None,
            needs_flush: false,
        }
    }

    /// Adds a message to the queue of its peer.
    pub(super) fn put(&mut self, (to, message): (I, M)) {
        if let Some(queue) = self.waiting.get_mut(&to) {
            queue.put(message);
        } else {
            let mut queue = self.spare.pop().unwrap_or_default();
            queue.put(message);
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
        if self.waiting.is_empty() && self.check(transport.as_mut().poll_ready(cx))?.is_ready() {
            self.needs_flush = true;
            return transport.start_send(item);
        }
        self.put(item);
        Ok(())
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
            ready!(self.check(transport.as_mut().poll_ready(cx)))?;
            // Taken only now: until the transport is ready, a newer message can still replace this one.
            if let Some(item) = self.take() {
                self.needs_flush = true;
                // This error concerns only the message that was sent.
                transport.as_mut().start_send(item)?;
            }
        }
        if self.needs_flush && flushes {
            ready!(self.check(transport.poll_flush(cx)))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Discards everything if the transport is broken, because it would be stale when the transport works again.
    fn check<E>(&mut self, polled: Poll<Result<(), E>>) -> Poll<Result<(), E>> {
        polled.map_err(|error| {
            *self = Self::new();
            error
        })
    }

    /// Records that the transport is full, and returns for how long it has refused the next message.
    pub(super) fn on_blocked(&mut self, now: Instant) -> Duration {
        if self.waiting.is_empty() {
            return Duration::ZERO;
        }
        now - *self.blocked_since.get_or_insert(now)
    }
}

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
