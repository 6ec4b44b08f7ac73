//! One sink per peer. A full sink delays neither the node nor the other peers.
//!
//! Absent here: connecting. The owner inserts sinks, and replaces those that the router reports as failed.

#[cfg(feature = "codec")]
mod connections;
#[cfg(feature = "codec")]
mod error;
#[cfg(feature = "codec")]
mod incoming;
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

use super::driver::closing::{CloseTimeout, LAST_MESSAGES};
use super::lossy::Lossy;
use super::overflow::OverflowLog;
use super::turns::poll_in_turn;
use crate::diagnostics::rate_limit::PeerBudget;
use crate::runtime::clock::now;
use crate::types::id::Id;
use crate::types::message::{Message, MsgRouter, Payload};

/// Sends a node's messages to one sink per peer without ever applying backpressure to the node. Each peer has its own
/// [`Lossy`] sink.
///
/// A router accepts the node's outputs, of type [`MsgRouter`], and leaves receiving to you. `Router::from_connections`
/// (feature `codec`) returns a complete transport instead, which also receives, and replaces connections while
/// `forward` runs.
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
/// Without a router, a full socket would stall the node and its timers, because `forward` does not poll a stream while
/// its sink is full. One dead peer could then silence a healthy cluster. With a router, a full socket affects only the
/// messages to its own peer, of which newer ones replace older ones.
///
/// To replace broken connections, await [`failed`](Self::failed) in the loop that polls the node. It reports each
/// broken connection, and also sends queued messages when a full socket has room again.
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
/// - **Items.** [`MsgRouter::ToSelf`] is dropped, so observe it upstream with `inspect`. A message to a peer without a
///   sink is dropped and counted in [`unroutable`](Self::unroutable).
/// - **Memory.** At most one request and one reply of a node are queued per peer, and one error per failed peer. For
///   other messages, [`Payload`] sets the limit. Queueing a message does not allocate once the queues have grown.
/// - **Overflow.** Messages beyond that limit are dropped with a warning, and counted in [`overflowed`](Self::overflowed).
///   Packets that must arrive need [their own channel](crate::transport#inside-your-own-protocol).
/// - **Fairness.** Peers are served round-robin, both when sending and in [`failed`](Self::failed).
/// - **Errors.** The router itself never fails. If a peer's sink fails, the router drops the sink and its queued
///   messages, and keeps the error for [`failed`](Self::failed), so a sink need not be usable after an error. The
///   router notices a broken sink only when it sends to that sink.
/// - **Wakeups.** `poll_ready`, `poll_flush` and `poll_failed` send as much as each sink accepts. The first two never
///   return `Pending`. When a full sink has room again, it wakes the task that last polled the router, so poll a router
///   from only one task.
/// - **Closing** sends and flushes the queued messages, and closes all sinks concurrently. If a peer does not read
///   for 5 s, the close logs a warning and gives up, provided that tokio's timer is available. Later messages count as
///   unroutable. To send to a peer again, insert it again.
/// - **Cancel safety.** `send`, `feed` and `flush` never wait. `failed` and `close` can be cancelled and called again.
///   Dropping the router discards the queued messages.
#[must_use = "sinks do nothing unless polled"]
pub struct Router<I, S: Sink<M>, M: Payload = Message<I>> {
    sinks: BTreeMap<I, Lossy<S, M>>,
    /// The next turn of sending begins after this peer.
    last_sent: Option<I>,
    failed: BTreeMap<I, S::Error>,
    /// The next turn of failures begins after this peer. Otherwise a peer that fails again and again would hide the
    /// failures of the peers after it.
    last_failed: Option<I>,
    failure_lines: PeerBudget<I>,
    unroutable: u64,
    overflows: OverflowLog,
    /// The task that waits in `poll_failed`.
    watcher: Option<Waker>,
    close_timeout: CloseTimeout,
}

impl<I: Id, S: Sink<M> + Unpin, M: Payload> Router<I, S, M> {
    /// Creates a router without peers.
    pub fn new() -> Self {
        Self {
            sinks: BTreeMap::new(),
            last_sent: None,
            failed: BTreeMap::new(),
            last_failed: None,
            failure_lines: PeerBudget::default(),
            unroutable: 0,
            overflows: OverflowLog::default(),
            watcher: None,
            close_timeout: CloseTimeout::default(),
        }
    }

    /// Adds a peer, or replaces its sink and returns the old one.
    ///
    /// Messages that are queued for the peer go to the new sink. If the peer has failed and its error has not been
    /// taken, the error is dropped.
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

    /// Removes a peer and returns its sink, without flushing or closing it. The peer's queued messages and any error
    /// that has not been taken are discarded.
    pub fn remove<Q: Ord + ?Sized>(&mut self, id: &Q) -> Option<S>
    where
        I: Borrow<Q>,
    {
        self.failed.remove(id);
        self.sinks.remove(id).map(Lossy::into_inner)
    }

    /// Returns `true` if the peer has a sink. A peer whose sink has failed has none.
    #[must_use]
    pub fn contains<Q: Ord + ?Sized>(&self, id: &Q) -> bool
    where
        I: Borrow<Q>,
    {
        self.sinks.contains_key(id)
    }

    /// Returns a reference to a peer's sink.
    #[must_use]
    pub fn get_ref<Q: Ord + ?Sized>(&self, id: &Q) -> Option<&S>
    where
        I: Borrow<Q>,
    {
        self.sinks.get(id).map(Lossy::get_ref)
    }

    /// Returns a mutable reference to a peer's sink. A message sent to it directly may overtake queued ones.
    #[must_use]
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, id: &Q) -> Option<&mut S>
    where
        I: Borrow<Q>,
    {
        self.sinks.get_mut(id).map(Lossy::get_mut)
    }

    /// Returns the ids of the peers that have a sink, in ascending order.
    pub fn peers(&self) -> impl ExactSizeIterator<Item = &I> {
        self.sinks.keys()
    }

    /// Returns the number of peers that have a sink.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sinks.len()
    }

    /// Returns `true` if no peer has a sink.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sinks.is_empty()
    }

    /// Returns all sinks, discarding any queued messages.
    #[must_use]
    pub fn into_inner(self) -> BTreeMap<I, S> {
        let sinks = self.sinks.into_iter();
        sinks.map(|(id, sink)| (id, sink.into_inner())).collect()
    }

    /// Returns how many messages were dropped because their peer's sink was missing or closed.
    #[must_use]
    pub fn unroutable(&self) -> u64 {
        self.unroutable
    }

    /// Returns how many messages were dropped because their [queue was full](crate::transport::Queueing::InOrder).
    #[must_use]
    pub fn overflowed(&self) -> u64 {
        self.overflows.count()
    }

    /// Takes the id and the error of one peer whose sink has failed, choosing among such peers round-robin. The sink
    /// was dropped when it failed.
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
    /// Returns `Pending` while no sink has failed. The task is woken when a sink fails or has room again.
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

    /// Waits until a sink fails, and returns the peer and the error. Queued messages are sent while it waits.
    ///
    /// This method is cancel safe: an error is taken only when it is returned.
    pub async fn failed(&mut self) -> (I, S::Error) {
        poll_fn(|cx| self.poll_failed(cx)).await
    }

    /// Sends to every sink what it takes. A full sink keeps the waker, so this method does not wait for it.
    fn send_waiting(&mut self, cx: &mut Context<'_>) {
        self.overflows.expire();
        let _ = self.poll_sinks(|sink| sink.poll_waiting(cx));
    }

    /// Polls every sink, and removes those that fail. Ready when all are ready.
    fn poll_sinks(
        &mut self,
        mut poll: impl FnMut(Pin<&mut Lossy<S, M>>) -> Poll<Result<(), S::Error>>,
    ) -> Poll<()> {
        let mut all = Poll::Ready(());
        let failures = self.failed.len();
        let _ = poll_in_turn(&mut self.sinks, &mut self.last_sent, |id, sink| {
            match poll(Pin::new(sink)) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => {
                    if self.failure_lines.take(id, now()) {
                        tracing::warn!(peer = ?id, "the sink of a peer failed and was removed");
                    }
                    self.failed.insert(id.clone(), error);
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
            match sink.map_or(Ok(false), |sink| sink.put(message)) {
                Ok(true) => {}
                Ok(false) => {
                    this.unroutable = this.unroutable.saturating_add(1);
                    tracing::trace!(peer = ?id, "dropped a message to a peer without a sink");
                }
                Err(overflow) => this.overflows.record(&id, overflow),
            }
        }
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.get_mut().send_waiting(cx);
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        let this = self.get_mut();
        let mut timeout = std::mem::take(&mut this.close_timeout);
        let close = |cx: &mut Context<'_>| this.poll_sinks(|sink| sink.poll_closed(cx)).map(Ok);
        let closed = timeout.poll(cx, LAST_MESSAGES, close);
        // Peers can be inserted after a close, and the next close then gets the full time.
        if closed.is_pending() {
            this.close_timeout = timeout;
        }
        closed
    }
}

impl<I: Id, S: Sink<M> + Unpin, M: Payload> Default for Router<I, S, M> {
    fn default() -> Self {
        Self::new()
    }
}

impl<I: Id, S: Sink<M> + Unpin, M: Payload> Extend<(I, S)> for Router<I, S, M> {
    /// Inserts every peer, dropping any sink that it had before.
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
