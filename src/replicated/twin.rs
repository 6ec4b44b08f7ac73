//! [`Twin`]: a second copy of the state, which applies the same commands on its own thread, and is encoded while the first one serves.
//!
//! Both copies begin as the `Default`, or as the same snapshot. The sessions stay with the copy that serves.
//!
//! The twin's *lag* estimates the time that its queued jobs need, from the time that the serving copy took for the same commands.
#![expect(clippy::disallowed_types, reason = "the node never takes these locks")]

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;

use super::document::caught;
use super::state::{State, StateType};
use crate::runtime::blocking;
use crate::runtime::clock::is_paused;

/// Commands are handed over in chunks with this much lag, so that few writes pay for waking the thread.
const CHUNK: Duration = Duration::from_millis(2);

/// From this lag on, catching up is a longer pause than a batch of commands. A pass over the whole state counts as this much.
const BUSY: Duration = Duration::from_millis(5);

/// Beyond this lag, commands wait. That limits the wait for a trade, and the queue to 64 MiB, because each byte counts for some lag.
pub(super) const MAX_LAG: Duration = Duration::from_secs(1);
const LAG_PER_BYTE: Duration = Duration::from_nanos(15);

/// An error is the reason to drop the twin. Later jobs are then dropped too.
type Outcome = Result<(), &'static str>;

/// Dropping it ends the thread, after the jobs that are queued.
pub(super) struct Twin {
    /// A backup hands these commands over while it only reads the state.
    pending: Mutex<Chunk>,
    /// `None` if a test has paused the clock, which would jump ahead of a thread. Each job then runs at once.
    thread: Option<Sender<Box<dyn FnOnce() + Send>>>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// Locked for the whole of a job. `None` after a job has failed.
    state: Mutex<Option<Box<dyn State>>>,
    has_failed: AtomicBool,
    lag: Mutex<Duration>,
    /// The state machine, if it waits for less lag.
    waker: AtomicWaker,
}

#[derive(Default)]
struct Chunk {
    /// Each with its rules, and the digest of the serving copy's answer.
    commands: Vec<(Bytes, u32, u64)>,
    lag: Duration,
}

impl Twin {
    /// Starts a twin of the `Default` state, unless the type allows none or needs none, or the system refuses a thread.
    #[expect(clippy::disallowed_methods, reason = "`MAX_LAG` limits the queue")]
    pub(super) fn start(of: &StateType) -> Option<Self> {
        let state = of.has_no_side_effects.then(of.default)?;
        if caught(|| Ok(state.boxed_copy().is_some())) == Ok(true) {
            return None;
        }
        let (jobs, queue) = channel();
        let twin = Self {
            pending: Mutex::default(),
            thread: (!is_paused()).then_some(jobs),
            shared: Arc::default(),
        };
        *lock(&twin.shared.state) = Some(state);
        if twin.thread.is_some() {
            let shared = Arc::clone(&twin.shared);
            let follow = move || {
                queue.into_iter().for_each(|job| job());
                // Freeing a large state would pause the state machine.
                *lock(&shared.state) = None;
            };
            blocking::run("state-twin", blocking::with_context(follow)).ok()?;
        }
        Some(twin)
    }

    /// The serving copy has applied this command in this `time`. Its answer has this digest.
    pub(super) fn push(&self, command: Bytes, rules: u32, answer: u64, time: Duration) {
        let mut chunk = lock(&self.pending);
        chunk.lag += time.max(LAG_PER_BYTE * command.len().try_into().unwrap_or(u32::MAX));
        chunk.commands.push((command, rules, answer));
        if chunk.lag >= CHUNK {
            self.flush(&mut chunk);
        }
    }

    /// Runs a job on the whole state, after all commands so far.
    pub(super) fn visit(&self, job: impl FnOnce(&mut Box<dyn State>) -> Outcome + Send + 'static) {
        self.flush(&mut lock(&self.pending));
        self.send(BUSY, job);
    }

    /// Waits until the twin has all commands so far, and has given the same answers or failed.
    pub(super) async fn catch_up(&self) {
        self.flush(&mut lock(&self.pending));
        poll_fn(|cx| self.poll_lag(cx, Duration::ZERO)).await;
    }

    /// Exchanges the copies, unless the twin has failed.
    pub(super) async fn trade(&self, serving: &mut Box<dyn State>) {
        self.catch_up().await;
        if let Some(state) = &mut *lock(&self.shared.state) {
            std::mem::swap(state, serving);
        }
    }

    pub(super) fn poll_lag(&self, cx: &Context<'_>, limit: Duration) -> Poll<()> {
        let lag = lock(&self.shared.lag);
        if *lag <= limit {
            return Poll::Ready(());
        }
        self.shared.waker.register(cx.waker());
        Poll::Pending
    }

    pub(super) fn is_busy(&self) -> bool {
        *lock(&self.shared.lag) >= BUSY
    }

    pub(super) fn has_failed(&self) -> bool {
        self.shared.has_failed.load(SeqCst)
    }

    /// The chunk stays locked until it is queued, so that a concurrent visit cannot overtake it.
    fn flush(&self, pending: &mut Chunk) {
        let Chunk { commands, lag } = std::mem::take(pending);
        if !commands.is_empty() {
            self.send(lag, move |state| {
                let mut commands = commands.iter();
                let agrees = commands.all(|it| state.apply_again(&it.0, it.1) == Some(it.2));
                agrees.ok_or("the copies have answered a command differently")
            });
        }
    }

    fn send(
        &self,
        lag: Duration,
        job: impl FnOnce(&mut Box<dyn State>) -> Outcome + Send + 'static,
    ) {
        *lock(&self.shared.lag) += lag;
        let shared = Arc::clone(&self.shared);
        let job = move || shared.run(lag, job);
        match &self.thread {
            // The thread catches all panics, so it ends only after its sender.
            Some(thread) => drop(thread.send(Box::new(blocking::with_context(job)))),
            None => job(),
        }
    }
}

impl Shared {
    fn run(&self, lag: Duration, job: impl FnOnce(&mut Box<dyn State>) -> Outcome) {
        let mut state = lock(&self.state);
        let outcome = catch_unwind(AssertUnwindSafe(|| state.as_mut().map_or(Ok(()), job)));
        if let Err(reason) = outcome.unwrap_or(Err("only that copy has panicked")) {
            self.has_failed.store(true, SeqCst);
            tracing::error!(
                "this node drops the second copy of its state, because {reason}. Until its restart, it pauses to encode the state. \
                 Check that `apply` is deterministic and has no side effects. The last snapshot may come from the dropped copy, and is \
                 replaced once further writes have been compared"
            );
            // A state that a panic has left half-changed may panic again.
            let _ = catch_unwind(AssertUnwindSafe(|| drop(state.take())));
        }
        drop(state);
        *lock(&self.lag) -= lag;
        self.waker.wake();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
