//! Decides who encodes a command, so that a crowd of callers cannot keep their node from sending heartbeats.
//!
//! Callers share their threads with the node. A caller encodes its own command only while the node keeps up, and while callers have not
//! used up their share of the time. Otherwise it reserves its place in the node's queue, and leaves the command to the future that applies
//! the log. Either way, the write needs nothing from its caller after the first poll, so a parked caller delays nobody.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use tokio::task::yield_now;

use crate::runtime::blocking::with_context;
use crate::runtime::clock::now;
use crate::runtime::request_queue::{self, Deposit, Receiver, Sender};

/// Callers stop encoding when this many writes wait for the node.
const MAX_BACKLOG: usize = 128;

/// Callers together may encode for half of the time, and for about this long without a break.
const MAX_BURST: Duration = Duration::from_millis(4);

/// The future that applies the log can share a thread with the node too. It yields after this many commands or this much time.
const MAX_BATCH: u32 = 64;
const MAX_BATCH_TIME: Duration = Duration::from_millis(2);

/// How many commands are kept even if their callers give up.
const MAX_QUEUED: usize = 1_024;

/// Encodes one command, and passes it to the node.
type Job = Box<dyn FnOnce() + Send>;

pub(super) struct Encoder {
    jobs: Sender<Job>,
    origin: Instant,
    /// When the callers will have paused for as long as they have encoded, in nanoseconds after `origin`.
    rested_at: AtomicU64,
}

impl Encoder {
    /// Returns the callers' side, and the future that runs their deferred jobs.
    pub(super) fn new() -> (Self, impl Future<Output = Infallible> + Send) {
        let (jobs, queue) = request_queue::channel(MAX_QUEUED);
        let this = Self {
            jobs,
            origin: now(),
            rested_at: AtomicU64::new(0),
        };
        (this, run(queue))
    }

    /// Whether a caller may encode its own command, while `backlog` writes wait for the node.
    pub(super) fn has_budget(&self, backlog: usize) -> bool {
        backlog < MAX_BACKLOG && self.rested_at.load(Relaxed) <= self.nanos(now() + MAX_BURST)
    }

    /// Runs `encode` on this thread, and charges its time to the callers' budget.
    pub(super) fn charge<R>(&self, encode: impl FnOnce() -> R) -> R {
        let began = self.nanos(now());
        let encoded = encode();
        let took = self.nanos(now()).saturating_sub(began);
        self.rested_at.fetch_max(began, Relaxed);
        self.rested_at.fetch_add(took.saturating_mul(2), Relaxed);
        encoded
    }

    /// Leaves a job to the future that applies the log. Keep the result while you wait for the answer.
    pub(super) fn defer(&self, job: impl FnOnce() + Send + 'static) -> Deposit<'_, Job> {
        self.jobs.send(Box::new(with_context(job)), 1)
    }

    fn nanos(&self, at: Instant) -> u64 {
        let elapsed = at.saturating_duration_since(self.origin);
        u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX)
    }
}

async fn run(mut queue: Receiver<Job>) -> Infallible {
    loop {
        let (mut count, mut spent) = (0, Duration::ZERO);
        while count < MAX_BATCH && spent < MAX_BATCH_TIME {
            let (job, _) = poll_fn(|cx| queue.poll_recv(cx)).await;
            let began = now();
            job();
            count += 1;
            spent += now().saturating_duration_since(began);
        }
        yield_now().await;
    }
}
