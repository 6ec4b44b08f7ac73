//! The runs of a job: when the next one begins, and what follows if one fails, hangs or returns.

use std::error::Error;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::jobs::Failure;
use super::publisher::LeaseCell;
use super::threads::Threads;
use super::{Leadership, Term, Token};
use crate::id::Id;
use crate::state::NodeState;

/// The pause after the first failure of a job. It doubles with each one that follows.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

const MAX_PAUSE: Duration = Duration::from_secs(30);

/// After this many doublings, a pause exceeds the longest one.
const MOST_DOUBLINGS: u32 = 10;

/// For how long a run waits without a word: for the threads of the last one, or for a replica that nobody polls.
const PATIENCE: Duration = Duration::from_secs(5);

/// How many failures in a row make a node unfit for its job.
const MOST_FAILURES: u32 = 3;

/// A failure so long after the last one counts as the first. An unfit node counts as fit again after this time.
const RECOVERY: Duration = Duration::from_secs(60);

/// Logs a warning that names the service and the share. A job may run in any task, so no span does that.
macro_rules! warn {
    ($runs:expr, $($rest:tt)*) => {{
        let owner = $runs.leadership.lease.owner();
        tracing::warn!(service = owner.jobs.service.as_deref(), share = owner.share, $($rest)*)
    }};
}

/// The facts that all [`Term`]s of one run share.
#[derive(Debug, Default)]
pub(super) struct Run {
    #[cfg(all(feature = "process", target_os = "linux"))]
    pub(super) began: Option<Instant>,
    pub(super) was_told_to_finish: AtomicBool,
    /// The threads on which it does blocking work.
    pub(super) threads: Threads,
    /// The end of the time for the present round, and its length.
    pub(super) round: watch::Sender<Option<(Instant, Duration)>>,
    /// The work counts like a `Term`, or has ended.
    is_held: AtomicBool,
}

impl Run {
    /// From now on, a handover waits until the work has ended, even if the work drops its `Term`.
    pub(super) fn hold(&self, lease: &LeaseCell) {
        lease.jobs.fetch_add(1, Ordering::AcqRel);
        self.release(lease);
    }

    /// Every call but the first takes one count back. The end of the work calls this without having added one.
    fn release(&self, lease: &LeaseCell) {
        if self.is_held.swap(true, Ordering::AcqRel) {
            lease.jobs.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Waits until a round has taken too long, and returns its limit.
    async fn overdue(&self) -> Duration {
        let mut rounds = self.round.subscribe();
        loop {
            let round = *rounds.borrow_and_update();
            let Some((end, limit)) = round else {
                let _ = rounds.changed().await;
                continue;
            };
            if timeout_at(end, rounds.changed()).await.is_err() {
                return limit;
            }
        }
    }
}

/// Marks the end of the work when it is dropped.
struct Working<'a>(&'a Run, &'a LeaseCell);

impl Drop for Working<'_> {
    fn drop(&mut self) {
        self.0.release(self.1);
    }
}

/// The result of work that can fail. As a type without a lifetime, it lets the compiler see that a job is `Send`.
pub(crate) struct Outcome(pub(crate) Result<(), Box<dyn Error + Send + Sync>>);

/// The runs of one job. The next one begins when the last one has ended, with all its threads.
pub(super) struct Runs<I> {
    leadership: Leadership<I>,
    /// A panic counts as an error of the work.
    survives_panics: bool,
    last: Arc<Run>,
    /// The token of the last run.
    token: Option<Token>,
    /// How often the job has failed in a row, and when it last did.
    failures: u32,
    failed_at: Option<Instant>,
}

impl<I: Id> Runs<I> {
    pub(super) fn new(leadership: &Leadership<I>, can_fail: bool) -> Self {
        Self {
            leadership: leadership.clone(),
            // A share would take its bad message to each replica in turn, and end all their other shares.
            survives_panics: can_fail || leadership.lease.owner().share.is_some(),
            last: Arc::default(),
            token: None,
            failures: 0,
            failed_at: None,
        }
    }

    /// Waits until the job can run. `None`: the node was dropped.
    pub(super) async fn next(&mut self) -> Option<Term<I>> {
        self.await_start().await;
        loop {
            let is_wanted = |state: &NodeState<I>| !state.is_draining();
            let token = self.leadership.next_token(is_wanted).await?;
            if self.token == Some(token) {
                // A request of the run that has failed may still be on its way. No fence could tell it from one of the next run.
                self.leadership.lease.replace(token);
                if let Some(manual) = self.leadership.lease.owner().manual.upgrade() {
                    self.leadership.until_lost(token, manual.renew()).await;
                }
                self.leadership.lost(token).await;
                continue;
            }
            if self.last.threads.are_idle() {
                self.last = Arc::new(Run {
                    #[cfg(all(feature = "process", target_os = "linux"))]
                    began: Some(Instant::now()),
                    ..Run::default()
                });
                self.token = Some(token);
                return Some(Term::new(&self.leadership, token, &self.last));
            }
            let threads = self.await_threads(token);
            self.leadership.until_lost(token, threads).await;
        }
    }

    /// Warns if the program has forgotten to run its replica.
    async fn await_start(&self) {
        let is_unstarted = &self.leadership.lease.owner().jobs.is_unstarted;
        if is_unstarted.load(Ordering::Relaxed) {
            let _ = timeout(PATIENCE, self.leadership.next_token(|_| true)).await;
            if is_unstarted.swap(false, Ordering::Relaxed) {
                warn!(
                    self,
                    "the job cannot begin, because nobody runs its replica: await `replica.run(job, Replica::stop_signal())`"
                );
            }
        }
    }

    /// Waits for the threads of the last run. Nothing can stop them from outside.
    async fn await_threads(&self, token: Token) {
        let mut pause = PATIENCE;
        while timeout(pause, self.last.threads.idle()).await.is_err() {
            warn!(
                self,
                %token,
                "the job cannot begin, because blocking work of its last run goes on: let that work ask `Term::is_ending` between \
                 its steps"
            );
            self.leadership.lease.set_unfit_for(RECOVERY);
            pause = RECOVERY.min(pause * 2);
        }
    }

    /// Does the work of one run. Returns when the next run may be prepared.
    ///
    /// Pass the work in a box. Each future on the way has room for its own copy, so work with a buffer could overflow the stack.
    pub(super) async fn attempt(&mut self, token: Token, work: impl Future<Output = Outcome>) {
        let pause = {
            let mut watched = Box::pin(self.watch(token, work));
            let failure = {
                // Work that loops forever may use up tokio's budget in each poll. After that, no timer would fire.
                let mut overdue = pin!(unconstrained(self.last.overdue()));
                let failed = poll_fn(|cx| match poll_caught(watched.as_mut(), cx) {
                    Poll::Pending => overdue.as_mut().poll(cx).map(Failure::Timeout),
                    Poll::Ready(Ok(failure) | Err(failure)) => Poll::Ready(failure),
                });
                self.leadership.until_lost(token, failed).await
            };
            // Work that is cut off may panic in a destructor.
            let dropped = catch_unwind(AssertUnwindSafe(|| drop(watched)));
            match failure.or(dropped.err().map(Failure::Panic)) {
                Some(failure) => self.note_failure(token, failure),
                None => return,
            }
        };
        self.leadership.until_lost(token, sleep(pause)).await;
    }

    /// Returns only if the work fails. Even after a handover that failed, work that has finished needs another token.
    async fn watch(&self, token: Token, work: impl Future<Output = Outcome>) -> Failure {
        let working = Working(&self.last, &self.leadership.lease);
        if let Outcome(Err(error)) = work.await {
            return Failure::Error(error);
        }
        drop(working);
        let jobs = &self.leadership.lease.owner().jobs;
        let _returned = self.has_left(token).then(|| jobs.count_returned());
        std::future::pending().await
    }

    /// The work has returned. Says whether that leaves the job undone, and warns then.
    fn has_left(&self, token: Token) -> bool {
        let is_draining = self.leadership.states.borrow().is_draining();
        let is_planned = is_draining || self.last.was_told_to_finish.load(Ordering::Relaxed);
        // Another task may have the `Term`, and go on with the work.
        let has_left = !is_planned && Arc::strong_count(&self.last) == 1;
        if has_left {
            warn!(self, %token, "the job has ended: it runs again only in the next leadership");
        }
        has_left
    }

    /// The work has failed. Returns the pause before it may be tried again.
    fn note_failure(&mut self, token: Token, failure: Failure) -> Duration {
        let lease = &self.leadership.lease;
        lease.owner().jobs.count(&failure);
        let is_calm = |at: Instant| at.elapsed() >= RECOVERY;
        if self.failed_at.replace(Instant::now()).is_none_or(is_calm) {
            self.failures = 0;
        }
        self.failures = self.failures.saturating_add(1);
        let failures = self.failures;
        let weight = match failure {
            Failure::Panic(panic) if !self.survives_panics => {
                // In a task of its own, the panic does not end the process.
                lease.set_unfit_for(RECOVERY);
                resume_unwind(panic)
            }
            // The job has lost enough time here.
            Failure::Timeout(_) => failures.max(MOST_FAILURES),
            Failure::Error(_) | Failure::Panic(_) => failures,
        };
        let pause = MAX_PAUSE.min(FIRST_PAUSE * (1 << (weight.min(MOST_DOUBLINGS) - 1)));
        let error: &(dyn Error + 'static) = &*failure.into_error();
        if weight >= MOST_FAILURES {
            lease.set_unfit_for(RECOVERY);
        }
        let or = if weight >= MOST_FAILURES {
            ", unless another replica takes it"
        } else {
            ""
        };
        warn!(self, %token, error, failures, "the job has failed: it is tried again in {pause:?}{or}");
        pause
    }
}

/// Polls work that may panic.
pub(super) fn poll_caught<T>(
    work: Pin<&mut impl Future<Output = T>>,
    cx: &mut Context<'_>,
) -> Poll<Result<T, Failure>> {
    match catch_unwind(AssertUnwindSafe(|| work.poll(cx))) {
        Ok(polled) => polled.map(Ok),
        Err(panic) => Poll::Ready(Err(Failure::Panic(panic))),
    }
}
