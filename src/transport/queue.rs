//! The queue for one peer whose connection is slow or missing. It decides which messages are kept and which are discarded.

use std::collections::VecDeque;
use std::fmt;

use super::keyed_queue::KeyedQueue;
use crate::types::message::{Payload, Queueing};

/// How many messages can wait in order for one peer.
pub(super) const MAX_COUNT: usize = 1_024;

/// How many bytes can wait in order for one peer.
pub(super) const MAX_BYTES: usize = 8 << 20;

/// A message was dropped because its queue was full.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Overflow {
    pub(super) is_retransmitted: bool,
}

impl Overflow {
    pub(super) fn of(message: &impl Payload) -> Self {
        let is_retransmitted = message.is_retransmitted();
        Self { is_retransmitted }
    }
}

/// The messages that wait for one peer.
pub(crate) struct Queue<M: Payload> {
    latest: KeyedQueue<M::Key, M>,
    /// Each message with its size.
    in_order: VecDeque<(usize, M)>,
    /// The sum of the sizes.
    bytes: usize,
}

impl<M: Payload> Queue<M> {
    /// Adds a message. It may replace an older one, or be discarded.
    pub(crate) fn put(&mut self, message: M) -> Result<(), Overflow> {
        match message.queueing() {
            Queueing::Latest(key) => self.latest.put(key, message),
            Queueing::InOrder { bytes } if self.has_room(bytes) => {
                self.bytes += bytes;
                self.in_order.push_back((bytes, message));
            }
            Queueing::InOrder { .. } => return Err(Overflow::of(&message)),
        }
        Ok(())
    }

    fn has_room(&self, bytes: usize) -> bool {
        let sum = self.bytes.saturating_add(bytes);
        self.in_order.is_empty() || (self.in_order.len() < MAX_COUNT && sum <= MAX_BYTES)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.latest.is_empty() && self.in_order.is_empty()
    }

    /// Takes the message that leaves next.
    pub(crate) fn take(&mut self) -> Option<M> {
        if let Some((_, message)) = self.latest.pop() {
            return Some(message);
        }
        let (bytes, message) = self.in_order.pop_front()?;
        self.bytes -= bytes;
        Some(message)
    }
}

impl<M: Payload> Default for Queue<M> {
    fn default() -> Self {
        Self {
            latest: KeyedQueue::default(),
            in_order: VecDeque::new(),
            bytes: 0,
        }
    }
}

impl<M: Payload> fmt::Debug for Queue<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue")
            .field("latest", &self.latest.len())
            .field("in_order", &self.in_order.len())
            .field("bytes", &self.bytes)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Debug, PartialEq)]
    enum Say {
        Load(u8, u32),
        Job(usize),
    }

    impl Payload for Say {
        type Key = u8;

        fn queueing(&self) -> Queueing<u8> {
            match self {
                Self::Load(of, _) => Queueing::Latest(*of),
                Self::Job(bytes) => Queueing::InOrder { bytes: *bytes },
            }
        }
    }

    fn after(put: impl IntoIterator<Item = Say>) -> Vec<Say> {
        let mut queue = Queue::default();
        put.into_iter().for_each(|message| _ = queue.put(message));
        let left = std::iter::from_fn(|| {
            let is_empty = queue.is_empty();
            let message = queue.take();
            assert_eq!(is_empty, message.is_none());
            message
        });
        left.collect()
    }

    #[test]
    fn the_latest_message_per_key_is_sent_before_ordered_messages() {
        use Say::{Job, Load};
        let put = [Job(1), Load(7, 1), Load(3, 1), Job(2), Load(7, 2)];
        assert_eq!(after(put), [Load(7, 2), Load(3, 1), Job(1), Job(2)]);
    }

    #[test]
    fn a_frequently_updated_key_does_not_delay_the_others() {
        let mut queue = Queue::default();
        queue.put(Say::Load(1, 0)).unwrap();
        queue.put(Say::Load(2, 0)).unwrap();
        for round in 1..4 {
            assert_eq!(queue.take(), Some(Say::Load(1, round - 1)));
            queue.put(Say::Load(1, round)).unwrap();
            assert_eq!(queue.take(), Some(Say::Load(2, round - 1)));
            queue.put(Say::Load(2, round)).unwrap();
        }
    }

    #[test]
    fn a_full_queue_discards_new_messages_that_do_not_fit() {
        let by_count = after((0..3_000).map(|_| Say::Job(1)));
        assert_eq!(by_count.len(), MAX_COUNT);
        let third = MAX_BYTES / 3;
        let by_bytes = after([third, third, third, third, 1].map(Say::Job));
        assert_eq!(
            by_bytes,
            [third, third, third, 1].map(Say::Job),
            "a smaller one can still fit"
        );
    }

    #[test]
    fn a_message_over_the_limit_fits_only_into_an_empty_queue() {
        let huge = Say::Job(usize::MAX);
        assert_eq!(
            after([huge.clone(), Say::Job(1)]),
            std::slice::from_ref(&huge)
        );
        assert_eq!(after([Say::Job(1), huge]), [Say::Job(1)]);
    }
}
