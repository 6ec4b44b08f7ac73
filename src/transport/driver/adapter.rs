//! [`Adapter`]: gives a transport the items and the errors of a node, so that `forward` connects the two.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use futures_core::{FusedStream, Stream};
use futures_sink::Sink;
use pin_project::pin_project;

use super::closing::{CLOSE, CloseTimeout, LAST_MESSAGES};
use super::monitor::{Monitor, RECEIVE_FAILED, SEND_FAILED};
use super::outgoing::{Outgoing, ROUNDS};
use crate::node::contract::AsNode;
use crate::runtime::flag::Flag;
use crate::types::error::Error;
use crate::types::message::{Inbound, MsgRouter};

/// Wraps a transport as the mirror image of a node: a `Stream` of [`Inbound`] and a `Sink` of [`MsgRouter`].
///
/// `N` is a [`Node`](crate::Node), or a [`StopOn`](crate::StopOn) around one. The adapter has the same error types, so two calls
/// to `forward` connect any node to any [transport](crate::transport):
///
/// ```
/// use futures::prelude::*;
/// use streamraft::transport::{Adapter, Mesh};
/// use streamraft::{Config, TinyRaft};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = TinyRaft::new(Config::with_id(1, [1])?)?;
/// let mesh = Mesh::builder("", 1).build()?;
/// let leadership = node.leadership();
/// let node = node.stop_on(leadership.elected()); // or `Replica::stop_signal()`
///
/// let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
/// let (to_node, from_node) = node.split();
/// tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node))?;
/// # Ok(()) }
/// ```
///
/// - **Order.** Each [`ToNode`](MsgRouter::ToNode) goes to the transport, and each peer's messages keep the order
///   that [`Payload`](crate::transport::Payload) defines. [`ToSelf`](MsgRouter::ToSelf) is dropped, so observe it
///   upstream with `inspect`.
/// - **Backpressure** from the transport does not stop the node's timers, because `poll_ready` and `poll_flush`
///   never wait for the transport. Messages that it cannot accept wait in a bounded queue per peer.
/// - **Errors.** Neither half ever fails, and the node retransmits what still matters. The first transport error is
///   logged at `WARN`, later lines count the repeats, and a last line follows a minute after the last error. To act on
///   such errors, call `inspect_err` on the transport before you wrap it. A stream that yields nothing but errors is
///   read with pauses of up to 128 ms. The transport's sink must stay usable after an error, which a `sink::unfold`
///   does not; see [`transport`](crate::transport).
/// - **Wakeups.** Polling either half sends the queued messages. When a full transport has room again, it wakes the
///   task that polled last.
/// - **Fairness.** After 64 consecutive items, a half wakes its task and returns `Pending` once, so a flood in one
///   direction starves neither the other `forward` nor other tasks.
/// - **Closing.** `forward` closes the sink when the node has stopped, which sends the final messages, closes the
///   transport, and then ends the stream. If that takes more than 5 s, the adapter logs a warning and gives up. A `Mesh`
///   keeps its own limit, and without tokio's timer there is none.
/// - **A transport that ends** also ends this stream, and `forward` then stops the node. Both `forward`s return `Ok`,
///   so use [`outcome`](Self::outcome) to tell this from a requested stop.
/// - **Cancel safety.** The futures of `next()`, `send()` and `close()` can be dropped at any await point.
#[pin_project]
#[must_use = "streams and sinks do nothing unless polled"]
pub struct Adapter<N: AsNode, T> {
    #[pin]
    transport: T,
    outgoing: Outgoing<N::Id, N::Message>,
    // Nothing waits and the transport is ready, so the next message skips the queue. That saves a fifth of the instructions of a
    // heartbeat round over a transport in memory, which pays for the two `split`s.
    is_ready: bool,
    receive_budget: Budget,
    send_budget: Budget,
    progress: Progress,
    // The transport's stream has returned `None`, and must not be polled again.
    is_deaf: bool,
    // This stream has returned `None`.
    has_ended: bool,
    // The task that polled the stream last. The end of a close wakes it.
    receiver: Option<Waker>,
    // A `forward` that fails does not close its sink. Without this flag, the other `forward` would feed the failed node forever.
    has_node_failed: Option<Arc<Flag>>,
    is_stop_requested: Option<Arc<Flag>>,
    monitor: Monitor,
    close_timeout: CloseTimeout,
}

/// ```text
///   Open ── poll_close ──▶ Draining ── nothing waits ──▶ Closing ── the transport has closed ──▶ Closed
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Open,
    Draining,
    Closing,
    Closed,
}

/// Counts the items that one direction has moved without a pause. `forward` loops for as long as both of its ends are ready.
struct Budget {
    spent: usize,
    limit: usize,
}

impl Budget {
    fn new(limit: usize) -> Self {
        Self { spent: 0, limit }
    }

    /// Pending once, with a wake, when the budget is used up.
    fn poll_proceed(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.spent < self.limit {
            return Poll::Ready(());
        }
        self.spent = 0;
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<N: AsNode, T> Adapter<N, T> {
    /// Wraps a transport for the given node. The node does not stay borrowed.
    pub fn new<R>(node: &N, transport: T) -> Self
    where
        T: Stream<Item = Result<(N::Id, N::Message), R>> + Sink<(N::Id, N::Message)>,
    {
        Self {
            transport,
            outgoing: Outgoing::new(),
            is_ready: false,
            receive_budget: Budget::new(ROUNDS.saturating_mul(node.read_ahead().max(1))),
            send_budget: Budget::new(ROUNDS),
            progress: Progress::Open,
            is_deaf: false,
            has_ended: false,
            receiver: None,
            has_node_failed: node.failure_flag(),
            is_stop_requested: node.stop_flag(),
            monitor: Monitor::default(),
            close_timeout: CloseTimeout::default(),
        }
    }

    /// Returns a future that tells whether the end of the transport has stopped the node. Call this method before `split`,
    /// and await the future after the `forward`s, so that the process exits with an error and its supervisor restarts it:
    ///
    /// ```
    /// use futures::{channel::mpsc, prelude::*};
    /// use streamraft::transport::{Adapter, Both};
    /// use streamraft::{Config, Error, Message, TinyRaft};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (publisher, _broker) = mpsc::unbounded::<(u64, Message<u64>)>();
    /// let subscriber = stream::empty::<std::io::Result<(u64, Message<u64>)>>(); // the broker has closed it
    /// let node = TinyRaft::new(Config::with_id(1, [1, 2, 3])?)?.stop_on(future::pending::<()>());
    /// let peers = Adapter::new(&node, Both::new(subscriber, publisher));
    /// let outcome = peers.outcome();
    /// let ((to_peers, from_peers), (to_node, from_node)) = (peers.split(), node.split());
    /// tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node))?;
    /// assert_eq!(outcome.await, Err(Error::TransportEnded));
    /// # Ok(()) }
    /// ```
    ///
    /// The future does not borrow the adapter, and dropping it has no effect. It resolves to `Ok` when the adapter is
    /// closed or dropped.
    ///
    /// # Errors
    /// Resolves to [`Error::TransportEnded`] as soon as the transport's stream ends, unless a [`StopOn`](crate::StopOn) was
    /// already asked to stop. The adapter cannot see that request on a plain node, so there it also fails during the drain.
    pub fn outcome(&self) -> impl Future<Output = Result<(), Error>> + Send + use<N, T> {
        self.monitor.outcome()
    }

    /// Returns a reference to the transport.
    pub const fn get_ref(&self) -> &T {
        &self.transport
    }

    /// Returns a mutable reference to the transport, for example to add a peer. Items taken directly from its stream do
    /// not reach the node.
    pub const fn get_mut(&mut self) -> &mut T {
        self.is_ready = false; // the caller may fill the transport
        &mut self.transport
    }

    /// Returns a pinned mutable reference to the transport. Items taken directly from its stream do not reach the node.
    pub fn get_pin_mut(self: Pin<&mut Self>) -> Pin<&mut T> {
        let this = self.project();
        *this.is_ready = false;
        this.transport
    }

    /// Returns the transport, discarding any queued messages.
    pub fn into_inner(self) -> T {
        self.transport
    }
}

impl<N: AsNode, T> Adapter<N, T>
where
    T: Sink<(N::Id, N::Message), Error: fmt::Display>,
{
    /// Moves the waiting messages into the transport. Ready: none is left.
    fn poll_send(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut this = self.project();
        // This loop ends, because each error discards at least one message.
        while let Poll::Ready(sent) = this.outgoing.poll_send(this.transport.as_mut(), cx) {
            let Err(error) = sent else {
                return Poll::Ready(());
            };
            *this.is_ready = false;
            this.monitor.warn(SEND_FAILED, &error);
        }
        this.outgoing.report_wait(this.monitor);
        Poll::Pending
    }

    /// Moves the waiting messages into the transport, and flushes it. Ready: both are done.
    fn poll_send_and_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.as_mut().project().outgoing.burst = false;
        self.poll_send(cx)
    }
}

impl<N: AsNode, T, R: fmt::Display> Stream for Adapter<N, T>
where
    T: Stream<Item = Result<(N::Id, N::Message), R>>
        + Sink<(N::Id, N::Message), Error: fmt::Display>,
{
    type Item = Result<Inbound<N::Id, N::Message, N::Command>, N::SinkError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.progress == Progress::Open {
            // In a `select!` loop, nobody polls the sink between two messages of the node.
            let _ = self.as_mut().poll_send_and_flush(cx);
        }
        let mut this = self.project();
        if this.has_node_failed.as_ref().is_some_and(|it| it.take(cx)) {
            (*this.is_deaf, *this.has_ended) = (true, true);
        }
        while !*this.is_deaf && *this.progress != Progress::Closed {
            ready!(this.receive_budget.poll_proceed(cx));
            if this.monitor.poll_may_receive(cx).is_pending() {
                break;
            }
            let polled = this.transport.as_mut().poll_next(cx);
            this.monitor
                .on_received(matches!(polled, Poll::Ready(Some(Err(_)))));
            let Poll::Ready(item) = polled else {
                this.receive_budget.spent = 0;
                break;
            };
            this.receive_budget.spent += 1;
            let is_open = *this.progress == Progress::Open;
            match item {
                Some(Ok((from, message))) if is_open => {
                    return Poll::Ready(Some(Ok(Inbound::FromNode(from, message))));
                }
                // The node has ended. Reading goes on, because a peer may not read until it can write.
                Some(Ok(_)) => {}
                Some(Err(error)) => this.monitor.warn(RECEIVE_FAILED, &error),
                None => {
                    if is_open {
                        let stop = this.is_stop_requested.as_deref();
                        this.monitor.on_ended(stop.is_some_and(Flag::is_raised));
                    }
                    *this.is_deaf = true;
                }
            }
        }
        // A mesh ends its stream as soon as a close begins. Passing that on would let a `select!` over both `forward`s return before
        // the last messages have left.
        *this.has_ended |= match this.progress {
            Progress::Open => *this.is_deaf,
            Progress::Draining | Progress::Closing => false,
            Progress::Closed => true,
        };
        if *this.has_ended {
            return Poll::Ready(None);
        }
        match this.receiver {
            Some(waker) => waker.clone_from(cx.waker()),
            None => *this.receiver = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

impl<N: AsNode, T, R: fmt::Display> FusedStream for Adapter<N, T>
where
    T: Stream<Item = Result<(N::Id, N::Message), R>>
        + Sink<(N::Id, N::Message), Error: fmt::Display>,
{
    /// Returns `true` once the stream has returned `None`.
    fn is_terminated(&self) -> bool {
        self.has_ended
    }
}

impl<N: AsNode, T> Sink<MsgRouter<N::Id, N::Message, N::State>> for Adapter<N, T>
where
    T: Sink<(N::Id, N::Message), Error: fmt::Display>,
{
    /// The error of the node's stream, which `forward` requires. This sink never returns one.
    type Error = N::Failure;

    /// Never waits for the transport.
    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), N::Failure>> {
        if self
            .as_mut()
            .project()
            .send_budget
            .poll_proceed(cx)
            .is_pending()
        {
            // `forward` flushes only when its stream is pending, and thousands of groups may always have another message.
            let _ = self.poll_send_and_flush(cx);
            return Poll::Pending;
        }
        if !self.is_ready
            && self.progress == Progress::Open
            && self.as_mut().poll_send(cx).is_ready()
        {
            let this = self.project();
            match this.transport.poll_ready(cx) {
                Poll::Ready(Ok(())) => *this.is_ready = true,
                Poll::Ready(Err(error)) => this.monitor.warn(SEND_FAILED, &error),
                Poll::Pending => {}
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Sends a message, or queues it if the transport is full. Drops the message if closing has started.
    fn start_send(
        self: Pin<&mut Self>,
        item: MsgRouter<N::Id, N::Message, N::State>,
    ) -> Result<(), N::Failure> {
        let this = self.project();
        this.send_budget.spent += 1;
        let MsgRouter::ToNode(to, message) = item else {
            return Ok(());
        };
        if *this.progress != Progress::Open {
            return Ok(());
        }
        if !std::mem::take(this.is_ready) {
            this.outgoing.put(to, message);
        } else if let Err(error) = this.outgoing.start_send(this.transport, (to, message)) {
            this.monitor.warn(SEND_FAILED, &error);
        }
        Ok(())
    }

    /// Sends as much as the transport accepts. Never returns `Pending`; the rest is sent while either half is polled.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), N::Failure>> {
        self.as_mut().project().send_budget.spent = 0;
        let _ = self.poll_send_and_flush(cx);
        Poll::Ready(Ok(()))
    }

    /// Sends the queued messages, closes the transport, and ends the stream. Gives up after 5 s.
    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), N::Failure>> {
        let mut this = self.project();
        if matches!(this.progress, Progress::Open | Progress::Draining) {
            (*this.progress, this.outgoing.burst) = (Progress::Draining, false);
            while let Some(Err(error)) = ready!(this.close_timeout.poll(cx, LAST_MESSAGES, |cx| {
                this.outgoing.poll_send(this.transport.as_mut(), cx)
            })) {
                this.monitor.warn(SEND_FAILED, &error);
            }
            *this.progress = Progress::Closing;
        }
        if *this.progress == Progress::Closing {
            let close = |cx: &mut Context<'_>| this.transport.poll_close(cx);
            if let Some(Err(error)) = ready!(this.close_timeout.poll(cx, CLOSE, close)) {
                this.monitor.warn("the transport failed to close", &error);
            }
            *this.progress = Progress::Closed;
            this.monitor.on_stopped();
            if let Some(receiver) = this.receiver.take() {
                receiver.wake();
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<N: AsNode, T: fmt::Debug> fmt::Debug for Adapter<N, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Adapter")
            .field("transport", &self.transport)
            .field("progress", &self.progress)
            .finish_non_exhaustive()
    }
}
