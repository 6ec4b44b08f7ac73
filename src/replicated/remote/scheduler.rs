//! Limits how many calls of a client run at once, without letting a parked caller block the others.
//!
//! A running call occupies a connection, and the client has no task that could finish it. If only its own caller polled it, a parked
//! `buffered` stream could keep all connections forever. So the scheduler owns the calls, and a waiting caller that sees no progress
//! polls the running calls too. The result of a parked caller is kept until that caller is polled again.
#![expect(clippy::disallowed_types, reason = "clones share a client's calls")]

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use atomic_waker::AtomicWaker;
use tokio::time::{Instant, sleep_until};

/// A waiting caller checks for progress after a delay that doubles between these bounds. Helping at once would cost a fifth of the reads
/// per second, because the helper competes with the callers.
const FIRST_CHECK: Duration = Duration::from_millis(10);
const MAX_CHECK: Duration = Duration::from_millis(500);

/// Runs up to `limit` calls at once, in the order of their arrival.
pub(super) struct Scheduler<R> {
    limit: usize,
    calls: Mutex<Calls<R>>,
    /// The helping caller that was polled last. Waking thousands for each response would be slow. If this one is parked too, another
    /// one takes its place at its next check.
    helper: Arc<AtomicWaker>,
}

struct Calls<R> {
    running: BTreeMap<u64, Arc<Call<R>>>,
    waiting: BTreeMap<u64, Arc<Call<R>>>,
    last_id: u64,
    /// How many calls have made room for a waiting one.
    ended: u64,
}

struct Call<R> {
    id: u64,
    stage: Mutex<Stage<R>>,
    signal: Arc<Signal>,
}

enum Stage<R> {
    Unfinished(Pin<Box<dyn Future<Output = R> + Send>>),
    Finished(R),
    Gone,
}

/// The waker of a call.
struct Signal {
    is_woken: AtomicBool,
    caller: AtomicWaker,
    helper: Arc<AtomicWaker>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.caller.wake();
        self.helper.wake();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<R> Scheduler<R> {
    pub(super) fn new(limit: usize) -> Self {
        let calls = Calls {
            running: BTreeMap::new(),
            waiting: BTreeMap::new(),
            last_id: 0,
            ended: 0,
        };
        Self {
            limit,
            calls: Mutex::new(calls),
            helper: Arc::default(),
        }
    }

    /// Runs `future` when its turn comes. Returns `None` if it has not started by `deadline`. Dropping the call drops `future`.
    pub(super) async fn run(
        &self,
        deadline: Instant,
        future: impl Future<Output = R> + Send + 'static,
    ) -> Option<R> {
        let caller = self.enqueue(Box::pin(future));
        let call = &*caller.call;
        if !self.turn(call, deadline).await {
            return None;
        }
        poll_fn(|cx| {
            call.signal.caller.register(cx.waker());
            self.step(call);
            let mut stage = lock(&call.stage);
            match std::mem::replace(&mut *stage, Stage::Gone) {
                Stage::Finished(result) => Poll::Ready(Some(result)),
                unfinished => {
                    *stage = unfinished;
                    Poll::Pending
                }
            }
        })
        .await
    }

    /// Waits until the call has started. Returns `false` if the deadline comes first, and the call then never starts.
    async fn turn(&self, call: &Call<R>, deadline: Instant) -> bool {
        let (mut delay, mut last_ended, mut is_helping) = (FIRST_CHECK, None, false);
        let mut check = pin!(sleep_until(deadline.min(Instant::now() + delay)));
        poll_fn(|cx| {
            // The start of the call wakes its caller.
            call.signal.caller.register(cx.waker());
            let calls = lock(&self.calls);
            let (is_waiting, ended) = (calls.waiting.contains_key(&call.id), calls.ended);
            drop(calls);
            if !is_waiting {
                return Poll::Ready(true);
            }
            last_ended.get_or_insert(ended);
            while check.as_mut().poll(cx).is_ready() {
                if check.deadline() >= deadline {
                    return Poll::Ready(lock(&self.calls).waiting.remove(&call.id).is_none());
                }
                is_helping |= last_ended.replace(ended) == Some(ended);
                delay = MAX_CHECK.min(delay * 2);
                check.as_mut().reset(deadline.min(Instant::now() + delay));
            }
            if is_helping {
                self.help(cx);
            }
            Poll::Pending
        })
        .await
    }

    /// Waits until the calls that have arrived so far have ended, and finishes those of parked callers. Returns `false` if the deadline
    /// comes first. It holds up no other call.
    pub(super) async fn finish_earlier(&self, deadline: Instant) -> bool {
        let last_id = lock(&self.calls).last_id;
        // A call that is dropped wakes nobody.
        let mut check = pin!(sleep_until(deadline.min(Instant::now() + FIRST_CHECK)));
        poll_fn(|cx| {
            self.help(cx);
            // Calls start in order, so an earlier one waits only while another earlier one runs.
            if lock(&self.calls).running.range(..=last_id).next().is_none() {
                return Poll::Ready(true);
            }
            while check.as_mut().poll(cx).is_ready() {
                if check.deadline() >= deadline {
                    return Poll::Ready(false);
                }
                check
                    .as_mut()
                    .reset(deadline.min(Instant::now() + FIRST_CHECK));
            }
            Poll::Pending
        })
        .await
    }

    fn enqueue(&self, future: Pin<Box<dyn Future<Output = R> + Send>>) -> Caller<'_, R> {
        let signal = Arc::new(Signal {
            is_woken: AtomicBool::new(true),
            caller: AtomicWaker::new(),
            helper: Arc::clone(&self.helper),
        });
        let mut calls = lock(&self.calls);
        calls.last_id += 1;
        let call = Arc::new(Call {
            id: calls.last_id,
            stage: Mutex::new(Stage::Unfinished(future)),
            signal,
        });
        let list = if calls.running.len() < self.limit {
            &mut calls.running
        } else {
            &mut calls.waiting
        };
        list.insert(call.id, Arc::clone(&call));
        Caller {
            scheduler: self,
            call,
        }
    }

    /// Polls the running calls that were woken. The next one that is woken also wakes the task of `cx`.
    fn help(&self, cx: &Context<'_>) {
        self.helper.register(cx.waker());
        let calls = lock(&self.calls);
        let is_woken = |call: &&Arc<Call<R>>| call.signal.is_woken.load(Ordering::Acquire);
        let woken: Vec<_> = calls.running.values().filter(is_woken).cloned().collect();
        drop(calls);
        for call in woken {
            self.step(&call);
        }
    }

    /// Polls a running call once, if it was woken.
    fn step(&self, call: &Call<R>) {
        let mut stage = lock(&call.stage);
        if let Stage::Unfinished(future) = &mut *stage
            && call.signal.is_woken.swap(false, Ordering::AcqRel)
            && let waker = Waker::from(Arc::clone(&call.signal))
            && let Poll::Ready(result) = future.as_mut().poll(&mut Context::from_waker(&waker))
        {
            *stage = Stage::Finished(result);
            drop(stage);
            call.signal.caller.wake();
            self.remove(call.id);
        }
    }

    /// Takes a call off the lists, and starts the next one in its place.
    fn remove(&self, id: u64) {
        let mut calls = lock(&self.calls);
        calls.waiting.remove(&id);
        if calls.running.remove(&id).is_some()
            && let Some((id, next)) = calls.waiting.pop_first()
        {
            calls.ended += 1;
            calls.running.insert(id, Arc::clone(&next));
            drop(calls);
            next.signal.wake_by_ref();
        }
    }
}

/// Cancels its call when it is dropped.
struct Caller<'a, R> {
    scheduler: &'a Scheduler<R>,
    call: Arc<Call<R>>,
}

impl<R> Drop for Caller<'_, R> {
    fn drop(&mut self) {
        // The call returns its connection before the next one starts.
        let stage = std::mem::replace(&mut *lock(&self.call.stage), Stage::Gone);
        drop(stage);
        self.scheduler.remove(self.call.id);
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use futures::poll;
    use tokio::time::{sleep, timeout};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A call that takes one second, and returns when it has ended.
    async fn call(scheduler: &Scheduler<Instant>, limit: Duration) -> Option<Instant> {
        let future = async {
            sleep(SECOND).await;
            Instant::now()
        };
        scheduler.run(Instant::now() + limit, future).await
    }

    #[tokio::test(start_paused = true)]
    async fn calls_start_in_order_within_the_limit_or_miss_their_deadline() {
        let (scheduler, began) = (Scheduler::new(2), Instant::now());
        let ended = join_all((0..7).map(|_| call(&scheduler, SECOND * 5 / 2))).await;
        let seconds = |it: Option<Instant>| it.map_or(0, |at| (at - began).as_secs());
        assert!(ended.into_iter().map(seconds).eq([1, 1, 2, 2, 3, 3, 0]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_caller_finishes_the_calls_of_parked_ones_even_if_the_helper_is_parked() {
        let (scheduler, began) = (Arc::new(Scheduler::new(1)), Instant::now());
        let mut first = pin!(call(&scheduler, 60 * SECOND));
        assert!(poll!(&mut first).is_pending());
        let other = Arc::clone(&scheduler);
        let active = tokio::spawn(async move { call(&other, 60 * SECOND).await });
        sleep(SECOND - 5 * FIRST_CHECK).await;
        let mut helper = pin!(call(&scheduler, 60 * SECOND));
        assert!(timeout(2 * FIRST_CHECK, &mut helper).await.is_err());
        assert!(active.await.unwrap().unwrap() <= began + 2 * SECOND + MAX_CHECK);
        assert!(first.await < helper.await);
    }
}
