//! The queue in which the requests of handles and clients wait for their node.
//!
//! A bounded tokio channel hands free capacity to the sender that has waited longest, which must then be polled to use it. If that future
//! is parked, as in a `select!` loop or under `buffered`, the capacity is lost to everyone else. Here a caller deposits its request at
//! once, and the queue admits it when there is room. So the order is that of the calls, and no progress depends on a caller.
//!
//! Memory stays bounded, because the requests beyond the capacity belong to callers that still wait. Dropping a caller removes its request.
//!
//! A caller that runs in the loop that polls the node would wait forever, so it also [watches](Deposit::answer) whether the node is polled.
//!
//! A caller can also reserve a place for a request that somebody else builds later. The requests behind that place wait for it.
#![expect(clippy::disallowed_types, reason = "handles share it with their node")]
#![cfg_attr(
    not(feature = "replicated"),
    expect(dead_code, reason = "a node without a log uses only a part")
)]
#![expect(
    clippy::indexing_slicing,
    reason = "each index comes from adding a budget, and none is removed"
)]

#[cfg(test)]
mod tests;
mod unpolled;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::task::coop::poll_proceed;

use crate::runtime::flag::Flag;
#[cfg(feature = "raft")]
pub(crate) use unpolled::NOT_POLLED;
use unpolled::Pulse;
pub(crate) use unpolled::Unanswered;

/// How many requests of one budget can be admitted before the node receives them, however light they are. Only these outlive their callers.
const MAX_ADMITTED: usize = 1_024;

/// Creates a queue that admits requests while their weights add up to at most `capacity`.
pub(crate) fn channel<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let shared = Arc::new(Shared {
        state: Mutex::new(State {
            admitted: VecDeque::new(),
            budgets: vec![Budget::new(capacity)],
            is_closed: false,
        }),
        has_admitted: Flag::default(),
        pulse: Pulse::new(),
    });
    let receiver = Receiver {
        shared: Arc::clone(&shared),
        may_have_requests: false,
    };
    (Sender { shared, budget: 0 }, receiver)
}

struct Shared<T> {
    /// Nothing is woken or dropped under this lock, because that can drop a caller, which needs the lock.
    state: Mutex<State<T>>,
    has_admitted: Flag,
    pulse: Pulse,
}

struct State<T> {
    admitted: VecDeque<(Slot<T>, Cost)>,
    budgets: Vec<Budget<T>>,
    is_closed: bool,
}

enum Slot<T> {
    Filled(T),
    /// Neither end of this channel registers a waker, so it can be read under the lock.
    Reserved(oneshot::Receiver<T>),
}

/// A capacity, and the requests that wait for it.
struct Budget<T> {
    free: usize,
    /// How many of its requests are admitted, but not received.
    admitted: usize,
    /// The requests and their weights, by the order of their arrival.
    waiting: BTreeMap<u64, (Slot<T>, usize)>,
    next_id: u64,
    /// The requests with lower ids were admitted or withdrawn.
    first_waiting: u64,
}

#[derive(Clone, Copy)]
struct Cost {
    budget: usize,
    /// The number of the request within its budget.
    id: u64,
    weight: usize,
}

impl<T> Budget<T> {
    fn new(capacity: usize) -> Self {
        Self {
            free: capacity,
            admitted: 0,
            waiting: BTreeMap::new(),
            next_id: 0,
            first_waiting: 0,
        }
    }

    /// Takes the capacity for one request, if there is enough.
    fn try_admit(&mut self, weight: usize) -> bool {
        let fits = weight <= self.free && self.admitted < MAX_ADMITTED;
        if fits {
            (self.free, self.admitted) = (self.free - weight, self.admitted + 1);
        }
        fits
    }
}

impl<T> State<T> {
    /// Returns capacity to its budget, and admits the oldest requests that fit. Returns whether there were any.
    fn refund(&mut self, cost: Cost) -> bool {
        let (budget, before) = (&mut self.budgets[cost.budget], self.admitted.len());
        budget.free += cost.weight;
        while let Some((_, &(_, weight))) = budget.waiting.first_key_value()
            && budget.try_admit(weight)
            && let Some((id, (request, _))) = budget.waiting.pop_first()
        {
            budget.first_waiting = id + 1;
            self.admitted
                .push_back((request, Cost { id, weight, ..cost }));
        }
        self.admitted.len() > before
    }

    /// Takes the oldest admitted request, which keeps its capacity. Returns `None` while its place is only reserved.
    fn receive(&mut self) -> Option<(T, Cost)> {
        loop {
            let (slot, cost) = self.admitted.pop_front()?;
            let request = match slot {
                Slot::Filled(request) => Some(request),
                Slot::Reserved(mut later) => match later.try_recv() {
                    Err(TryRecvError::Empty) => {
                        self.admitted.push_front((Slot::Reserved(later), cost));
                        return None;
                    }
                    request => request.ok(),
                },
            };
            self.budgets[cost.budget].admitted -= 1;
            if let Some(request) = request {
                self.refund(Cost { weight: 0, ..cost });
                return Some((request, cost));
            }
            self.refund(cost);
        }
    }
}

impl<T> Shared<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn refund(&self, cost: Cost) {
        let has_admitted = self.lock().refund(cost);
        if has_admitted {
            self.has_admitted.raise();
        }
    }
}

/// The callers' end of a queue.
pub(crate) struct Sender<T> {
    shared: Arc<Shared<T>>,
    budget: usize,
}

impl<T> Sender<T> {
    /// Returns a sender with a capacity of its own, so that its requests neither wait for those of this one nor delay them.
    pub(crate) fn with_own_capacity(&self, capacity: usize) -> Self {
        let mut state = self.shared.lock();
        state.budgets.push(Budget::new(capacity));
        Self {
            shared: Arc::clone(&self.shared),
            budget: state.budgets.len() - 1,
        }
    }

    /// Deposits a request, whose weight must not exceed the capacity. Keep the result while you wait for the answer.
    ///
    /// A closed queue drops the request, so the caller learns of that through the request's reply channel.
    pub(crate) fn send(&self, request: T, weight: usize) -> Deposit<'_, T> {
        self.deposit(Slot::Filled(request), weight)
    }

    /// Like [`send`](Self::send), for a request that does not exist yet. The node must use [`Receiver::poll_recv`].
    ///
    /// All later requests wait for the reservation, so never leave it with a caller's future, which might be parked.
    pub(crate) fn reserve(&self, weight: usize) -> (Deposit<'_, T>, Reservation<T>) {
        let (request, later) = oneshot::channel();
        let reservation = Reservation {
            request: Some(request),
            shared: Arc::clone(&self.shared),
        };
        (self.deposit(Slot::Reserved(later), weight), reservation)
    }

    fn deposit(&self, request: Slot<T>, weight: usize) -> Deposit<'_, T> {
        let mut guard = self.shared.lock();
        let state = &mut *guard;
        let (index, budget) = (self.budget, &mut state.budgets[self.budget]);
        let id = budget.next_id;
        budget.next_id += 1;
        let is_queued = state.is_closed || !budget.waiting.is_empty() || !budget.try_admit(weight);
        let cost = Cost {
            budget: index,
            id,
            weight,
        };
        if !is_queued {
            state.admitted.push_back((request, cost));
            drop(guard);
            self.shared.has_admitted.raise();
        } else {
            if !state.is_closed {
                budget.waiting.insert(id, (request, weight));
            }
            drop(guard);
        }
        Deposit {
            sender: self,
            id,
            is_queued,
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.shared.lock().is_closed
    }

    /// The number of admitted requests that the node has not received yet. `None`: the queue is closed.
    pub(crate) fn backlog(&self) -> Option<usize> {
        let state = self.shared.lock();
        (!state.is_closed).then(|| state.admitted.len())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            budget: self.budget,
        }
    }
}

/// A caller's claim on its request. Dropping it withdraws the request, unless the queue has admitted it.
#[must_use = "dropping it withdraws a request that has to wait"]
pub(crate) struct Deposit<'a, T> {
    sender: &'a Sender<T>,
    id: u64,
    /// The request was not admitted at once.
    is_queued: bool,
}

impl<T> Deposit<'_, T> {
    /// Returns `false` if the node cannot have seen the request.
    pub(crate) fn is_admitted(&self) -> bool {
        let Sender { shared, budget } = self.sender;
        !self.is_queued || self.id < shared.lock().budgets[*budget].first_waiting
    }

    /// Takes the request back, even if it was admitted. Returns `false` if the node has received it.
    fn withdraw(&self) -> bool {
        if self.leave_queue() {
            return true;
        }
        let (shared, budget) = (&self.sender.shared, self.sender.budget);
        let mut state = shared.lock();
        let is_ours = |(_, cost): &(_, Cost)| (cost.budget, cost.id) == (budget, self.id);
        let index = state.admitted.iter().position(is_ours);
        let Some((_request, cost)) = index.and_then(|index| state.admitted.remove(index)) else {
            return false;
        };
        state.budgets[budget].admitted -= 1;
        drop(state);
        shared.refund(cost);
        true
    }

    /// Takes the request back if it still waits for capacity. Returns whether it did.
    fn leave_queue(&self) -> bool {
        let (shared, budget, id) = (&self.sender.shared, self.sender.budget, self.id);
        let withdrawn = shared.lock().budgets[budget].waiting.remove(&id);
        if withdrawn.is_some() {
            // Lighter requests may have waited behind this one.
            let weight = 0;
            shared.refund(Cost { budget, id, weight });
        }
        withdrawn.is_some()
    }
}

impl<T> Drop for Deposit<'_, T> {
    fn drop(&mut self) {
        if self.is_queued {
            self.leave_queue();
        }
    }
}

/// A place in the queue. Dropping it gives the place up.
pub(crate) struct Reservation<T> {
    request: Option<oneshot::Sender<T>>,
    shared: Arc<Shared<T>>,
}

impl<T> Reservation<T> {
    /// Whether the place is gone, because its deposit was withdrawn or the queue has refused it.
    pub(crate) fn is_void(&self) -> bool {
        self.request.as_ref().is_none_or(oneshot::Sender::is_closed)
    }

    /// Puts the request into its place, or drops it if the place is gone.
    pub(crate) fn fill(mut self, request: T) {
        if let Some(place) = self.request.take() {
            let _ = place.send(request);
        }
    }
}

impl<T> Drop for Reservation<T> {
    fn drop(&mut self) {
        // The node must find the channel closed when it wakes up.
        self.request = None;
        self.shared.has_admitted.raise();
    }
}

/// The capacity that a received request takes, until this value is dropped.
pub(crate) struct Permit<T> {
    shared: Arc<Shared<T>>,
    cost: Cost,
}

impl<T> Drop for Permit<T> {
    fn drop(&mut self) {
        self.shared.refund(self.cost);
    }
}

/// The node's end of a queue. Dropping it drops all requests.
pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    /// Lets a node that has no requests skip the lock.
    may_have_requests: bool,
}

impl<T> Receiver<T> {
    /// Shows the waiting callers that the node is being polled, even if it takes no request now. They wake the task of `cx` to check.
    #[inline]
    pub(crate) fn show_poll(&self, cx: &Context<'_>) {
        self.shared.pulse.beat(cx);
    }

    /// Takes the oldest admitted request. Like a tokio channel, it yields when the task has used up its budget.
    pub(crate) fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<(T, Permit<T>)> {
        self.may_have_requests |= self.shared.has_admitted.take(cx);
        if !self.may_have_requests {
            return Poll::Pending;
        }
        let progress = ready!(poll_proceed(cx));
        let mut state = self.shared.lock();
        let next = state.receive();
        self.may_have_requests = !state.admitted.is_empty();
        drop(state);
        next.map_or(Poll::Pending, |(request, cost)| {
            progress.made_progress();
            let shared = Arc::clone(&self.shared);
            Poll::Ready((request, Permit { shared, cost }))
        })
    }

    /// Takes all admitted requests, and frees their capacity. The next request wakes the task of `cx`.
    pub(crate) fn take_admitted(&mut self, cx: &Context<'_>) -> Vec<T> {
        if !(self.shared.has_admitted.take(cx) | std::mem::take(&mut self.may_have_requests)) {
            return Vec::new();
        }
        let mut state = self.shared.lock();
        let mut requests = Vec::with_capacity(state.admitted.len());
        for _ in 0..state.admitted.len() {
            if let Some((request, cost)) = state.receive() {
                requests.push(request);
                state.refund(cost);
            }
        }
        self.may_have_requests = !state.admitted.is_empty();
        drop(state);
        if self.may_have_requests {
            cx.waker().wake_by_ref();
        }
        requests
    }

    /// The number of admitted requests.
    pub(crate) fn len(&self) -> usize {
        self.shared.lock().admitted.len()
    }

    /// Drops the waiting requests and all future ones. The admitted ones can still be received.
    pub(crate) fn close(&mut self) {
        let mut state = self.shared.lock();
        state.is_closed = true;
        let budgets = state.budgets.iter_mut();
        let waiting: Vec<_> = budgets.map(|it| std::mem::take(&mut it.waiting)).collect();
        drop(state);
        drop(waiting);
    }

    /// Drops all present and future requests.
    pub(crate) fn end(&mut self) {
        self.close();
        let admitted = std::mem::take(&mut self.shared.lock().admitted);
        drop(admitted);
        self.shared.has_admitted.unregister();
        self.shared.pulse.end();
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.end();
    }
}

impl<T> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender").finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver").finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for Permit<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Permit").field(&self.cost.weight).finish()
    }
}
