//! Runs a replica with its job until it is told to stop.

use std::future::{Future, pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout, timeout_at};

use super::signals::{Listener, another_signal, are_caught};
use super::{Replica, ReplicaError};
use crate::diagnostics::rate_limit::FaultLog;
use crate::runtime::clock::now;

impl Replica {
    /// Runs the replica and its job until `shutdown` resolves.
    ///
    /// The replica then gives the job up to [`drain_timeout`](crate::ReplicaConfig::drain_timeout) to finish, hands
    /// over to another replica, and returns. A job that is still running at that point is dropped. A second
    /// [signal](Self::stop_signal) skips all waiting. If `job` returns before the shutdown, the replica keeps running
    /// and voting.
    ///
    /// The job runs in the same task as the node, so it must not block the thread, or the replica loses leadership. Use
    /// [`Term::spawn_blocking`](crate::Term::spawn_blocking) for blocking work.
    ///
    /// This method is not cancel safe: dropping the future stops the replica immediately.
    ///
    /// # Isolate the election from a busy runtime
    ///
    /// Any task that saturates or blocks the runtime can delay heartbeats and cost the lease. To prevent that, give the
    /// replica its own thread and runtime, and keep the job on your main runtime:
    ///
    /// ```no_run
    /// # use std::{future::pending, thread, time::Duration};
    /// # use streamraft::Replica;
    /// #[tokio::main]
    /// async fn main() -> Result<(), Box<dyn std::error::Error>> {
    ///     let replica = Replica::from_env("ORDERS")?;
    ///     let job = replica.leadership().try_each(async |mut term| {
    ///         while term.tick(Duration::from_secs(1)).await { /* your work */ }
    ///         Ok(())
    ///     });
    ///     let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    ///     let election = thread::spawn(move || {
    ///         runtime.block_on(replica.run(pending::<()>(), Replica::stop_signal()))
    ///     });
    ///     job.await; // returns once the replica has stopped
    ///     Ok(election.join().expect("the election does not panic")?)
    /// }
    /// ```
    ///
    /// The trade-off is that the replica remains the leader even if your main runtime is stuck, so alert on your job's
    /// progress. A stuck runtime also cannot cancel the job or return from `main` after the replica has stopped.
    ///
    /// # Errors
    /// Fails if the vote cannot be saved. Exit the process and let the platform restart it. After [`ReplicaError::Duplicate`], an
    /// operator must move the data aside first. [`ReplicaError::Unsaved`] means that the stop may have dropped changes of a write-behind state.
    ///
    /// # Panics
    /// Resumes the panic if `job` panics. The replica gives up leadership first, so that its successor does not have to
    /// wait.
    pub async fn run(
        mut self,
        job: impl Future,
        shutdown: impl Future,
    ) -> Result<(), ReplicaError> {
        let (_listener, span) = (Listener::for_run(), self.0.start());
        let jobs = Arc::clone(self.0.leadership.jobs());
        let mut job = pin!(Some(async {
            job.await;
            span.in_scope(|| {
                tracing::warn!("the job has returned: this replica continues without it");
            });
            let _returned = jobs.count_returned();
            pending::<()>().await;
        }));
        let mut panic = None;
        let mut shutdown = pin!(shutdown);
        let mut stop = None;
        // How often the job has stalled this task.
        let mut stalls = FaultLog::default();
        let driven = poll_fn(|cx| {
            while poll_stop_request(&mut stop, shutdown.as_mut(), cx).is_ready() {
                let _span = span.enter();
                if stop.is_none() {
                    (jobs.serving().has_lost_changes).store(false, Ordering::Relaxed);
                }
                stop = Some(begin_stop(&mut self, stop.is_some(), cx));
            }
            // The job is polled first, so that it sees each state before the node moves on. It never resolves.
            let began = now();
            let poll_job = || job.as_mut().as_pin_mut().map(|job| job.poll(cx));
            if let Err(payload) = catch_unwind(AssertUnwindSafe(poll_job)) {
                job.set(None);
                panic = Some(payload);
                let _span = span.enter();
                tracing::error!("the job has panicked: this replica is handing over and stopping");
                // The second call skips the wait for other work, such as the threads of the job.
                self.0.backend.stop();
                self.0.backend.stop();
                stop = Some(Stop::within(Duration::ZERO));
            } else {
                span.in_scope(|| {
                    warn_if_stalled(&mut stalls, now() - began, self.0.backend.lease_span());
                });
            }
            let drive = poll_fn(|cx| {
                while let Some(state) = ready!(self.0.poll_next(cx)) {
                    state?;
                }
                Poll::Ready(Ok::<_, ReplicaError>(()))
            });
            // A busy job uses up the budget of its task. After that, tokio shows every socket as blocked, and no heartbeat would
            // get through.
            pin!(unconstrained(drive)).poll(cx)
        })
        .await;
        if driven.is_ok() {
            let mut stop = stop.unwrap_or_else(|| Stop::within(self.0.drain_timeout));
            let mut end = pin!(finish(&mut self, stop.until));
            poll_fn(|cx| match stop.again.as_mut().poll(cx) {
                Poll::Ready(()) => Poll::Ready(()),
                Poll::Pending => span.in_scope(|| end.as_mut().poll(cx)),
            })
            .await;
            span.in_scope(|| tracing::info!("this replica has stopped"));
        }
        job.set(None);
        if let Some(panic) = panic {
            resume_unwind(panic);
        }
        driven?;
        // A state whose job runs in another task is dropped a moment after its lease has ended.
        let serving = jobs.serving();
        let closed = timeout(Duration::from_secs(1), serving.open_states.closed()).await;
        let has_lost = closed.is_err() || serving.has_lost_changes.load(Ordering::Relaxed);
        (!has_lost).then_some(()).ok_or(ReplicaError::Unsaved)
    }
}

/// Stops the node. The job may finish, unless this is the second request to stop.
fn begin_stop(replica: &mut Replica, is_repeated: bool, cx: &mut Context<'_>) -> Stop {
    replica.0.backend.stop();
    let time = if is_repeated {
        Duration::ZERO
    } else {
        replica.0.drain_timeout
    };
    let mut stop = Stop::within(time);
    // Start listening before the log asks for another signal, because a signal that nobody listens for is lost. This poll is never
    // ready: a signal that arrives at once counts as a copy of the first one.
    let _ = stop.again.as_mut().poll(cx);
    if is_repeated {
        tracing::warn!("stopping at once, without waiting for the job");
        return stop;
    }
    let is_complete = &replica.0.leadership.jobs().is_complete;
    let workload = &replica.0.leadership.shared.workload;
    let has_work = replica.0.backend.has_work()
        || workload.has_term_or_guard()
        || !workload.threads().are_idle();
    if has_work && !is_complete.load(Ordering::Relaxed) {
        let hint = if are_caught() {
            "; send another signal to stop immediately"
        } else {
            ""
        };
        tracing::info!("stopping: waiting for the job to finish, at most {time:?}{hint}");
    }
    stop
}

/// Sends the last messages, and waits for the threads of the job. The end of the process would cut them off.
async fn finish(replica: &mut Replica, until: Instant) {
    poll_fn(|cx| replica.0.backend.poll_disconnect(cx)).await;
    let threads = replica.0.leadership.shared.workload.threads();
    if timeout_at(until, threads.idle()).await.is_err() {
        tracing::warn!(
            "the job's blocking work is still running, and will be aborted when the process exits"
        );
    }
}

/// Warns if one poll of the job took so long that the node may miss heartbeats and lose its lease.
fn warn_if_stalled(stalls: &mut FaultLog, time: Duration, lease_span: Duration) {
    if time < lease_span / 2 {
        return;
    }
    if let Some(times) = stalls.record_repeat(now()) {
        let time = Duration::from_millis(time.as_millis().try_into().unwrap_or(u64::MAX));
        tracing::warn!(
            times,
            "the job has blocked its thread for {time:?}, which stalls this replica: move blocking work to \
             `Term::spawn_blocking`, unless the whole process was starved of CPU"
        );
    }
}

/// A request to stop that is being carried out.
struct Stop {
    /// Until when the replica waits for its job.
    until: Instant,
    /// Resolves at the next request.
    again: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Stop {
    fn within(time: Duration) -> Self {
        let is_caught = are_caught();
        Self {
            until: Instant::now() + time,
            again: if is_caught {
                Box::pin(another_signal())
            } else {
                Box::pin(pending())
            },
        }
    }
}

/// Ready at the first request to stop, and at each later one.
fn poll_stop_request(
    stop: &mut Option<Stop>,
    shutdown: Pin<&mut impl Future>,
    cx: &mut Context<'_>,
) -> Poll<()> {
    match stop {
        None => shutdown.poll(cx).map(drop),
        Some(stop) => stop.again.as_mut().poll(cx),
    }
}
