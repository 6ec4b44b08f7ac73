//! [`Adapter`]: gives a transport the items and the errors of a node, so that `forward` connects the two.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use futures_core::{FusedStream, Stream};
use futures_sink::Sink;
use pin_project::pin_project;

use super::ROUNDS;
use super::link::{Link, Progress, SEND_FAILED};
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
/// let peers = Adapter::new(&node, mesh);
/// let (outcome, (to_peers, from_peers)) = (peers.outcome(), peers.split());
/// let (to_node, from_node) = node.split();
/// tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node))?;
/// outcome.await?; // an error if the transport has ended
/// # Ok(()) }
/// ```
///
/// - **Order.** Each [`ToNode`](MsgRouter::ToNode) goes to the transport, and each peer's messages keep the order
///   that [`Payload`](crate::transport::Payload) defines. [`ToSelf`](MsgRouter::ToSelf) is dropped, so observe it
///   upstream with `inspect`.
/// - **Backpressure** from the transport does not stop the node's timers, because `poll_ready` and `poll_flush`
///   never wait for the transport. Messages that it cannot accept wait in a bounded queue per peer.
/// - **Errors.** Neither half ever fails, and [errors of the transport](crate::transport#errors-of-a-transport) are logged. To act on
///   them, call `inspect_err` on the transport before you wrap it.
/// - **Wakeups.** Polling either half sends the queued messages. When a full transport has room again, it wakes the
///   task that polled last.
/// - **Fairness.** After 64 consecutive items, a half wakes its task and returns `Pending` once, so a flood in one
///   direction starves neither the other `forward` nor other tasks.
/// - **Closing.** `forward` closes the sink when the node has stopped, which sends the final messages, closes the
///   transport, and then ends the stream. If that takes more than 5 s, the adapter logs a warning and gives up. A `Mesh`
///   keeps its own limit. Outside a tokio runtime, or in one without `enable_time`, there is no limit. In the second case, the
///   check for the timer causes a panic that is printed and caught, or that terminates the process under `panic = "abort"`.
/// - **A transport that ends**, as an empty `StreamMap` does, also ends this stream, and `forward` then stops the node. Both `forward`s
///   return `Ok`, so use [`outcome`](Self::outcome) to tell this from a requested stop.
/// - **Cancel safety.** The futures of `next()`, `send()` and `close()` can be dropped at any await point.
#[pin_project]
#[must_use = "streams and sinks do nothing unless polled"]
pub struct Adapter<N: AsNode, T> {
    #[pin]
    link: Link<N::Id, N::Message, T>,
    // The message from `start_send`, which has no task to poll the transport with. Keeping it out of the queue makes a heartbeat
    // round cheaper, which pays for the two `split`s.
    newest: Option<(N::Id, N::Message)>,
    receive_budget: Budget,
    send_budget: Budget,
    // This stream has returned `None`.
    has_ended: bool,
    // The task that polled the stream last. The end of a close wakes it.
    receiver: Option<Waker>,
    // A `forward` that fails does not close its sink. Without this flag, the other `forward` would feed the failed node forever.
    has_node_failed: Option<Arc<Flag>>,
    is_stop_requested: Option<Arc<Flag>>,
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
            link: Link::new(transport),
            newest: None,
            receive_budget: Budget::new(ROUNDS.saturating_mul(node.read_ahead().max(1))),
            send_budget: Budget::new(ROUNDS),
            has_ended: false,
            receiver: None,
            has_node_failed: node.failure_flag(),
            is_stop_requested: node.stop_flag(),
        }
    }

    /// Returns a future that tells whether the end of the transport has stopped the node. Call this method before `split`,
    /// and await the future after the `forward`s, so that the process exits with an error and its supervisor restarts it.
    ///
    /// The future does not borrow the adapter, and dropping it has no effect. It resolves to `Ok` when the adapter is
    /// closed or dropped.
    ///
    /// # Errors
    /// Resolves to [`Error::TransportEnded`] as soon as the transport's stream ends, unless a [`StopOn`](crate::StopOn) was
    /// already asked to stop. The adapter cannot see that request on a plain node, so there it also fails during the drain.
    ///
    /// Resolves to [`Error::ShutOut`] if another live process has this node's id. Move such a node's data aside before you restart it.
    pub fn outcome(&self) -> impl Future<Output = Result<(), Error>> + Send + use<N, T> {
        self.link.outcome()
    }

    /// Returns a reference to the transport.
    pub const fn get_ref(&self) -> &T {
        &self.link.transport
    }

    /// Returns a mutable reference to the transport, for example to add a peer. Items taken directly from its stream do
    /// not reach the node.
    pub const fn get_mut(&mut self) -> &mut T {
        &mut self.link.transport
    }

    /// Returns a pinned mutable reference to the transport. Items taken directly from its stream do not reach the node.
    pub fn get_pin_mut(self: Pin<&mut Self>) -> Pin<&mut T> {
        self.project().link.transport_pin_mut()
    }

    /// Returns the transport, discarding any queued messages.
    pub fn into_inner(self) -> T {
        self.link.transport
    }
}

impl<N: AsNode, T> Adapter<N, T>
where
    T: Sink<(N::Id, N::Message), Error: fmt::Display>,
{
    /// Moves the waiting messages into the transport, and logs its errors. Ready: none is left.
    #[inline(always)]
    fn poll_send(self: Pin<&mut Self>, cx: &mut Context<'_>, flushes: bool) -> Poll<()> {
        let mut this = self.project();
        if let Some(item) = this.newest.take()
            && let Err(error) = this.link.as_mut().offer(cx, item)
        {
            this.link.as_mut().warn(SEND_FAILED, &error);
        }
        while let Err(error) = ready!(this.link.as_mut().poll_send(cx, flushes)) {
            this.link.as_mut().warn(SEND_FAILED, &error);
        }
        Poll::Ready(())
    }
}

impl<N: AsNode, T, R: fmt::Display> Stream for Adapter<N, T>
where
    T: Stream<Item = Result<(N::Id, N::Message), R>>
        + Sink<(N::Id, N::Message), Error: fmt::Display>,
{
    type Item = Result<Inbound<N::Id, N::Message, N::Command>, N::SinkError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let progress = self.link.progress();
        if progress == Progress::Open {
            // In a `select!` loop, nobody polls the sink between two messages of the node.
            let _ = self.as_mut().poll_send(cx, true);
        }
        let mut this = self.project();
        // A mesh ends its stream as soon as a close begins. Passing that on would let a `select!` over both `forward`s return before
        // the last messages have left.
        *this.has_ended |= progress == Progress::Closed;
        *this.has_ended |= this.has_node_failed.as_ref().is_some_and(|it| it.take(cx));
        while !*this.has_ended {
            ready!(this.receive_budget.poll_proceed(cx));
            let Poll::Ready(item) = this.link.as_mut().poll_receive(cx) else {
                this.receive_budget.spent = 0;
                let receiver = this.receiver.get_or_insert_with(|| cx.waker().clone());
                receiver.clone_from(cx.waker());
                return Poll::Pending;
            };
            this.receive_budget.spent += 1;
            match item {
                Some(Ok((from, message))) if progress == Progress::Open => {
                    return Poll::Ready(Some(Ok(Inbound::FromNode(from, message))));
                }
                Some(Ok(_)) => {} // the node has ended
                Some(Err(error)) => this.link.as_mut().log_receive_error(&error),
                None => {
                    let stop = this.is_stop_requested.as_deref();
                    this.link.on_ended(stop.is_some_and(Flag::is_raised));
                    *this.has_ended = true;
                }
            }
        }
        Poll::Ready(None)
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
        let proceed = self.as_mut().project().send_budget.poll_proceed(cx);
        // `forward` flushes only when its stream is pending, and thousands of groups may always have another message.
        let _ = self.poll_send(cx, proceed.is_pending());
        proceed.map(Ok)
    }

    /// Accepts a message, which the next poll of either half sends. Drops the message if closing has started.
    fn start_send(
        self: Pin<&mut Self>,
        item: MsgRouter<N::Id, N::Message, N::State>,
    ) -> Result<(), N::Failure> {
        let this = self.project();
        this.send_budget.spent += 1;
        if let MsgRouter::ToNode(to, message) = item
            && this.link.progress() == Progress::Open
            && let Some(older) = this.newest.replace((to, message))
        {
            this.link.put(older);
        }
        Ok(())
    }

    /// Sends as much as the transport accepts. Never returns `Pending`; the rest is sent while either half is polled.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), N::Failure>> {
        self.as_mut().project().send_budget.spent = 0;
        let _ = self.poll_send(cx, true);
        Poll::Ready(Ok(()))
    }

    /// Sends the queued messages, closes the transport, and ends the stream. Gives up after 5 s.
    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), N::Failure>> {
        self.as_mut().project().link.drain();
        ready!(self.as_mut().poll_send(cx, true));
        let mut this = self.project();
        if let Err(error) = ready!(this.link.as_mut().poll_close(cx)) {
            (this.link.as_mut()).warn("the transport failed to close", &error);
        }
        this.link.decide(Ok(()));
        if let Some(receiver) = this.receiver.take() {
            receiver.wake();
        }
        Poll::Ready(Ok(()))
    }
}

impl<N: AsNode, T: fmt::Debug> fmt::Debug for Adapter<N, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Adapter")
            .field("transport", self.get_ref())
            .field("progress", &self.link.progress())
            .finish_non_exhaustive()
    }
}
