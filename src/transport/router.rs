//! One sink per peer. A full sink delays neither the node nor the other peers.
//!
//! Absent here: connecting. The owner inserts sinks, and replaces those that the router reports as failed.

#[cfg(feature = "codec")]
mod connections;
#[cfg(feature = "codec")]
mod error;
#[cfg(feature = "codec")]
mod peer;

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::convert::Infallible;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use futures_sink::Sink;

#[cfg(feature = "codec")]
pub use connections::Connections;
#[cfg(feature = "codec")]
pub use error::ConnectionError;

use super::lossy::Lossy;
use super::turns::poll_in_turn;
use crate::id::Id;
use crate::message::{Message, MsgRouter, Payload};

/// Sends the messages of a node to one sink per peer, and never delays the node: each peer has a [`Lossy`] sink of its
/// own.
///
/// A router takes what comes out of the node, a [`MsgRouter`], and leaves reading to you. `Router::from_connections`
/// (feature `codec`) returns a whole transport instead, which also receives, and replaces connections while `forward` runs.
///
/// ```
/// use futures::{StreamExt, channel::mpsc, stream};
/// use streamraft::{Message, MessageKind, MsgRouter, MembershipVersion};
/// use streamraft::transport::Router;
///
/// # futures::executor::block_on(async {
/// let heartbeat = |id, round| -> MsgRouter<u64> {
///     let kind = MessageKind::Heartbeat { round, succession: None, lease_ms: 0 };
///     MsgRouter::ToNode(id, Message::new(1, MembershipVersion::new(0, 1), kind))
/// };
/// let node = stream::iter([heartbeat(2, 1), heartbeat(3, 1), heartbeat(2, 2), heartbeat(3, 2)]); // stands for a node
///
/// let mut router = Router::new();
/// let (to_2, at_2) = mpsc::channel(8);
/// let (to_3, at_3) = mpsc::channel(8);
/// router.insert(2, to_2);
/// router.insert(3, to_3);
///
/// let Ok(()) = node.map(Ok).forward(router).await;
/// assert_eq!(at_2.count().await, 2);
/// assert_eq!(at_3.count().await, 2);
/// # });
/// ```
///
/// Without a router, a full socket stops the node. `forward` does not poll a stream while its sink is full, so the
/// timers of the node stop, too. One dead peer would then silence a healthy cluster. With a router, a full socket
/// affects only the messages to its own peer: newer ones replace older ones.
///
/// To replace broken connections, await [`failed`](Self::failed) in the loop that polls the node. It reports the
/// connections that broke. It also sends waiting messages when a full socket takes more.
///
/// ```
/// # use futures::{SinkExt, StreamExt, channel::mpsc, stream};
/// # use streamraft::{Message, MessageKind, MsgRouter, MembershipVersion};
/// # use streamraft::transport::Router;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// # let kind = MessageKind::Heartbeat { round: 1, succession: None, lease_ms: 0 };
/// # let item: MsgRouter<u64> = MsgRouter::ToNode(2, Message::new(1, MembershipVersion::new(0, 1), kind));
/// # let mut node = stream::iter([item]).chain(stream::pending());
/// # let mut router = Router::new();
/// # router.insert(2, mpsc::channel(1).0);
/// loop {
///     tokio::select! {
///         Some(item) = node.next() => {
///             let Ok(()) = router.send(item).await; // never waits
///         }
///         (peer, error) = router.failed() => {
///             println!("lost {peer}: {error}"); // dial it, and `insert` the new sink
/// #           break;
///         }
///     }
/// }
/// # }
/// ```
///
/// - **Items.** [`MsgRouter::ToSelf`] is dropped. Look at it before this sink, with `inspect`. A message to a peer
///   without a sink is dropped and counted ([`unroutable`](Self::unroutable)).
/// - **Memory.** At most one request and one reply of a node wait per peer, and one error per peer that failed. For
///   other messages, [`Payload`] decides how many wait. Sending allocates nothing once the queues have grown.
/// - **Fairness.** The peers take turns, both in sending and in [`failed`](Self::failed).
/// - **Errors.** The router itself never fails. If a peer's sink fails, the router drops the sink and the messages that
///   wait for it, and keeps the error for [`failed`](Self::failed). It notices a broken sink only when it sends to it.
/// - **Wakes.** `poll_ready`, `poll_flush` and `poll_failed` send to every sink what it takes. The first two never
///   return `Pending`. As soon as a full sink takes more, it wakes the task that polled the router last. So poll a
///   router from one task.
/// - **Close.** Sends and flushes what waits, and closes all sinks at the same time. A peer that does not read can
///   delay this forever, so put a timeout around it. Other peers are closed meanwhile. Later messages count as
///   unroutable. To send to a peer again, insert it again.
/// - **Cancel safety.** `send`, `feed` and `flush` never wait. `failed` and `close` can be dropped and called again.
///   Dropping the router discards what waits.
#[must_use = "sinks do nothing unless polled"]
pub struct Router<I, S: Sink<M>, M: Payload = Message<I>> {
    sinks: BTreeMap<I, Lossy<S, M>>,
    /// The next turn of sending begins after this peer.
    last_sent: Option<I>,
    failed: BTreeMap<I, S::Error>,
    /// The next turn of failures begins after this peer. Otherwise a peer that fails again and again would hide the
    /// failures of the peers after it.
    last_failed: Option<I>,
    unroutable: u64,
    /// The task that waits in `poll_failed`.
    watcher: Option<Waker>,
}

impl<I: Id, S: Sink<M> + Unpin, M: Payload> Router<I, S, M> {
    /// A router without peers.
    pub fn new() -> Self {
        Self {
            sinks: BTreeMap::new(),
            last_sent: None,
            failed: BTreeMap::new(),
            last_failed: None,
            unroutable: 0,
            watcher: None,
        }
    }

    /// Adds a peer, or replaces its sink and returns the old one.
    ///
    /// Messages that wait for the peer go to the new sink. If the peer has failed and nobody has taken the error, the
    /// error is dropped.
    pub fn insert(&mut self, id: I, sink: S) -> Option<S> {
        self.failed.remove(&id);
        // The task in `poll_failed` must poll the new sink.
        self.wake();
        match self.sinks.entry(id) {
            Entry::Vacant(vacant) => {
                vacant.insert(Lossy::new(sink));
                None
            }
            Entry::Occupied(lossy) => Some(lossy.into_mut().replace(sink)),
        }
    }

    /// Removes a peer and returns its sink, neither flushed nor closed. Messages that wait for the peer are discarded,
    /// and so is an error that nobody has taken.
    pub fn remove<Q: Ord + ?Sized>(&mut self, id: &Q) -> Option<S>
    where
        I: Borrow<Q>,
    {
        self.failed.remove(id);
        self.sinks.remove(id).map(Lossy::into_inner)
    }

    /// Whether the peer has a sink. A peer whose sink failed has none.
    #[must_use]
    pub fn contains<Q: Ord + ?Sized>(&self, id: &Q) -> bool
    where
        I: Borrow<Q>,
    {
        self.sinks.contains_key(id)
    }

    /// The sink of a peer.
    #[must_use]
    pub fn get_ref<Q: Ord + ?Sized>(&self, id: &Q) -> Option<&S>
    where
        I: Borrow<Q>,
    {
        self.sinks.get(id).map(Lossy::get_ref)
    }

    /// The sink of a peer, mutably. A message that is sent to it directly may overtake those that wait.
    #[must_use]
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, id: &Q) -> Option<&mut S>
    where
        I: Borrow<Q>,
    {
        self.sinks.get_mut(id).map(Lossy::get_mut)
    }

    /// The ids of the peers that have a sink, in ascending order.
    pub fn peers(&self) -> impl ExactSizeIterator<Item = &I> {
        self.sinks.keys()
    }

    /// How many peers have a sink.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sinks.len()
    }

    /// Whether no peer has a sink.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sinks.is_empty()
    }

    /// Returns all sinks. Messages that wait are discarded.
    #[must_use]
    pub fn into_inner(self) -> BTreeMap<I, S> {
        let sinks = self.sinks.into_iter();
        sinks.map(|(id, sink)| (id, sink.into_inner())).collect()
    }

    /// How many messages were dropped because their peer had no sink, or a closed one.
    #[must_use]
    pub fn unroutable(&self) -> u64 {
        self.unroutable
    }

    /// Takes one peer whose sink failed, and the error. The sink was dropped when it failed. The peers take turns.
    #[must_use]
    pub fn take_failed(&mut self) -> Option<(I, S::Error)> {
        let next = poll_in_turn(&mut self.failed, &mut self.last_failed, |_, _| {
            Poll::Ready(())
        });
        match next {
            Poll::Ready((id, ())) => self.failed.remove_entry(&id),
            Poll::Pending => None,
        }
    }

    /// Sends to every sink as much as it accepts, then returns one peer whose sink failed, and the error.
    ///
    /// Pending while no sink has failed. The task is woken when a sink fails or takes more.
    pub fn poll_failed(&mut self, cx: &mut Context<'_>) -> Poll<(I, S::Error)> {
        // Removed for now, so that a failure that is found in this call does not wake the task.
        let watcher = self.watcher.take();
        self.send_waiting(cx);
        if let Some(failed) = self.take_failed() {
            return Poll::Ready(failed);
        }
        let mut watcher = watcher.unwrap_or_else(|| cx.waker().clone());
        watcher.clone_from(cx.waker());
        self.watcher = Some(watcher);
        Poll::Pending
    }

    /// Waits until a sink fails, and returns the peer and the error. Meanwhile, it sends waiting messages.
    ///
    /// Cancel safe: an error is taken only when it is returned.
    pub async fn failed(&mut self) -> (I, S::Error) {
        poll_fn(|cx| self.poll_failed(cx)).await
    }

    /// Sends to every sink what it takes. A full sink keeps the waker, so this method does not wait for it.
    fn send_waiting(&mut self, cx: &mut Context<'_>) {
        let _ = self.poll_sinks(|sink| sink.poll_waiting(cx));
    }

    /// Polls every sink, and removes those that fail. Ready when all are ready.
    fn poll_sinks(
        &mut self,
        mut poll: impl FnMut(Pin<&mut Lossy<S, M>>) -> Poll<Result<(), S::Error>>,
    ) -> Poll<()> {
        let mut all = Poll::Ready(());
        let failures = self.failed.len();
        let Self {
            sinks,
            last_sent,
            failed,
            ..
        } = self;
        let _ = poll_in_turn(sinks, last_sent, |id, sink| {
            match poll(Pin::new(sink)) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => {
                    tracing::warn!(peer = ?id, "the sink of a peer failed and was removed");
                    failed.insert(id.clone(), error);
                }
                Poll::Pending => all = Poll::Pending,
            }
            Poll::<()>::Pending // so that all of them are polled
        });
        if self.failed.len() > failures {
            self.sinks.retain(|id, _| !self.failed.contains_key(id));
            self.wake();
        }
        all
    }

    fn wake(&mut self) {
        if let Some(watcher) = self.watcher.take() {
            watcher.wake();
        }
    }
}

impl<I: Id, S: Sink<M> + Unpin, M: Payload> Sink<MsgRouter<I, M>> for Router<I, S, M> {
    type Error = Infallible;

    fn poll_ready(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // `forward` flushes only when its stream is pending. With a stream that is always ready, nothing would be sent.
        self.get_mut().send_waiting(cx);
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, item: MsgRouter<I, M>) -> Result<(), Infallible> {
        let this = self.get_mut();
        if let MsgRouter::ToNode(id, message) = item {
            let sink = this.sinks.get_mut(&id).map(Pin::new);
            if !sink.is_some_and(|sink| sink.put(message)) {
                this.unroutable = this.unroutable.saturating_add(1);
                tracing::trace!(peer = ?id, "dropped a message to a peer without a sink");
            }
        }
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.get_mut().send_waiting(cx);
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        let closed = self.get_mut().poll_sinks(|sink| sink.poll_closed(cx));
        closed.map(Ok)
    }
}

impl<I: Id, S: Sink<M> + Unpin, M: Payload> Default for Router<I, S, M> {
    fn default() -> Self {
        Self::new()
    }
}

impl<I: Id, S: Sink<M> + Unpin, M: Payload> Extend<(I, S)> for Router<I, S, M> {
    /// Inserts every peer. The sink that a peer had before is dropped.
    fn extend<T: IntoIterator<Item = (I, S)>>(&mut self, peers: T) {
        for (id, sink) in peers {
            self.insert(id, sink);
        }
    }
}

impl<I: Id, S: Sink<M> + Unpin, M: Payload> FromIterator<(I, S)> for Router<I, S, M> {
    fn from_iter<T: IntoIterator<Item = (I, S)>>(peers: T) -> Self {
        let mut router = Self::new();
        router.extend(peers);
        router
    }
}

impl<I: fmt::Debug, S: Sink<M>, M: Payload> fmt::Debug for Router<I, S, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// Only the ids, because sinks and their errors need not be `Debug`.
        struct Ids<'a, I, V>(&'a BTreeMap<I, V>);
        impl<I: fmt::Debug, V> fmt::Debug for Ids<'_, I, V> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_set().entries(self.0.keys()).finish()
            }
        }
        f.debug_struct("Router")
            .field("peers", &Ids(&self.sinks))
            .field("failed", &Ids(&self.failed))
            .field("unroutable", &self.unroutable)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures_test::task::noop_context;

    use super::*;
    use crate::{MembershipVersion, MessageKind};

    struct Broken;

    impl Sink<Message<u64>> for Broken {
        type Error = ();

        fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), ()>> {
            Poll::Ready(Err(()))
        }

        fn start_send(self: Pin<&mut Self>, _: Message<u64>) -> Result<(), ()> {
            Err(())
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), ()>> {
            Poll::Ready(Err(()))
        }

        fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), ()>> {
            Poll::Ready(Err(()))
        }
    }

    #[test]
    fn a_repeatedly_failing_peer_does_not_hide_other_failures() {
        let mut router = Router::new();
        let version = MembershipVersion::new(0, 1);
        let mut seen = Vec::new();
        router.insert(1, Broken);
        router.insert(2, Broken);
        for _ in 0..4 {
            for peer in [1, 2] {
                let message = Message::new(1, version, MessageKind::TimeoutNow);
                let item = MsgRouter::ToNode(peer, message);
                let _ = Pin::new(&mut router).start_send(item);
            }
            let Poll::Ready((peer, ())) = router.poll_failed(&mut noop_context()) else {
                panic!("both are broken");
            };
            seen.push(peer);
            router.insert(peer, Broken);
        }
        assert!(seen.contains(&1) && seen.contains(&2), "{seen:?}");
    }
}
