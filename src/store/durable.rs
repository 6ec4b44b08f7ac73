//! Saves a node's hard state before the node sends anything that depends on it.
//!
//! Where the state is saved is up to the store.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::{FusedStream, Stream};
use futures_sink::Sink;
use pin_project::pin_project;

use super::VoteStore;
use super::last_write::LastWrite;
use crate::diagnostics::store_watch::{Awaited, StoreWatch};
use crate::node::stop_on::StopOn;
use crate::runtime::clock::{OptionalAlarm, now};
use crate::transport::driver::over::{Node, Over};
use crate::types::error::Error;
use crate::types::id::Id;
use crate::types::message::{Inbound, MsgRouter};
use crate::types::state::{HardState, NodeState};

/// A node whose votes survive a restart.
///
/// Create one with [`TinyRaft::durable`](crate::TinyRaft::durable), or with [`new`](Self::new) for a custom node
/// type. The stream yields the items of the inner node, wrapped in `Ok`. When a [`ToSelf`](MsgRouter::ToSelf) item
/// carries a new [`HardState`], that item and all later ones are held back until the store has saved the state.
///
/// ```
/// use futures::StreamExt;
/// use streamraft::store::MemoryStore;
/// use streamraft::{Config, MsgRouter, TinyRaft};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let disk = MemoryStore::new(); // a `FileStore`, except in tests
/// let mut node = TinyRaft::new(Config::new("a", ["a"])?)?.durable(disk.clone());
///
/// let Some(Ok(MsgRouter::ToSelf(state))) = node.next().await else { panic!("the first item is a state") };
/// assert_eq!(disk.saved().as_ref(), Some(state.hard_state()));
/// # Ok(()) }
/// ```
///
/// - **Errors.** A store error is yielded once, as the last item. The unsaved state and all later items are never
///   emitted. The stream then ends, and the sink returns [`Error::Stopped`]. Fix the cause and restart the node
///   from its store. In the meantime, the other nodes elect a leader, and any lease that this node held expires.
/// - **A stalled store.** While a save is pending, the inner node is not polled, so it neither campaigns nor sends
///   heartbeats. It still accepts input. A leader whose disk stalls is replaced after the election timeout, and
///   steps down as soon as the disk responds. A stall has no effect while there is nothing to save, and a leader
///   only saves when its membership changes or when it is deposed. The node [warns](crate::reference::troubleshooting#slow-stores-and-stuck-followers)
///   if its store is slow or hangs.
/// - **Startup.** The first state is saved like any other. If the store is empty, that state contains the newly
///   generated disk id. A `FileStore` that already holds the state skips the write.
/// - **Wakeups.** The inner node wakes the task that polls the stream, and so does the store while a save is
///   pending. The sink is always ready.
/// - **Closing.** The stream ends once the last state has been saved and yielded. If the store stalls, the stream
///   ends 3 s after the node was stopped.
/// - **Cancel safety.** `next()` and `send()` are cancel safe. If this value is dropped during a save, the state
///   may or may not be on disk, but nothing that depends on the state has been sent.
#[pin_project]
#[derive(Debug)]
#[must_use = "a node does nothing unless it is polled"]
pub struct Durable<N: Node, S> {
    #[pin]
    node: N,
    #[pin]
    store: S,
    save: Save<NodeState<N::Id>>,
    // The state that the store holds, or an initial state that needs no save.
    saved: Option<HardState<N::Id>>,
    // The state that the stream yielded last.
    shown: NodeState<N::Id>,
    last_write: LastWrite,
    watch: StoreWatch,
    // Tells the inner node how long it has waited for the store, so that its log does not blame the CPU or the peers.
    on_delay: fn(Pin<&mut N>, Duration),
    // Wakes the task for the checks of `watch`.
    alarm: OptionalAlarm,
    has_store_failed: bool,
}

/// ```text
///   Idle ◀──── saved ────▶ Running ── the store failed ──▶ Failed ──▶ Ended
///    └──────────────── the node has ended ─────────────────────────────▲
/// ```
#[derive(Debug)]
enum Save<T> {
    /// The node is polled for its next item.
    Idle,
    /// The state is yielded once its hard state has been saved.
    Running(T),
    /// The error was yielded, and no item follows it.
    Failed,
    /// The stream has ended.
    Ended,
}

impl<N, S, I> Durable<N, S>
where
    N: Node<Id = I, State = NodeState<I>, Failure = Infallible> + AsRef<NodeState<I>>,
    S: VoteStore<I>,
    I: Id,
{
    /// Makes a custom node durable, such as a wrapper around a `TinyRaft`.
    ///
    /// Configure the node with [`Config::restore`](crate::Config::restore), even if the store is empty. Call `new`
    /// before the node is first polled, because items that it has already yielded are not saved.
    pub fn new(node: N, store: S) -> Self {
        let shown = node.as_ref().clone();
        let hard_state = shown.hard_state();
        Self {
            // Only a node in term 0 without a disk id needs no initial save. Any other node may have voted since it was
            // restored, or has a new disk id.
            saved: (hard_state.term() == 0 && hard_state.disk() == 0).then(|| hard_state.clone()),
            save: Save::Idle,
            node,
            store,
            shown,
            last_write: LastWrite::default(),
            watch: StoreWatch::default(),
            on_delay: |_, _| {},
            alarm: OptionalAlarm::default(),
            has_store_failed: false,
        }
    }

    /// Replaces the default watch with one that knows the node's id and settings.
    pub(crate) fn watched_by(self, watch: StoreWatch, on_delay: fn(Pin<&mut N>, Duration)) -> Self {
        Self {
            watch,
            on_delay,
            ..self
        }
    }

    /// Stops the node gracefully when `signal` resolves, and prepares it for two plain `forward`s. See [`StopOn`].
    pub fn stop_on<F: Future>(self, signal: F) -> StopOn<Self, F> {
        StopOn::new(self, signal)
    }

    /// Drives the node and a transport together; see [`Over`].
    pub fn over<T, R>(self, transport: T) -> Over<Self, T>
    where
        T: Stream<Item = Result<(I, N::Message), R>> + Sink<(I, N::Message)>,
    {
        Over::new(self, transport)
    }
}

impl<N: Node, S> Durable<N, S> {
    /// Returns a reference to the inner node, whose state may be newer than the saved one.
    pub fn get_ref(&self) -> &N {
        &self.node
    }

    /// Returns a mutable reference to the inner node. Items taken directly from its stream bypass the store.
    pub fn get_mut(&mut self) -> &mut N {
        &mut self.node
    }

    /// Returns a pinned mutable reference to the inner node. Items taken directly from its stream bypass the store.
    pub fn get_pin_mut(self: Pin<&mut Self>) -> Pin<&mut N> {
        self.project().node
    }

    /// Returns a reference to the store.
    pub fn store(&self) -> &S {
        &self.store
    }

    /// Returns the inner node and the store. A state that is waiting to be saved is lost, and the node's later items
    /// are no longer saved before they are emitted.
    pub fn into_inner(self) -> (N, S) {
        (self.node, self.store)
    }

    /// Returns whether input must be rejected. The inner node does not know that its store has failed.
    fn has_failed(&self) -> bool {
        matches!(self.save, Save::Failed | Save::Ended)
    }

    /// Returns whether a stop must not reach the inner node, which would log it as the reason for its unfinished work.
    pub(crate) fn ignores_stop(&self) -> bool {
        self.has_store_failed
    }
}

impl<N: Node + AsRef<NodeState<N::Id>>, S> Durable<N, S> {
    /// Returns the latest saved state. While a save is pending, this is the last state that the stream has yielded.
    pub fn state(&self) -> &NodeState<N::Id> {
        let present = self.node.as_ref();
        let is_saved = present.hard_state() == self.shown.hard_state() && !self.has_failed();
        if is_saved { present } else { &self.shown }
    }

    /// Whether the store holds the inner node's current term, and has not failed.
    pub(crate) fn has_saved_term(&self) -> bool {
        self.node.as_ref().term() == self.shown.term() && !self.has_failed()
    }
}

impl<N, S, I> Stream for Durable<N, S>
where
    N: Node<Id = I, State = NodeState<I>, Failure = Infallible>,
    S: VoteStore<I>,
    I: Id,
{
    type Item = Result<MsgRouter<I, N::Message>, S::Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut this = self.project();
        loop {
            match this.save {
                Save::Idle => {
                    let Some(Ok(item)) = ready!(this.node.as_mut().poll_output(cx)) else {
                        *this.save = Save::Ended;
                        return Poll::Ready(None);
                    };
                    let MsgRouter::ToSelf(state) = item else {
                        return Poll::Ready(Some(Ok(item)));
                    };
                    *this.save = Save::Running(state);
                }
                Save::Running(state) => {
                    let hard_state = state.hard_state();
                    if this.saved.as_ref() != Some(hard_state) {
                        let called_at = now();
                        this.watch.begin(called_at, Awaited::Vote, state);
                        let Poll::Ready(saved) = this.store.as_mut().poll_save(cx, hard_state)
                        else {
                            // A draining node would never stop by itself, because it is not polled during a save.
                            let ready = ready!(this.node.as_mut().poll_ready(cx));
                            if ready != Err(Error::Stopped) && !this.node.is_stopping() {
                                let (now, present) = (now(), this.node.state().unwrap_or(state));
                                this.watch.count_call(called_at, now);
                                this.watch.check(now, Awaited::Vote, present);
                                if let Some(delay) = this.watch.delay() {
                                    (this.on_delay)(this.node.as_mut(), delay);
                                }
                                let due = this.watch.next_check();
                                if due.and_then(|at| this.alarm.poll(at, cx))
                                    == Some(Poll::Ready(()))
                                {
                                    cx.waker().wake_by_ref();
                                }
                                return Poll::Pending;
                            }
                            ready!(this.last_write.poll_overdue(cx));
                            this.node.on_store_failure();
                            *this.save = Save::Ended;
                            return Poll::Ready(None);
                        };
                        *this.alarm = OptionalAlarm::default();
                        if let Err(error) = saved {
                            tracing::error!(
                                term = hard_state.term(),
                                "failed to save the vote, so the node stops"
                            );
                            this.node.on_store_failure();
                            (*this.save, *this.has_store_failed) = (Save::Failed, true);
                            return Poll::Ready(Some(Err(error)));
                        }
                        let (now, present) = (now(), this.node.state().unwrap_or(state));
                        this.watch.count_call(called_at, now);
                        let delay = this.watch.delay();
                        this.watch.end(now, Awaited::Vote, present);
                        if let Some(delay) = delay {
                            (this.on_delay)(this.node.as_mut(), delay);
                        }
                        *this.saved = Some(hard_state.clone());
                        if this.node.as_mut().poll_ready(cx) == Poll::Ready(Ok(())) {
                            // A save during the drain must not use up the time for the last one.
                            *this.last_write = LastWrite::default();
                        }
                    }
                    this.shown.clone_from(state);
                    *this.save = Save::Idle;
                    return Poll::Ready(Some(Ok(MsgRouter::ToSelf(this.shown.clone()))));
                }
                Save::Failed | Save::Ended => {
                    *this.save = Save::Ended;
                    return Poll::Ready(None);
                }
            }
        }
    }
}

impl<N, S, I> FusedStream for Durable<N, S>
where
    N: Node<Id = I, State = NodeState<I>, Failure = Infallible>,
    S: VoteStore<I>,
    I: Id,
{
    /// Returns `true` only after the stream has returned `None`.
    fn is_terminated(&self) -> bool {
        matches!(self.save, Save::Ended)
    }
}

impl<N: Node, S> Sink<Inbound<N::Id, N::Message, N::Command>> for Durable<N, S> {
    type Error = Error;

    /// Returns `Ready` immediately.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node was stopped or its store has failed.
    fn poll_ready(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if self.has_failed() {
            return Poll::Ready(Err(Error::Stopped));
        }
        self.project().node.poll_ready(cx)
    }

    fn start_send(
        self: Pin<&mut Self>,
        input: Inbound<N::Id, N::Message, N::Command>,
    ) -> Result<(), Error> {
        if self.has_failed() {
            return Err(Error::Stopped);
        }
        self.project().node.start_send(input)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.project().node.poll_flush(cx)
    }

    /// Stops the node and returns `Ready` immediately. Keep polling the stream to send the last messages.
    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if self.ignores_stop() {
            return Poll::Ready(Ok(()));
        }
        self.project().node.poll_close(cx)
    }
}

impl<N, S, I> Node for Durable<N, S>
where
    N: Node<Id = I, State = NodeState<I>, Failure = Infallible> + AsRef<NodeState<I>>,
    S: VoteStore<I>,
    I: Id,
{
    type Id = I;
    type Message = N::Message;
    type State = NodeState<I>;
    type Command = N::Command;
    type Failure = S::Error;

    fn poll_output(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<MsgRouter<I, N::Message>, S::Error>>> {
        self.poll_next(cx)
    }

    fn state(&self) -> Option<&NodeState<I>> {
        Some(self.state())
    }

    fn is_stopping(&self) -> bool {
        self.node.is_stopping()
    }

    fn begin_stop(self: Pin<&mut Self>, cx: &mut Context<'_>) {
        if !self.ignores_stop() {
            self.project().node.begin_stop(cx);
        }
    }

    fn is_recoverable(&self, _: &S::Error) -> bool {
        false
    }
}
