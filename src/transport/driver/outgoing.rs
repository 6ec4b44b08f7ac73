//! The queue for one transport that carries messages to many peers.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

use futures_sink::Sink;

use super::monitor::Monitor;
use crate::transport::backlog::{Backlog, SendQueue};
use crate::transport::keyed_queue::KeyedQueue;
use crate::transport::queue::Queue;
use crate::types::id::Id;
use crate::types::message::Payload;

/// How many messages one poll moves in each direction before it lets other tasks run.
pub(crate) const ROUNDS: usize = 64;

/// Messages that wait for a transport.
#[derive(Debug)]
pub(crate) struct Outgoing<I, M: Payload> {
    backlog: Backlog<PeerQueues<I, M>>,
    /// The last output of the node was a message, and more may follow. One flush is then enough for all of them.
    pub(crate) burst: bool,
}

/// One queue per peer. The peers take turns, so a long queue does not delay the others.
#[derive(Debug)]
struct PeerQueues<I, M: Payload> {
    /// Only peers for which something waits. The first one has waited longest.
    waiting: KeyedQueue<I, Queue<M>>,
    /// Empty queues, at most one per peer. They keep their memory for the next messages.
    spare: Vec<Queue<M>>,
    /// When the transport first refused the message that leaves next.
    blocked_since: Option<Instant>,
}

impl<I: Id, M: Payload> Outgoing<I, M> {
    pub(crate) fn new() -> Self {
        Self {
            backlog: Backlog::default(),
            burst: false,
        }
    }

    /// Adds a message to the queue of its peer.
    pub(crate) fn put(&mut self, to: I, message: M) {
        self.burst = true;
        let PeerQueues { waiting, spare, .. } = &mut self.backlog.queue;
        if let Some(queue) = waiting.get_mut(&to) {
            queue.put(message);
        } else {
            let mut queue = spare.pop().unwrap_or_default();
            queue.put(message);
            waiting.put(to, queue);
        }
    }

    /// Sends a message past the queues. Nothing may wait, and the transport must be ready.
    pub(crate) fn start_send<T: Sink<(I, M)>>(
        &mut self,
        transport: Pin<&mut T>,
        item: (I, M),
    ) -> Result<(), T::Error> {
        self.burst = true;
        self.backlog.start_send(transport, item)
    }

    /// Moves what waits into the transport, and flushes it unless there is a `burst`. Ready: nothing waits.
    pub(crate) fn poll_send<T: Sink<(I, M)>>(
        &mut self,
        transport: Pin<&mut T>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), T::Error>> {
        self.backlog.poll_send(transport, cx, !self.burst)
    }

    /// Call this after `poll_send` was pending, so that a send that hangs is logged.
    pub(crate) fn report_wait(&mut self, monitor: &mut Monitor) {
        if !self.backlog.queue.is_empty() {
            monitor.on_blocked(&mut self.backlog.queue.blocked_since);
        }
    }
}

impl<I: Id, M: Payload> SendQueue for PeerQueues<I, M> {
    type Message = (I, M);

    fn is_empty(&self) -> bool {
        self.waiting.is_empty()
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
}

impl<I, M: Payload> Default for PeerQueues<I, M> {
    fn default() -> Self {
        Self {
            waiting: KeyedQueue::default(),
            spare: Vec::new(),
            blocked_since: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use allocation_counter::measure;
    use futures_test::task::noop_context;

    use super::*;
    use crate::{MembershipVersion, Message, MessageKind};

    type OfGroup = (u64, Message<u64>);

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

    /// Takes everything.
    struct Transport<M>(Vec<(u64, M)>);

    impl<M: Unpin> Sink<(u64, M)> for Transport<M> {
        type Error = Infallible;

        fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn start_send(self: Pin<&mut Self>, item: (u64, M)) -> Result<(), Infallible> {
            self.get_mut().0.push(item);
            Ok(())
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }
    }

    fn send<M: Payload + Unpin>(outgoing: &mut Outgoing<u64, M>, transport: &mut Transport<M>) {
        let sent = outgoing.poll_send(Pin::new(transport), &mut noop_context());
        assert!(sent.is_ready());
    }

    #[test]
    fn a_long_queue_for_one_peer_does_not_delay_the_others() {
        let (mut outgoing, mut transport) = (Outgoing::<u64, OfGroup>::new(), Transport(vec![]));
        for (peer, groups) in [(1, 4), (2, 1), (3, 2)] {
            for group in 0..groups {
                outgoing.put(peer, (group, heartbeat(1)));
                outgoing.put(peer, (group, heartbeat(2)));
            }
        }
        send(&mut outgoing, &mut transport);
        let sent: Vec<_> = transport
            .0
            .iter()
            .map(|(to, (group, _))| (*to, *group))
            .collect();
        assert_eq!(
            sent,
            [(1, 0), (2, 0), (3, 0), (1, 1), (3, 1), (1, 2), (1, 3)]
        );
        assert!(
            transport
                .0
                .iter()
                .all(|(_, (_, message))| *message == heartbeat(2))
        );
    }

    #[test]
    fn sending_allocates_nothing_after_the_first_round() {
        const PEERS: u64 = 100;
        let mut outgoing = Outgoing::<u64, Message<u64>>::new();
        let mut transport = Transport(Vec::new());
        let mut round = |round| {
            transport.0.clear();
            for peer in 0..PEERS {
                outgoing.put(peer, heartbeat(round));
            }
            send(&mut outgoing, &mut transport);
            assert_eq!(transport.0.len(), 100);
        };
        round(0);
        assert_eq!(measure(|| (1..10).for_each(round)).count_total, 0);
    }
}
