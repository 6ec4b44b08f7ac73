//! One driver for every node and every transport: [`Over`] polls both and moves messages between them.
//!
//! Absent here: connections and the protocol.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};
use std::{error, fmt};

use futures_core::{FusedStream, Stream};
use futures_sink::Sink;
use pin_project::{pin_project, pinned_drop};

pub(crate) use crate::node::contract::{Node, NodeMessage};
use crate::transport::driver::closing::{CLOSE, CloseTimeout, LAST_MESSAGES};
use crate::transport::driver::monitor::{ENDED, Monitor, RECEIVE_FAILED, SEND_FAILED};
use crate::transport::driver::outgoing::{Outgoing, ROUNDS};
use crate::types::error::Error;
use crate::types::message::{Inbound, MsgRouter};

const LOG_TARGET: &str = "streamraft::over";

/// A node together with its transport. Poll this value to run the election.
///
/// Created by the node's `over` method, such as [`TinyRaft::over`](crate::TinyRaft::over).
///
/// - **The transport** is any value that is both a `Stream` and a `Sink`, such as a `Mesh`. Its stream yields a
///   sender and a message as `Result<(I, M), R>`, and its sink accepts a recipient and a message as `(I, M)`. To
///   poll the node yourself with `forward` or `select!`, wrap the same transport in an
///   [`Adapter`](crate::transport::Adapter) instead.
/// - **`Over` itself** is a stream of the node's states: first the current state, then each new one. Send commands
///   into its sink, or call the node's methods through [`get_mut`](Self::get_mut).
///
/// ```
/// use futures::{SinkExt, TryStreamExt, future};
/// use streamraft::codec::{CodecError, MessageCodec};
/// use streamraft::{Config, NodeId, NodeType, TinyRaft};
/// use tokio_util::codec::Framed;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let (socket_of_a, socket_of_b) = tokio::io::duplex(4096); // any two connected sockets
/// let node = |id, peer: &str, socket| {
///     let peer: NodeId = peer.parse()?;
///     // One peer and one socket, so every message is from this peer and for it. `Mesh` serves many peers.
///     let transport = Framed::new(socket, MessageCodec::new())
///         .map_ok(move |message| (peer.clone(), message))
///         .with(|(_, message)| future::ok::<_, CodecError>(message));
///     let node = TinyRaft::new(Config::new(id, ["a", "b"])?)?;
///     Ok::<_, Box<dyn std::error::Error>>(node.over(transport))
/// };
/// let mut both = futures::stream::select(
///     node("a", "b", socket_of_a)?,
///     node("b", "a", socket_of_b)?,
/// );
/// while let Some(state) = both.try_next().await? {
///     if state.node_type() == NodeType::Leader {
///         break;
///     }
/// }
/// # Ok(()) }
/// ```
///
/// - **Order.** A message that depends on a state is sent only after that state has been taken from this stream.
///   With a store, the state is saved first.
/// - **Backpressure** from the transport stops neither timers nor states. Messages that the transport cannot accept
///   wait in a bounded queue per peer; see [`Payload`](crate::transport::Payload).
/// - **Fairness.** Each round handles one incoming message (up to 8 for `Groups`), one output of the node, and all
///   queued outgoing messages. After 64 rounds, a poll wakes its own task and yields.
/// - **Errors** are items of the stream:
///   - [`OverError::Receive`] and [`OverError::Send`]: the transport failed, and the stream continues. `Send`
///     discards the queued messages, or only the one that the transport rejected. A `Mesh` reconnects by itself and
///     does not report lost connections, so they do not end a loop that uses `?`. The transport's sink must stay
///     usable after an error, which a `sink::unfold` does not; see [`transport`](crate::transport).
///   - [`OverError::Node`]: the node's store failed. The node's documentation says whether it can continue.
///   - [`OverError::Ended`]: the transport's stream has ended, so the node stops.
///
///   A transport's stream that yields nothing but errors is read with pauses of up to 128 ms.
/// - **Stopping.** Stop the node or close this sink, and keep polling. The stream yields the final state, sends the
///   final messages, and ends with `None`. If the transport does not take them within 5 s, they are abandoned with a
///   warning. The transport is left open for [`close_transport`](Self::close_transport).
/// - **Dropping** this value stops the node. A leader hands over to its best successor, even if its task panics or
///   is cancelled. Its lease ends immediately, which [`Leadership`](crate::Leadership) reflects but an earlier
///   [`NodeState`](crate::NodeState) does not. Dropping never blocks, so if the store is still saving or the
///   transport is full, the other nodes elect a leader after their timeouts instead.
/// - **Wakeups.** The node and the transport wake the task that last polled this stream. The sink is always ready.
/// - **Cancel safety.** The futures of `next()` and `send()` can be dropped at any await point.
#[pin_project(PinnedDrop)]
#[must_use = "a node does nothing unless it is polled"]
pub struct Over<N: Node, T: Sink<(N::Id, N::Message)>> {
    #[pin]
    node: N,
    #[pin]
    transport: T,
    outgoing: Outgoing<N::Id, N::Message>,
    // The state that came out last.
    shown: Option<N::State>,
    // An output of the node that came together with an error of the transport. It comes out after that error.
    held: Option<Shown<N>>,
    // The transport's stream has ended.
    is_deaf: bool,
    // The `shutdown` of `run` has resolved.
    is_stop_requested: bool,
    progress: Progress,
    monitor: Monitor,
    close_timeout: CloseTimeout,
}

#[pinned_drop]
impl<N: Node, T: Sink<(N::Id, N::Message)>> PinnedDrop for Over<N, T> {
    fn drop(self: Pin<&mut Self>) {
        // The transport may have panicked, and may panic again. A second panic that leaves `drop` would end the process.
        let _ = catch_unwind(AssertUnwindSafe(|| self.hand_over()));
    }
}

/// ```text
///   Running ── the node has ended ──▶ Draining ── everything is flushed ──▶ Ended
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Running,
    Draining,
    Ended,
}

/// An output of the node for its owner.
type Shown<N> = Result<<N as Node>::State, <N as Node>::Failure>;

/// The [`OverError`] for this node, and for these errors of the transport's stream and sink.
type Fault<N, R, W> = OverError<<N as Node>::Failure, R, W>;

/// Whether a message was received.
type Received<N, R, W> = Result<(), Fault<N, R, W>>;

impl<N: Node, T: Sink<(N::Id, N::Message)>> Over<N, T> {
    /// Creates a driver for any kind of node and a transport.
    pub fn new<R>(node: N, transport: T) -> Self
    where
        T: Stream<Item = Result<(N::Id, N::Message), R>>,
    {
        Self {
            node,
            transport,
            outgoing: Outgoing::new(),
            shown: None,
            held: None,
            is_deaf: false,
            is_stop_requested: false,
            progress: Progress::Running,
            monitor: Monitor::default(),
            close_timeout: CloseTimeout::default(),
        }
    }

    /// Returns a future that tells whether the end of the transport has stopped the node. Call this method before
    /// [`run`](Self::run), and await the future after it, so that the process exits with an error and its supervisor
    /// restarts it.
    ///
    /// The future does not borrow this value, and dropping it has no effect. It resolves to `Ok` when this stream ends or
    /// is dropped.
    ///
    /// # Errors
    /// Resolves to [`Error::TransportEnded`] as soon as the transport's stream ends, unless the node was already asked to stop.
    pub fn outcome(&self) -> impl Future<Output = Result<(), Error>> + Send + use<N, T> {
        self.monitor.outcome()
    }

    /// Closes the transport after this stream has ended, which tells the peers that the node has gone.
    ///
    /// The final messages and the close may take 5 s together. After that, this method logs a warning and returns `Ok`. A
    /// `Mesh` keeps its own limit, and without tokio's timer there is none. This method is cancel safe.
    ///
    /// # Errors
    /// Returns the error of the transport's close.
    pub async fn close_transport(&mut self) -> Result<(), T::Error>
    where
        Self: Unpin,
    {
        poll_fn(|cx| Pin::new(&mut *self).poll_close_transport(cx)).await
    }

    fn poll_close_transport(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), T::Error>> {
        let this = self.project();
        let closed = (this.close_timeout).poll(cx, CLOSE, |cx| this.transport.poll_close(cx));
        closed.map(|closed| closed.unwrap_or(Ok(())))
    }

    /// Returns a reference to the node.
    pub const fn get_ref(&self) -> &N {
        &self.node
    }

    /// Returns a mutable reference to the node, for calling its methods. Items taken directly from its stream are not
    /// sent.
    pub const fn get_mut(&mut self) -> &mut N {
        &mut self.node
    }

    /// Returns a pinned mutable reference to the node. Items taken directly from its stream are not sent.
    pub fn get_pin_mut(self: Pin<&mut Self>) -> Pin<&mut N> {
        self.project().node
    }

    /// Returns a reference to the transport.
    pub const fn transport(&self) -> &T {
        &self.transport
    }

    /// Returns a mutable reference to the transport, for example to add or remove a peer.
    /// Items taken directly from its stream do not reach the node.
    pub const fn transport_mut(&mut self) -> &mut T {
        &mut self.transport
    }

    /// Stops the node, and sends its `TimeoutNow` if the transport takes it now.
    ///
    /// Nothing else may leave the node. Its owner may have panicked while it saved the last state, and a vote depends on that
    /// state. `TimeoutNow` does not: the leader's own vote was saved before the others elected it.
    fn hand_over(self: Pin<&mut Self>) {
        let mut this = self.project();
        if *this.progress != Progress::Running {
            return;
        }
        let cx = &mut Context::from_waker(Waker::noop());
        // After the second close, a leader does not wait for its owner's work.
        for _ in 0..2 {
            let _ = this.node.as_mut().poll_close(cx);
        }
        // A node that has shown no state leads nothing. It may never have been inside a runtime, which its store needs.
        let may_lead = this.shown.is_some();
        let mut has_sent = false;
        while may_lead && let Poll::Ready(Some(Ok(output))) = this.node.as_mut().poll_output(cx) {
            if let MsgRouter::ToNode(to, message) = output
                && message.is_timeout_now()
                && let Poll::Ready(Ok(())) = this.transport.as_mut().poll_ready(cx)
            {
                has_sent |= this.transport.as_mut().start_send((to, message)).is_ok();
            }
        }
        if has_sent {
            let _ = this.transport.poll_flush(cx);
        }
    }
}

impl<N, T, R> Over<N, T>
where
    N: Node,
    T: Stream<Item = Result<(N::Id, N::Message), R>> + Sink<(N::Id, N::Message)>,
{
    /// Runs the node until `shutdown` resolves, then hands over if the node is the leader, and returns.
    ///
    /// Observe the node's states through a view such as [`Leadership`](crate::Leadership). Transport errors are logged
    /// as an [`Adapter`](crate::transport::Adapter) does, and the node continues. If the transport ends, the node stops and
    /// this method returns `Ok`, so use [`outcome`](Self::outcome) to tell that from a requested stop.
    ///
    /// This method is not cancel safe: dropping the future drops the node.
    ///
    /// # Errors
    /// Fails if the node cannot continue because its store has failed. Exit the process and let the platform restart
    /// it.
    pub async fn run(self, shutdown: impl Future) -> Result<(), N::Failure>
    where
        N::Failure: fmt::Display,
        R: fmt::Display,
        T::Error: fmt::Display,
    {
        let (mut this, mut shutdown) = (pin!(self), pin!(shutdown));
        let mut failure = None;
        loop {
            let item = poll_fn(|cx| {
                if !this.is_stop_requested && shutdown.as_mut().poll(cx).is_ready() {
                    *this.as_mut().project().is_stop_requested = true;
                    failure = None; // the node has recovered from it
                    this.as_mut().get_pin_mut().begin_stop(cx);
                }
                this.as_mut().poll_state(cx)
            });
            match item.await {
                Some(Ok(_)) => failure = None,
                Some(Err(error)) => failure = Some(error),
                None => break,
            }
        }
        // Tells the peers that this node has gone.
        let closed = poll_fn(|cx| this.as_mut().poll_close_transport(cx));
        if let Err(error) = closed.await {
            tracing::debug!(target: LOG_TARGET, "failed to close the transport: {error}");
        }
        failure.map_or(Ok(()), Err)
    }

    /// The next state, or the failure of the store. An error of the transport is only logged, because the node repeats what still
    /// matters.
    pub(crate) fn poll_state(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Shown<N>>>
    where
        R: fmt::Display,
        T::Error: fmt::Display,
    {
        for _ in 0..ROUNDS {
            let item = ready!(self.as_mut().poll_next(cx));
            let monitor = self.as_mut().project().monitor;
            match item {
                None => return Poll::Ready(None),
                Some(Ok(state)) => return Poll::Ready(Some(Ok(state))),
                Some(Err(OverError::Node(error))) => return Poll::Ready(Some(Err(error))),
                Some(Err(OverError::Receive(error))) => monitor.warn(RECEIVE_FAILED, &error),
                Some(Err(OverError::Send(error))) => monitor.warn(SEND_FAILED, &error),
                Some(Err(OverError::Ended)) => {}
            }
        }
        // A flood of errors must not hide the stop signal.
        self.project().outgoing.burst = false;
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// One round. `Ready(None)`: something was done, and there is nothing to show for it.
    #[expect(
        clippy::type_complexity,
        reason = "the poll of this stream, with `None` for a round without an item"
    )]
    fn poll_round(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<N::State, Fault<N, R, T::Error>>>> {
        // Sending comes first because it cannot fail forever: each error discards at least one message.
        let sent = self.as_mut().poll_send(cx);
        if let Poll::Ready(Err(error)) = sent {
            return Poll::Ready(Some(Err(OverError::Send(error))));
        }
        let mut received = self.as_mut().poll_receive(cx);
        for _ in 1..self.node.inputs_per_output() {
            if matches!(received, Poll::Ready(Ok(()))) {
                received = self.as_mut().poll_receive(cx);
            }
        }
        if self.progress == Progress::Draining {
            if sent.is_ready() {
                let this = self.project();
                *this.progress = Progress::Ended;
                this.monitor.on_stopped();
                return Poll::Ready(None);
            }
            return received.map(|received| received.err().map(Err));
        }
        // The node has its turn even after an error. A transport that gives nothing but errors must not silence it.
        let shown = self.as_mut().poll_node(cx);
        match (received, shown) {
            (Poll::Ready(Err(error)), shown) => {
                if let Poll::Ready(shown) = shown {
                    *self.project().held = shown;
                }
                Poll::Ready(Some(Err(error)))
            }
            (_, Poll::Ready(Some(shown))) => Poll::Ready(Some(shown.map_err(OverError::Node))),
            (Poll::Pending, Poll::Pending) => Poll::Pending,
            (Poll::Ready(Ok(())), _) | (_, Poll::Ready(None)) => Poll::Ready(None),
        }
    }

    /// Moves all waiting messages into the transport, and flushes it unless the node has more to send. Ready: no message waits.
    fn poll_send(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), T::Error>> {
        let this = self.project();
        let sent = if *this.progress == Progress::Draining {
            let send = |cx: &mut Context<'_>| this.outgoing.poll_send(this.transport, cx);
            let sent = this.close_timeout.poll(cx, LAST_MESSAGES, send);
            sent.map(|sent| sent.unwrap_or(Ok(())))
        } else {
            let sent = this.outgoing.poll_send(this.transport, cx);
            if sent.is_pending() {
                this.outgoing.report_wait(this.monitor);
            }
            sent
        };
        if matches!(sent, Poll::Ready(Err(_))) {
            tracing::debug!(target: LOG_TARGET, "the transport failed to send");
        }
        sent
    }

    /// Hands one message from the transport to the node.
    fn poll_receive(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Received<N, R, T::Error>> {
        let mut this = self.project();
        if *this.is_deaf {
            return Poll::Pending;
        }
        ready!(this.monitor.poll_may_receive(cx));
        let polled = this.transport.poll_next(cx);
        this.monitor
            .on_received(matches!(polled, Poll::Ready(Some(Err(_)))));
        Poll::Ready(match ready!(polled) {
            Some(Ok((from, message))) => {
                // Only a stopped node refuses a message, and it needs none.
                if let Poll::Ready(Ok(())) = this.node.as_mut().poll_ready(cx) {
                    let _ = this.node.start_send(Inbound::FromNode(from, message));
                }
                Ok(())
            }
            Some(Err(error)) => Err(OverError::Receive(error)),
            None => {
                *this.is_deaf = true;
                if *this.progress == Progress::Draining {
                    return Poll::Ready(Ok(()));
                }
                this.monitor
                    .on_ended(*this.is_stop_requested || this.node.is_stopping());
                let _ = this.node.poll_close(cx);
                Err(OverError::Ended)
            }
        })
    }

    /// Takes one output of the node. `Ready(None)`: there is nothing to show.
    fn poll_node(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Shown<N>>> {
        let mut this = self.project();
        let burst = std::mem::take(&mut this.outgoing.burst);
        let output = this.node.as_mut().poll_output(cx);
        let state = match output {
            Poll::Ready(Some(Ok(MsgRouter::ToSelf(state)))) => Some(state),
            Poll::Ready(Some(Ok(MsgRouter::ToNode(to, message)))) => {
                this.outgoing.put(to, message);
                return Poll::Ready(None);
            }
            Poll::Ready(Some(Err(failure))) => return Poll::Ready(Some(Err(failure))),
            Poll::Ready(None) => {
                *this.progress = Progress::Draining;
                this.node.state().filter(|_| this.shown.is_none()).cloned()
            }
            // The first state is read after the node was polled: only then does the node know how much time has passed.
            Poll::Pending if this.shown.is_none() && this.node.state().is_some() => {
                this.node.state().cloned()
            }
            // One more round flushes what the burst has left.
            Poll::Pending if burst => None,
            Poll::Pending => return Poll::Pending,
        };
        if state.is_none() || *this.shown == state {
            return Poll::Ready(None);
        }
        this.shown.clone_from(&state);
        Poll::Ready(state.map(Ok))
    }
}

impl<N, T, R> Stream for Over<N, T>
where
    N: Node,
    T: Stream<Item = Result<(N::Id, N::Message), R>> + Sink<(N::Id, N::Message)>,
{
    type Item = Result<N::State, Fault<N, R, T::Error>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(held) = self.as_mut().project().held.take() {
            return Poll::Ready(Some(held.map_err(OverError::Node)));
        }
        for _ in 0..ROUNDS {
            if self.progress == Progress::Ended {
                return Poll::Ready(None);
            }
            if let Some(item) = ready!(self.as_mut().poll_round(cx)) {
                return Poll::Ready(Some(item));
            }
        }
        // Under a flood of requests the node always has another reply, so its burst would never end, and nothing would be flushed.
        self.project().outgoing.burst = false;
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<N, T, R> FusedStream for Over<N, T>
where
    N: Node,
    T: Stream<Item = Result<(N::Id, N::Message), R>> + Sink<(N::Id, N::Message)>,
{
    /// Returns `true` if the stream will only return `None` from now on.
    fn is_terminated(&self) -> bool {
        self.progress == Progress::Ended
    }
}

impl<N: Node, T: Sink<(N::Id, N::Message)>> Sink<N::Command> for Over<N, T> {
    type Error = Error;

    /// Always ready.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped or its store has failed.
    fn poll_ready(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.get_pin_mut().poll_ready(cx)
    }

    /// Passes the command to the node, which acts on it immediately.
    ///
    /// # Errors
    /// Fails without changing the node's state if the command cannot be carried out or the node has stopped.
    fn start_send(self: Pin<&mut Self>, command: N::Command) -> Result<(), Error> {
        self.get_pin_mut().start_send(Inbound::FromSelf(command))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.get_pin_mut().poll_flush(cx)
    }

    /// Stops the node, unless this is the first close after a `Stop`. Completes immediately; the job drains and the final messages
    /// are sent as the stream is polled.
    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.get_pin_mut().poll_close(cx)
    }
}

impl<N, T> fmt::Debug for Over<N, T>
where
    N: Node + fmt::Debug,
    T: Sink<(N::Id, N::Message)> + fmt::Debug,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Over")
            .field("node", self.get_ref())
            .field("transport", self.transport())
            .field("progress", &self.progress)
            .finish_non_exhaustive()
    }
}

/// An error from a node or its transport, yielded by the stream of [`Over`].
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OverError<F, R, W = R> {
    /// The node's store failed. No output that depends on unsaved state has left the node.
    Node(F),
    /// The transport's stream returned an error. The stream of [`Over`] continues.
    Receive(R),
    /// The transport failed to send. The node retransmits what still matters, and the stream continues.
    Send(W),
    /// The transport's stream has ended. The node is stopped, and the stream of [`Over`] ends.
    Ended,
}

impl<F, R, W> OverError<F, R, W> {
    /// The part that failed, without the cause.
    const fn failure(&self) -> &'static str {
        match self {
            Self::Node(_) => "the node's store failed",
            Self::Receive(_) => RECEIVE_FAILED,
            Self::Send(_) => SEND_FAILED,
            Self::Ended => ENDED,
        }
    }
}

impl<F: fmt::Display, R: fmt::Display, W: fmt::Display> fmt::Display for OverError<F, R, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.failure())?;
        match self {
            Self::Node(cause) => write!(f, ": {cause}"),
            Self::Receive(cause) => write!(f, ": {cause}"),
            Self::Send(cause) => write!(f, ": {cause}"),
            Self::Ended => Ok(()),
        }
    }
}

/// Writes the same message as `Display`, but requires only `Debug` of the store's and the transport's errors.
impl<F: fmt::Debug, R: fmt::Debug, W: fmt::Debug> fmt::Debug for OverError<F, R, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.failure())?;
        match self {
            Self::Node(cause) => write!(f, ": {cause:?}"),
            Self::Receive(cause) => write!(f, ": {cause:?}"),
            Self::Send(cause) => write!(f, ": {cause:?}"),
            Self::Ended => Ok(()),
        }
    }
}

impl<F, R, W> error::Error for OverError<F, R, W>
where
    F: fmt::Debug + fmt::Display,
    R: fmt::Debug + fmt::Display,
    W: fmt::Debug + fmt::Display,
{
}
