//! A sink that never delays its sender. It serves a node with one peer, and each peer of a router and of a mesh.
//!
//! Absent here: ids. Every message goes to the one sink.

use std::fmt;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_sink::Sink;
use pin_project::pin_project;

use super::driver::closing::{CloseTimeout, LAST_MESSAGES};
use super::overflow::OverflowLog;
use super::queue::{Overflow, Queue};
use crate::types::id::Id;
use crate::types::message::{Message, MsgRouter, Payload};

/// A sink that never applies backpressure: while the inner sink is full, newer messages replace older ones.
///
/// This is only the sending half of a connection. To run a node over a socket, start with
/// [plain framed sockets](crate::guide::compose#plain-framed-sockets), which need no error conversions.
///
/// Forward a node that has a single peer into this sink. All of the node's messages ([`MsgRouter::ToNode`]) go to
/// the inner sink, regardless of their recipient. For more than two nodes, use a
/// [`Router`](crate::transport::Router).
///
/// ```
/// use futures::{StreamExt, channel::mpsc, stream};
/// use streamraft::{Message, MessageKind, MsgRouter, MembershipVersion};
/// use streamraft::transport::Lossy;
///
/// # futures::executor::block_on(async {
/// let heartbeat = |round| -> MsgRouter<u64> {
///     let kind = MessageKind::Heartbeat { round, succession: None, lease_ms: 0 };
///     MsgRouter::ToNode(2, Message::new(1, MembershipVersion::new(0, 1), kind))
/// };
/// let node = stream::iter([heartbeat(1), heartbeat(2)]); // stands for a node
/// let (socket, peer) = mpsc::channel(8);
///
/// node.inspect(|item| if let MsgRouter::ToSelf(state) = item { println!("{state:?}") })
///     .map(Ok)
///     .forward(Lossy::new(socket))
///     .await?;
/// assert_eq!(peer.count().await, 2);
/// # Ok::<(), mpsc::SendError>(())
/// # }).unwrap();
/// ```
///
/// Without this sink, a full socket would stall the node, because `forward` does not poll a stream while its sink
/// is full. The node's timers would stop, so a leader would send no heartbeats and a follower would start no
/// election.
///
/// - **Items.** [`MsgRouter::ToSelf`] is dropped, so observe it upstream with `inspect`.
/// - **Memory.** At most one request and one reply of a node are queued. For other messages, [`Payload`] sets the
///   limit. Messages beyond it are dropped with a warning, and counted in [`overflowed`](Self::overflowed).
/// - **Errors.** An error from the inner sink is returned by the next `poll_ready`, `poll_flush` or `poll_close`,
///   so `forward` ends when the socket breaks. `start_send` never fails. An error discards all queued messages, and
///   the next message goes to the inner sink again. If the inner sink is unusable after an error, as that of
///   `sink::unfold` is, drop this sink at the first error.
/// - **Wakeups.** `poll_ready` and `poll_flush` send as much as the inner sink accepts, and never return `Pending`.
///   When the inner sink has room again, it wakes the task that polled last, so with `forward` each message is sent
///   as early as possible.
/// - **Closing** sends and flushes all queued messages, then closes the inner sink. If a peer does not read for
///   5 s, the close logs a warning and gives up, provided that tokio's timer is available. Later messages are dropped.
/// - **Cancel safety.** `send` and `feed` never wait. A cancelled `close` can be called again. Dropping this sink
///   discards the queued messages.
#[pin_project]
#[must_use = "sinks do nothing unless polled"]
pub struct Lossy<S, M: Payload = Message> {
    #[pin]
    sink: S,
    queue: Queue<M>,
    // Unused inside a router or a mesh, which has one log for all peers.
    overflows: OverflowLog,
    needs_flush: bool,
    progress: Closing,
    close_timeout: CloseTimeout,
}

/// The progress of closing. A sink must not get a message after its `poll_close` was called.
///
/// ```text
///   No ── poll_close, and nothing waits ──▶ Begun ── the inner sink has closed or failed ──▶ Done
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Closing {
    No,
    Begun,
    Done,
}

impl<S, M: Payload> Lossy<S, M> {
    /// Returns a reference to the inner sink.
    pub fn get_ref(&self) -> &S {
        &self.sink
    }

    /// Returns a mutable reference to the inner sink. A message sent to it directly may overtake queued ones.
    pub fn get_mut(&mut self) -> &mut S {
        &mut self.sink
    }

    /// Returns a pinned mutable reference to the inner sink. A message sent to it directly may overtake queued ones.
    pub fn get_pin_mut(self: Pin<&mut Self>) -> Pin<&mut S> {
        self.project().sink
    }

    /// Returns the inner sink, discarding any queued messages.
    pub fn into_inner(self) -> S {
        self.sink
    }

    /// Returns how many messages were dropped because their [queue was full](crate::transport::Queueing::InOrder).
    #[must_use]
    pub fn overflowed(&self) -> u64 {
        self.overflows.count()
    }

    /// Replaces the inner sink, and returns the old one. Messages that wait go to the new one.
    pub(super) fn replace(&mut self, sink: S) -> S {
        self.needs_flush = false;
        self.progress = Closing::No;
        mem::replace(&mut self.sink, sink)
    }
}

impl<S: Sink<M>, M: Payload> Lossy<S, M> {
    /// Wraps a sink of messages, such as one half of a connection.
    pub fn new(sink: S) -> Self {
        Self {
            sink,
            queue: Queue::default(),
            overflows: OverflowLog::default(),
            needs_flush: false,
            progress: Closing::No,
            close_timeout: CloseTimeout::default(),
        }
    }

    /// Queues a message. `false`: the sink is closing, and the message was dropped.
    pub(super) fn put(self: Pin<&mut Self>, message: M) -> Result<bool, Overflow> {
        let this = self.project();
        let is_open = *this.progress == Closing::No;
        if is_open {
            this.queue.put(message)?;
        }
        Ok(is_open)
    }

    /// Sends and flushes what waits. Pending: the inner sink will wake the task. An error discards what waits.
    pub(super) fn poll_waiting(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), S::Error>> {
        let mut this = self.project();
        let mut sent = Ok(());
        while sent.is_ok() && !this.queue.is_empty() {
            sent = ready!(this.sink.as_mut().poll_ready(cx));
            // Taken only now: until the sink is ready, a newer message can still replace this one.
            if let (Ok(()), Some(message)) = (&sent, this.queue.take()) {
                *this.needs_flush = true;
                sent = this.sink.as_mut().start_send(message);
            }
        }
        if sent.is_ok() && *this.needs_flush {
            sent = ready!(this.sink.poll_flush(cx));
        }
        *this.needs_flush = false;
        Poll::Ready(sent.inspect_err(|_| *this.queue = Queue::default()))
    }

    /// Sends and flushes what waits, then closes the inner sink. Once this was ready, the inner sink is not polled
    /// again.
    pub(super) fn poll_closed(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), S::Error>> {
        ready!(self.as_mut().poll_waiting(cx))?;
        let this = self.project();
        if *this.progress == Closing::Done {
            return Poll::Ready(Ok(()));
        }
        *this.progress = Closing::Begun;
        let closed = ready!(this.sink.poll_close(cx));
        *this.progress = Closing::Done;
        Poll::Ready(closed)
    }

    /// Like `poll_waiting`, but a full inner sink does not delay the caller.
    fn poll_without_delay(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), S::Error>> {
        match self.poll_waiting(cx) {
            Poll::Pending => Poll::Ready(Ok(())),
            sent => sent,
        }
    }
}

impl<I: Id, S: Sink<M>, M: Payload> Sink<MsgRouter<I, M>> for Lossy<S, M> {
    type Error = S::Error;

    fn poll_ready(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.poll_without_delay(cx)
    }

    fn start_send(mut self: Pin<&mut Self>, item: MsgRouter<I, M>) -> Result<(), S::Error> {
        if let MsgRouter::ToNode(peer, message) = item
            && let Err(overflow) = self.as_mut().put(message)
        {
            self.project().overflows.record(&peer, overflow);
        }
        Ok(())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.as_mut().project().overflows.expire();
        self.poll_without_delay(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        let mut timeout = mem::take(self.as_mut().project().close_timeout);
        let closed = timeout.poll(cx, LAST_MESSAGES, |cx| self.as_mut().poll_closed(cx));
        *self.project().close_timeout = timeout;
        closed
    }
}

impl<S: fmt::Debug, M: Payload> fmt::Debug for Lossy<S, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lossy")
            .field("sink", &self.sink)
            .field("waiting", &self.queue)
            .field("closing", &self.progress)
            .finish_non_exhaustive()
    }
}
