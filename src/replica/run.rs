//! Runs a replica with its job until it is told to stop.

use std::future::{Future, pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout_at};

use super::service::Backend;
use super::signals::{Listener, another_signal, are_caught};
use super::{Member, ReplicaError};
use crate::clock::now;

impl Member {
    /// Runs the replica and its job until `shutdown` resolves.
    ///
    /// Then the job can finish ([`drain_timeout`](crate::ReplicaConfig::drain_timeout)), another replica takes over, and this
    /// function returns. If `job` returns early, the replica keeps running and voting. If `job` has not returned at the end, it
    /// is dropped. A second [signal](Self::stop_signal) ends all waiting.
    ///
    /// The job runs in the same task as the node, so it must not block its thread. Otherwise the replica loses leadership. Use
    /// [`Term::spawn_blocking`](crate::Term::spawn_blocking) for such work. If most replicas stop at the same time, the leader
    /// loses its quorum, and its job is dropped before it has finished.
    ///
    /// Not cancel safe: dropping the future stops the replica at once.
    ///
    /// # Errors
    /// The vote cannot be saved. End the process, and let the platform restart it.
    ///
    /// # Panics
    /// `job` has panicked. The replica gives leadership up first, so that the next one need not wait.
    pub async fn run(self, job: impl Future, shutdown: impl Future) -> Result<(), ReplicaError> {
        run(self, job, shutdown).await
    }
}

/// See [`Member::run`].
pub(crate) async fn run(
    mut host: impl Backend,
    job: impl Future,
    shutdown: impl Future,
) -> Result<(), ReplicaError> {
    let (_listener, span) = (Listener::for_run(), host.start());
    let jobs = Arc::clone(host.leadership().jobs());
    let mut job = pin!(Some(async {
        job.await;
        span.in_scope(|| tracing::warn!("the job has returned: this replica goes on without it"));
        let _returned = jobs.count_returned();
        pending::<()>().await;
    }));
    let mut panic = None;
    let mut shutdown = pin!(shutdown);
    let mut stop = None;
    // How often the job has blocked its thread for long.
    let mut pauses = 0;
    let driven = poll_fn(|cx| {
        while poll_order(&mut stop, shutdown.as_mut(), cx).is_ready() {
            let _span = span.enter();
            stop = Some(begin_stop(&mut host, stop.is_some(), cx));
        }
        // The job sees a state before the node goes on, and never resolves.
        let began = now();
        let poll_job = || job.as_mut().as_pin_mut().map(|job| job.poll(cx));
        if let Err(payload) = catch_unwind(AssertUnwindSafe(poll_job)) {
            job.set(None);
            panic = Some(payload);
            let _span = span.enter();
            tracing::error!("the job has panicked: this replica hands over, and ends");
            // The second call does not wait for other work.
            host.stop();
            host.stop();
            stop = Some(Stop::within(Duration::ZERO));
        } else {
            span.in_scope(|| note_pause(&mut pauses, now() - began, host.lease_span()));
        }
        let drive = poll_fn(|cx| {
            while let Some(state) = ready!(Pin::new(&mut host).poll_next(cx)) {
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
        let mut stop = stop.unwrap_or_else(|| Stop::within(host.drain_timeout()));
        let mut end = pin!(end(&mut host, stop.until));
        poll_fn(|cx| match stop.again.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(()),
            Poll::Pending => span.in_scope(|| end.as_mut().poll(cx)),
        })
        .await;
        span.in_scope(|| tracing::info!("this replica has stopped"));
    }
    panic.map_or(driven, |panic| resume_unwind(panic))
}

/// Stops the node. It waits for its job, unless it was told to stop before.
fn begin_stop(host: &mut impl Backend, is_repeated: bool, cx: &mut Context<'_>) -> Stop {
    host.stop();
    let time = if is_repeated {
        Duration::ZERO
    } else {
        host.drain_timeout()
    };
    let mut stop = Stop::within(time);
    // It must hear the next signal before the line below asks for one. A signal that nobody listens for is lost. Nothing is ready yet,
    // because a signal that comes at once belongs to the first one.
    let _ = stop.again.as_mut().poll(cx);
    if is_repeated {
        tracing::warn!("stopping at once: nothing is waited for any more");
        return stop;
    }
    if host.has_work() || host.leadership().has_work() {
        let hint = if are_caught() {
            "; another signal ends it at once"
        } else {
            ""
        };
        tracing::info!("stopping: waiting for the job to finish, at most {time:?}{hint}");
    }
    stop
}

/// Sends the last messages, and waits for the threads of the job. The end of the process would cut them off.
async fn end(host: &mut impl Backend, until: Instant) {
    poll_fn(|cx| host.poll_disconnect(cx)).await;
    let threads = host.leadership().threads();
    if timeout_at(until, threads.idle()).await.is_err() {
        tracing::warn!(
            "blocking work of the job has not ended: the end of the process cuts it off"
        );
    }
}

/// The job has kept the task of this replica for so long.
fn note_pause(pauses: &mut u32, time: Duration, lease_span: Duration) {
    if time < lease_span / 2 {
        return;
    }
    *pauses = pauses.saturating_add(1);
    if pauses.is_power_of_two() {
        let time = Duration::from_millis(time.as_millis().try_into().unwrap_or(u64::MAX));
        tracing::warn!(
            times = *pauses,
            "the job has blocked its thread for {time:?}, and with it this replica: use `Term::spawn_blocking` for such work, unless the whole process was short of CPU"
        );
    }
}

/// The replica was told to stop.
struct Stop {
    /// Until when it waits for its job.
    until: Instant,
    /// Resolves when it is told again.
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

/// Ready when the replica is told to stop, or told again.
fn poll_order(
    stop: &mut Option<Stop>,
    shutdown: Pin<&mut impl Future>,
    cx: &mut Context<'_>,
) -> Poll<()> {
    match stop {
        None => shutdown.poll(cx).map(drop),
        Some(stop) => stop.again.as_mut().poll(cx),
    }
}
