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
use pin_project_lite::pin_project;

pub(crate) use crate::contract::{Node, NodeMessage};
use crate::error::Error;
use crate::message::{Inbound, MsgRouter};
use crate::transport::outgoing::{Outgoing, ROUNDS};

pin_project! {
    /// A node together with its transport. Poll this value to run the election.
    ///
    /// Made by the node's `over` method, such as [`TinyRaft::over`](crate::TinyRaft::over).
    ///
    /// - **The transport** is any value, such as a `Mesh`, that is both a `Stream` and a `Sink`. The stream yields the sender and its
    ///   message, as `Result<(I, M), R>`. The sink takes the receiver and the message for it, as `(I, M)`. To poll the
    ///   node yourself, with `forward` or `select!`, put the same transport into an [`Adapter`](crate::transport::Adapter).
    /// - **The result** is a stream of the node's states: first the current state, then each new one. Commands go into the sink, or
    ///   to the node's methods through [`get_mut`](Self::get_mut).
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
    /// - **Order.** A message that depends on a state is sent after that state was taken from this stream. With a store, the
    ///   state is saved first.
    /// - **A full transport** stops neither timers nor states. Messages that do not fit wait in a bounded queue per peer; see
    ///   [`Payload`](crate::transport::Payload).
    /// - **Fairness.** Each round handles one message in (`Groups`: up to 8), one output of the node, and everything that waits to
    ///   leave. After 64 rounds a poll wakes its own task and lets others run.
    /// - **Errors** are items of the stream:
    ///   - [`OverError::Receive`] and [`OverError::Send`]: the transport failed, and the stream goes on. `Send` discards the messages
    ///     that wait, or only the one that the transport refused. `Mesh` repairs lost connections by itself and does not report them,
    ///     so a loop with `?` does not end because of them.
    ///   - [`OverError::Node`]: the node's store failed. The documentation of the node says whether the node can go on.
    ///   - [`OverError::Ended`]: the transport's stream has ended, so the node stops.
    /// - **Stopping.** Stop the node or close this sink, and keep polling. The stream yields the last state, sends the last messages,
    ///   and ends with `None`. A transport that accepts nothing can delay the end, so use a timeout. The transport is not closed:
    ///   close it through [`transport_mut`](Self::transport_mut).
    /// - **Dropping** this value stops the node. A leader hands over to its best successor, even if its task panics or is cancelled.
    ///   Its lease ends at once: [`Leadership`](crate::Leadership) shows that, but a [`NodeState`](crate::NodeState) that was taken
    ///   earlier does not. Dropping waits for nothing. If the store is still saving, or the transport is full, the other nodes
    ///   elect a leader after their timeouts.
    /// - **Wakes.** The node and the transport wake the task that polled this stream last. The sink is always ready.
    /// - **Cancel safety.** `next()` and `send()` can be dropped at any await point.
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
        progress: Progress,
    }

    impl<N: Node, T: Sink<(N::Id, N::Message)>> PinnedDrop for Over<N, T> {
        fn drop(this: Pin<&mut Self>) {
            // The transport may have panicked, and may panic again. A second panic that leaves `drop` would end the process.
            let _ = catch_unwind(AssertUnwindSafe(|| this.hand_over()));
        }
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
    /// Drives a node of any kind over a transport.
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
            progress: Progress::Running,
        }
    }

    /// The node.
    pub const fn get_ref(&self) -> &N {
        &self.node
    }

    /// The node, mutably, for its methods. Items taken directly from its stream are not sent.
    pub const fn get_mut(&mut self) -> &mut N {
        &mut self.node
    }

    /// The node, pinned. Items taken directly from its stream are not sent.
    pub fn get_pin_mut(self: Pin<&mut Self>) -> Pin<&mut N> {
        self.project().node
    }

    /// The transport.
    pub const fn transport(&self) -> &T {
        &self.transport
    }

    /// The transport, mutably, to add or remove a peer, or to close it after the node has stopped. Items taken directly from
    /// its stream do not reach the node.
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
        // The second time, a leader does not wait for its owner's work.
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
    /// Runs the node until `shutdown` resolves. Then a leader hands over, and this function returns.
    ///
    /// Views such as [`Leadership`](crate::Leadership) show the states. An error of the transport is logged, and the node goes on.
    ///
    /// Not cancel safe: dropping the future drops the node.
    ///
    /// # Errors
    /// The node cannot go on, because its store has failed. End the process, and let the platform restart it.
    pub async fn run(self, shutdown: impl Future) -> Result<(), N::Failure>
    where
        N::Failure: fmt::Display,
        R: fmt::Display,
        T::Error: fmt::Display,
    {
        let (mut this, mut shutdown) = (pin!(self), pin!(shutdown));
        let (mut is_stopped, mut failure) = (false, None);
        loop {
            let item = poll_fn(|cx| {
                if !is_stopped && shutdown.as_mut().poll(cx).is_ready() {
                    is_stopped = true;
                    failure = None; // the node has recovered from it
                    let _ = this.as_mut().get_pin_mut().poll_close(cx); // always ready
                }
                this.as_mut().poll_next(cx)
            });
            match item.await {
                Some(Ok(_)) => failure = None,
                Some(Err(OverError::Node(error))) => failure = Some(error),
                Some(Err(error)) => tracing::warn!("{error}"),
                None => break,
            }
        }
        // Tells the peers that this node has gone.
        let closed = poll_fn(|cx| this.as_mut().project().transport.poll_close(cx));
        if let Err(error) = closed.await {
            tracing::debug!("the transport was not closed: {error}");
        }
        failure.map_or(Ok(()), Err)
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
                *self.project().progress = Progress::Ended;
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
        let sent = this.outgoing.poll_send(this.transport, cx);
        if matches!(sent, Poll::Ready(Err(_))) {
            tracing::debug!("the transport could not send");
        }
        sent
    }

    /// Hands one message from the transport to the node.
    fn poll_receive(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Received<N, R, T::Error>> {
        let mut this = self.project();
        if *this.is_deaf {
            return Poll::Pending;
        }
        Poll::Ready(match ready!(this.transport.poll_next(cx)) {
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
                tracing::warn!("the transport has ended: the node stops");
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
    /// True when the stream returns only `None` from now on.
    fn is_terminated(&self) -> bool {
        self.progress == Progress::Ended
    }
}

impl<N: Node, T: Sink<(N::Id, N::Message)>> Sink<N::Command> for Over<N, T> {
    type Error = Error;

    /// Always ready.
    ///
    /// # Errors
    /// [`Error::Stopped`] after the node was stopped, or its store failed.
    fn poll_ready(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.get_pin_mut().poll_ready(cx)
    }

    /// Hands the command to the node, which acts on it at once.
    ///
    /// # Errors
    /// A command that cannot be carried out, or any command after the node was stopped. The node's state is unchanged.
    fn start_send(self: Pin<&mut Self>, command: N::Command) -> Result<(), Error> {
        self.get_pin_mut().start_send(Inbound::FromSelf(command))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.get_pin_mut().poll_flush(cx)
    }

    /// Stops the node. Ready at once: the last messages leave as the stream is polled.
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

/// An error of a node or of its transport. The stream of [`Over`] yields it.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OverError<F, R, W = R> {
    /// The node's store failed. Nothing unsaved has left the node.
    Node(F),
    /// The transport's stream returned an error. The stream goes on.
    Receive(R),
    /// The transport failed to send. The node repeats what still matters, and the stream goes on.
    Send(W),
    /// The transport will not receive anything any more. The node is stopped, and the stream ends.
    Ended,
}

impl<F, R, W> OverError<F, R, W> {
    /// The part that failed, without the cause.
    const fn failure(&self) -> &'static str {
        match self {
            Self::Node(_) => "the node's store failed",
            Self::Receive(_) => "the transport reported an error",
            Self::Send(_) => "the transport failed to send",
            Self::Ended => "the transport has ended, so the node stops",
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

/// Writes the sentence of `Display`. The errors of the store and of the transport need only `Debug` for it.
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
