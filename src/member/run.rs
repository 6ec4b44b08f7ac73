//! Runs a replica with its job until it is told to stop.

use std::future::{Future, pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout_at};

use super::{Host, Member, MemberError};
use crate::clock::now;

/// Set by the first call of [`Member::stop_signal`]: signals no longer end the process by themselves.
static CATCHES_SIGNALS: AtomicBool = AtomicBool::new(false);

impl Member {
    /// Waits for SIGTERM, which Kubernetes and systemd send to stop a process, or for Ctrl-C.
    ///
    /// After the first call, these signals no longer end the process by themselves. [`run`](Self::run) takes a second signal as
    /// the order to end at once.
    pub async fn stop_signal() {
        CATCHES_SIGNALS.store(true, Ordering::Relaxed);
        let mut interrupt = pin!(tokio::signal::ctrl_c());
        #[cfg(unix)]
        let mut terminate =
            tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate());
        poll_fn(|cx| {
            #[cfg(unix)]
            if let Ok(terminate) = &mut terminate
                && terminate.poll_recv(cx).is_ready()
            {
                return Poll::Ready(());
            }
            // An error means that the signal cannot be observed.
            interrupt.as_mut().poll(cx).map(drop)
        })
        .await;
    }

    /// Runs the replica and its job until `shutdown` resolves.
    ///
    /// Then the job can finish ([`drain_timeout`](crate::MemberConfig::drain_timeout)), another replica takes over, and this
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
    pub async fn run(self, job: impl Future, shutdown: impl Future) -> Result<(), MemberError> {
        run(self, job, shutdown).await
    }
}

/// See [`Member::run`].
pub(crate) async fn run(
    mut host: impl Host,
    job: impl Future,
    shutdown: impl Future,
) -> Result<(), MemberError> {
    let mut job = pin!(async {
        job.await;
        tracing::warn!("the job has returned: this replica goes on without it");
        pending::<()>().await;
    });
    let mut shutdown = pin!(shutdown);
    let mut stop = None;
    // How often the job has blocked its thread for long.
    let mut pauses = 0;
    poll_fn(|cx| {
        while poll_order(&mut stop, shutdown.as_mut(), cx).is_ready() {
            stop = Some(begin_stop(&mut host, stop.is_some(), cx));
        }
        // The job sees a state before the node goes on, and never resolves.
        let began = now();
        let _ = job.as_mut().poll(cx);
        note_pause(&mut pauses, now() - began, host.lease_span());
        let drive = poll_fn(|cx| {
            while let Some(state) = ready!(Pin::new(&mut host).poll_next(cx)) {
                state?;
            }
            Poll::Ready(Ok::<_, MemberError>(()))
        });
        // A busy job uses up the budget of its task. After that, tokio shows every socket as blocked, and no heartbeat would
        // get through.
        pin!(unconstrained(drive)).poll(cx)
    })
    .await?;
    let mut stop = stop.unwrap_or_else(|| Stop::within(host.drain_timeout()));
    let mut end = pin!(end(&mut host, stop.until));
    poll_fn(|cx| match stop.again.as_mut().poll(cx) {
        Poll::Ready(()) => Poll::Ready(()),
        Poll::Pending => end.as_mut().poll(cx),
    })
    .await;
    tracing::info!("this replica has stopped");
    Ok(())
}

/// Stops the node. It waits for its job, unless it was told to stop before.
fn begin_stop(host: &mut impl Host, is_repeated: bool, cx: &mut Context<'_>) -> Stop {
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
        let hint = if CATCHES_SIGNALS.load(Ordering::Relaxed) {
            "; another signal ends it at once"
        } else {
            ""
        };
        tracing::info!("stopping: waiting for the job to finish, at most {time:?}{hint}");
    }
    stop
}

/// Sends the last messages, and waits for the threads of the job. The end of the process would cut them off.
async fn end(host: &mut impl Host, until: Instant) {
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
        let is_caught = CATCHES_SIGNALS.load(Ordering::Relaxed);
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

/// Signals so close together are one. `timeout` and some process managers send them to a process, and again to its group.
const ONE_SIGNAL: Duration = Duration::from_millis(100);

async fn another_signal() {
    let first = Instant::now();
    loop {
        Member::stop_signal().await;
        if first.elapsed() > ONE_SIGNAL {
            return;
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
