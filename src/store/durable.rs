//! Saves what a node must remember before anything that depends on it leaves the node.
//!
//! Absent here: where it is saved. That is the store's part.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::{FusedStream, Stream};
use futures_sink::Sink;
use pin_project_lite::pin_project;

use super::VoteStore;
use super::last_write::LastWrite;
use crate::error::Error;
use crate::id::Id;
use crate::message::{Inbound, MsgRouter};
use crate::over::{Node, Over};
use crate::state::{HardState, NodeState};

pin_project! {
    /// A node whose votes survive a restart.
    ///
    /// [`TinyRaft::durable`](crate::TinyRaft::durable) creates one. For a wrapper of your own, use [`new`](Self::new). The stream
    /// returns the items of the node, in `Ok`. If a [`ToSelf`](MsgRouter::ToSelf) has a new [`HardState`], the store saves that
    /// first. The item and everything after it wait until then.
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
    /// - **Errors.** An error of the store comes out once, as the last item. The unsaved state and everything after it never leave
    ///   the node. Then the stream ends, and the sink returns [`Error::Stopped`]. Restart the node from its store when the cause is
    ///   gone. Meanwhile the other nodes elect a leader, and a lease that this node held runs out by itself.
    /// - **A stalled store.** While a save is pending, the node is not polled: it neither campaigns nor sends heartbeats. Input still
    ///   goes in. A leader whose disk stalls is replaced after the election timeout, and steps down as soon as the disk answers. A
    ///   stall has no effect while there is nothing to save: a leader saves only when its membership changes, or when it is deposed.
    /// - **At the start.** The first state is saved like any other. On an empty store, it has the new id of the disk. A `FileStore`
    ///   that already holds the state writes nothing.
    /// - **Wakes.** The node wakes the task that polls the stream, and so does the store while a save is pending. The sink is
    ///   always ready.
    /// - **Close.** The stream ends after the last state was saved and returned. If the store stalls, it ends 3 s after the stop.
    /// - **Cancel safety.** `next()` and `send()` can be dropped at any await point. If this value is dropped during a save, the
    ///   state may or may not be on disk, and nothing that depends on it has left.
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
        // The state that came out last.
        shown: NodeState<N::Id>,
        last_write: LastWrite,
    }
}

/// ```text
///   Idle ◀──── saved ────▶ Running ── the store failed ──▶ Failed ──▶ Ended
///    └──────────────── the node has ended ─────────────────────────────▲
/// ```
#[derive(Debug)]
enum Save<T> {
    /// The node is polled for its next item.
    Idle,
    /// This state comes out when its hard state is saved.
    Running(T),
    /// The error has come out, and nothing else will.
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
    /// Makes a node of your own durable, such as a wrapper around a `TinyRaft`. Call [`Config::restore`](crate::Config::restore)
    /// for that node, even if the store is empty. Call `new` before the node is polled, because earlier items were not saved.
    pub fn new(node: N, store: S) -> Self {
        let shown = node.as_ref().clone();
        let hard_state = shown.hard_state();
        Self {
            // Any other node may have voted since it was restored, or has a new disk id that must be saved.
            saved: (hard_state.term() == 0 && hard_state.disk() == 0).then(|| hard_state.clone()),
            save: Save::Idle,
            node,
            store,
            shown,
            last_write: LastWrite::default(),
        }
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
    /// The node. Its state may be newer than what was saved.
    pub fn get_ref(&self) -> &N {
        &self.node
    }

    /// The node, mutably, for its methods. Items taken directly from its stream were not saved.
    pub fn get_mut(&mut self) -> &mut N {
        &mut self.node
    }

    /// The node, pinned. Items taken directly from its stream were not saved.
    pub fn get_pin_mut(self: Pin<&mut Self>) -> Pin<&mut N> {
        self.project().node
    }

    /// The store.
    pub fn store(&self) -> &S {
        &self.store
    }

    /// Returns the node and the store. A state that waits to be saved is lost, and unsaved items can leave the node from now on.
    pub fn into_inner(self) -> (N, S) {
        (self.node, self.store)
    }

    /// Whether the node takes no input any more. After a failure of the store the node itself does not know that.
    fn has_failed(&self) -> bool {
        matches!(self.save, Save::Failed | Save::Ended)
    }
}

impl<N: Node + AsRef<NodeState<N::Id>>, S> Durable<N, S> {
    /// The newest saved state. While a save is pending, this is the last state that the stream has returned.
    pub fn state(&self) -> &NodeState<N::Id> {
        let present = self.node.as_ref();
        let is_saved = present.hard_state() == self.shown.hard_state() && !self.has_failed();
        if is_saved { present } else { &self.shown }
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
                        let Poll::Ready(saved) = this.store.as_mut().poll_save(cx, hard_state)
                        else {
                            let Err(Error::Stopped) = ready!(this.node.as_mut().poll_ready(cx))
                            else {
                                return Poll::Pending;
                            };
                            ready!(this.last_write.poll_overdue(cx));
                            *this.save = Save::Ended;
                            return Poll::Ready(None);
                        };
                        if let Err(error) = saved {
                            tracing::error!(
                                term = hard_state.term(),
                                "failed to save the vote, so the node stops"
                            );
                            *this.save = Save::Failed;
                            return Poll::Ready(Some(Err(error)));
                        }
                        *this.saved = Some(hard_state.clone());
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
    /// True only after the stream has returned `None`.
    fn is_terminated(&self) -> bool {
        matches!(self.save, Save::Ended)
    }
}

impl<N: Node, S> Sink<Inbound<N::Id, N::Message, N::Command>> for Durable<N, S> {
    type Error = Error;

    /// Always ready.
    ///
    /// # Errors
    /// [`Error::Stopped`] after the node was stopped, or its store failed.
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

    /// Stops the node. Ready at once: the last messages leave through the stream.
    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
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
}
