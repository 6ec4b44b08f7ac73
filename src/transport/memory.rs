//! A network in memory, for tests.
//!
//! Absent here: tasks, encoding, and random faults. A sender puts each message straight into the recipient's inbox.
#![expect(
    clippy::disallowed_types,
    reason = "a test and its nodes share the network, and none of them waits while it holds the lock"
)]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};
use std::{fmt, iter, slice};

use futures_core::{FusedStream, Stream};
use futures_sink::Sink;
use tokio::task::coop;

use super::overflow::OverflowLog;
use super::queue::{Overflow, Queue};
use super::turns::poll_in_turn;
use crate::codec::Wire;
use crate::runtime::clock::{Alarm, now};
use crate::types::id::{Id, NodeId};
use crate::types::message::{Message, Payload};

/// How many messages can be in flight from one node to another, as if in the buffers of a socket.
const WINDOW: usize = 1_024;

const MAX_DELAY: Duration = Duration::from_secs(24 * 60 * 60);

/// An in-memory network for tests, which can isolate nodes and delay their messages.
///
/// [`connect`](Self::connect) returns a transport for a [`TinyRaft`](crate::TinyRaft), a `Raft` or `Groups`. The network spawns no
/// task, and works on tokio's paused clock. Clones control the same network, and the transports keep working after it is dropped.
/// The guide shows how to [test a job](crate::guide::jobs#test-your-job) with it.
///
/// ```
/// use futures::prelude::*;
/// use streamraft::{Config, TinyRaft, transport::MemoryNetwork};
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let network = MemoryNetwork::new();
/// network.partition(&[1, 2]);
/// let mut states = stream::SelectAll::new();
/// for id in 1..=5 {
///     states.push(TinyRaft::new(Config::with_id(id, 1..=5)?)?.over(network.connect(id)));
/// }
/// while let Some(state) = states.try_next().await? {
///     if let Some(leader) = state.leader() {
///         assert!([3, 4, 5].contains(leader)); // only the majority can elect a leader
///         break;
///     }
/// }
/// # Ok(()) }
/// ```
pub struct MemoryNetwork<I = NodeId, M: Payload = Message<I>>(Arc<Mutex<Shared<I, M>>>);

struct Shared<I, M: Payload> {
    inboxes: BTreeMap<I, Inbox<I, M>>,
    /// No message enters or leaves any of these sets.
    partitions: BTreeSet<BTreeSet<I>>,
    delay: Duration,
    last_serial: u64,
    overflows: OverflowLog,
}

struct Inbox<I, M: Payload> {
    /// Identifies the transport. An aborted task drops its transport late, which must not disconnect the restarted node.
    serial: u64,
    pipes: BTreeMap<I, Pipe<M>>,
    waker: Option<Waker>,
}

/// The messages from one node to another.
struct Pipe<M: Payload> {
    /// Each message with its time of arrival. If newer messages replaced these, no heartbeat would survive a long delay.
    in_flight: VecDeque<(Instant, M)>,
    waiting: Queue<M>,
    /// Tells the recipient that the sender has disconnected.
    report: Option<M>,
}

impl<I: Id, M: Payload> MemoryNetwork<I, M> {
    /// Creates a network without nodes, partitions or delay.
    #[must_use]
    pub fn new() -> Self {
        Self(Arc::new(Mutex::new(Shared {
            inboxes: BTreeMap::new(),
            partitions: BTreeSet::new(),
            delay: Duration::ZERO,
            last_serial: 0,
            overflows: OverflowLog::default(),
        })))
    }

    /// Returns a transport for the node with this id. If the id already has a transport, the older one is closed, as in a restart.
    pub fn connect(&self, id: I) -> MemoryTransport<I, M> {
        let mut shared = self.lock();
        let wakers = shared.disconnect(&id);
        shared.last_serial += 1;
        let serial = shared.last_serial;
        let inbox = Inbox {
            serial,
            pipes: BTreeMap::new(),
            waker: None,
        };
        shared.inboxes.insert(id.clone(), inbox);
        drop(shared);
        wakers.into_iter().for_each(Waker::wake);
        MemoryTransport {
            network: self.clone(),
            id,
            serial,
            last_read: None,
            alarm: Alarm::default(),
            has_ended: false,
        }
    }

    /// Cuts one node off from all others, like a [`partition`](Self::partition) with only this id.
    pub fn isolate(&self, id: &I) {
        self.partition(slice::from_ref(id));
    }

    /// Cuts these nodes off from all others, in both directions, until [`heal`](Self::heal) is called.
    ///
    /// Messages across the cut are lost without a report, but those that were sent earlier still arrive. Earlier partitions
    /// stay in effect, and a partition also applies to nodes that connect later.
    pub fn partition(&self, ids: &[I]) {
        self.lock().partitions.insert(ids.iter().cloned().collect());
    }

    /// Removes all partitions. The delay is unchanged.
    pub fn heal(&self) {
        self.lock().partitions.clear();
    }

    /// Sets the one-way delay of later messages, which is capped at one day. With a delay, polling a transport requires a tokio
    /// runtime with the time driver enabled.
    pub fn set_delay(&self, delay: Duration) {
        self.lock().delay = delay.min(MAX_DELAY);
    }

    /// Returns how many messages were dropped because their [queue was full](super::Queueing::InOrder).
    #[must_use]
    pub fn overflowed(&self) -> u64 {
        self.lock().overflows.count()
    }

    fn lock(&self) -> MutexGuard<'_, Shared<I, M>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<I: Id, M: Payload> Shared<I, M> {
    /// The inbox of a transport, unless that transport is closed.
    fn inbox(&mut self, id: &I, serial: u64) -> Option<&mut Inbox<I, M>> {
        self.inboxes.get_mut(id).filter(|it| it.serial == serial)
    }

    /// Returns the task to wake once the lock is released.
    fn send(&mut self, from: &I, to: &I, message: M) -> Option<Waker>
    where
        M: Wire,
    {
        if from == to || is_cut(&self.partitions, from, to) {
            return None;
        }
        let inbox = self.inboxes.get_mut(to)?;
        let pipe = inbox.pipes.entry(from.clone()).or_insert_with(|| Pipe {
            in_flight: VecDeque::new(),
            waiting: Queue::default(),
            report: None,
        });
        if pipe.report.is_none() {
            pipe.report = message.disconnected(false);
        }
        if let Err(overflow) = pipe.waiting.put(message) {
            self.overflows.record(to, overflow);
        }
        pipe.refill(now() + self.delay);
        inbox.waker.take()
    }

    /// Returns the tasks to wake once the lock is released.
    fn disconnect(&mut self, id: &I) -> Vec<Waker> {
        let mut wakers = Vec::from_iter(self.inboxes.remove(id).and_then(|it| it.waker));
        let arrival = now() + self.delay;
        for (peer, inbox) in &mut self.inboxes {
            let Some(pipe) = inbox.pipes.get_mut(id) else {
                continue;
            };
            let is_reachable = !is_cut(&self.partitions, id, peer);
            let report = pipe.report.take().filter(|_| is_reachable);
            let waiting = iter::from_fn(|| pipe.waiting.take());
            if pipe.in_flight.len() > WINDOW {
                // The peer has not read what the previous transport left behind, so each restart would add another full queue.
                waiting.for_each(|it| self.overflows.record(peer, Overflow::of(&it)));
            } else {
                let last = waiting.chain(report).map(|it| (arrival, it));
                pipe.in_flight.extend(last);
            }
            wakers.extend(inbox.waker.take());
        }
        wakers
    }
}

fn is_cut<I: Id>(partitions: &BTreeSet<BTreeSet<I>>, a: &I, b: &I) -> bool {
    partitions.iter().any(|it| it.contains(a) != it.contains(b))
}

impl<M: Payload> Pipe<M> {
    fn refill(&mut self, arrival: Instant) {
        if self.in_flight.len() < WINDOW
            && let Some(message) = self.waiting.take()
        {
            self.in_flight.push_back((arrival, message));
        }
    }

    fn next_arrival(&self) -> Option<Instant> {
        self.in_flight.front().map(|(at, _)| *at)
    }

    fn receive(&mut self, now: Instant, delay: Duration) -> Option<M> {
        self.next_arrival().filter(|at| *at <= now)?;
        let (_, message) = self.in_flight.pop_front()?;
        self.refill(now + delay);
        Some(message)
    }
}

/// One node's connection to a [`MemoryNetwork`]: a `Stream` of `(sender, message)`, and a `Sink` of `(receiver, message)`.
///
/// Pass it to [`over`](crate::TinyRaft::over) or to an [`Adapter`](super::Adapter), or poll it yourself. Neither half ever fails.
///
/// - **Sending** never waits, and needs no flush. A message to this node itself, or to an id without a transport, is dropped.
/// - **Order and memory.** Up to 1,024 unread messages from each sender are in flight, and arrive in order. Further messages wait in
///   a bounded queue, as [`Payload`] defines.
/// - **Fairness.** Senders are served round-robin, and each message uses some of the task's [budget](tokio::task::coop).
/// - **Wakeups.** The arrival of a message, and a close, wake the task that last polled the stream.
/// - **Closing** the sink, or dropping the transport, ends the stream and discards its unread messages. Later sends are dropped,
///   but earlier ones still arrive. Each reachable peer that was sent a message then gets a [report](Wire::disconnected) with
///   `exited: false`, before any message from this id's next transport.
/// - **Cancel safety.** `send` and `close` never wait, and the future of `next()` can be dropped without losing a message.
///
/// A leader hands over when its [`Over`](crate::Over) is dropped. To test a crash without a handover,
/// [`isolate`](MemoryNetwork::isolate) the node first.
#[must_use = "dropping a transport disconnects its node"]
pub struct MemoryTransport<I: Id = NodeId, M: Payload = Message<I>> {
    network: MemoryNetwork<I, M>,
    id: I,
    serial: u64,
    /// The next turn of reading begins after this peer.
    last_read: Option<I>,
    alarm: Alarm,
    has_ended: bool,
}

impl<I: Id, M: Payload> MemoryTransport<I, M> {
    fn disconnect(&self) {
        let mut shared = self.network.lock();
        if shared.inbox(&self.id, self.serial).is_some() {
            let wakers = shared.disconnect(&self.id);
            drop(shared);
            wakers.into_iter().for_each(Waker::wake);
        }
    }
}

impl<I: Id, M: Wire> Stream for MemoryTransport<I, M> {
    type Item = Result<(I, M), Infallible>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let budget = ready!(coop::poll_proceed(cx));
        loop {
            let mut shared = this.network.lock();
            let (now, delay) = (now(), shared.delay);
            let Some(inbox) = shared.inbox(&this.id, this.serial) else {
                this.has_ended = true;
                return Poll::Ready(None);
            };
            let received = poll_in_turn(&mut inbox.pipes, &mut this.last_read, |_, pipe| {
                pipe.receive(now, delay).map_or(Poll::Pending, Poll::Ready)
            });
            if received.is_ready() {
                budget.made_progress();
                return received.map(|item| Some(Ok(item)));
            }
            // Dropping a waker can drop its task, and with it a transport, which takes the lock.
            let _previous = inbox.waker.replace(cx.waker().clone());
            let arrival = inbox.pipes.values().filter_map(Pipe::next_arrival).min();
            drop(shared);
            ready!(arrival.map_or(Poll::Pending, |at| this.alarm.poll(at, cx)));
        }
    }
}

impl<I: Id, M: Wire> FusedStream for MemoryTransport<I, M> {
    /// Returns `true` once the stream has returned `None`.
    fn is_terminated(&self) -> bool {
        self.has_ended
    }
}

impl<I: Id, M: Wire> Sink<(I, M)> for MemoryTransport<I, M> {
    type Error = Infallible;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, (to, message): (I, M)) -> Result<(), Infallible> {
        let mut shared = self.network.lock();
        if shared.inbox(&self.id, self.serial).is_some()
            && let Some(waker) = shared.send(&self.id, &to, message)
        {
            drop(shared);
            waker.wake();
        }
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.network.lock().overflows.expire();
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.disconnect();
        Poll::Ready(Ok(()))
    }
}

impl<I: Id, M: Payload> Drop for MemoryTransport<I, M> {
    fn drop(&mut self) {
        self.disconnect();
    }
}

impl<I, M: Payload> Clone for MemoryNetwork<I, M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<I: Id, M: Payload> Default for MemoryNetwork<I, M> {
    fn default() -> Self {
        Self::new()
    }
}

impl<I: Id, M: Payload> fmt::Debug for MemoryNetwork<I, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shared = self.lock();
        f.debug_struct("MemoryNetwork")
            .field("connected", &shared.inboxes.keys())
            .field("partitions", &shared.partitions)
            .field("delay", &shared.delay)
            .finish_non_exhaustive()
    }
}

impl<I: Id, M: Payload> fmt::Debug for MemoryTransport<I, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryTransport")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}
