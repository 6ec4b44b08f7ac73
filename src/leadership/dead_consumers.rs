//! Reports a consumer of [`Terms`](super::Terms) that has gone while its node keeps leading.
//!
//! A shutdown drops a consumer and its node in any order, so the drop itself cannot tell whether it
//! leaves a leader without work. It only posts a notice, which the node logs if it keeps running.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::Token;
use super::job_log::JobLog;
use super::publisher::LeaseCell;
use crate::runtime::clock::now;

/// How long a notice waits, because one signal can reach the consumer's task before the node's.
const GRACE_PERIOD: Duration = Duration::from_millis(200);

/// The stream was dropped under this token. Posts a notice when the last of its `Term`s is gone.
#[derive(Debug)]
pub(super) struct Departure {
    pub(super) lease: Arc<LeaseCell>,
    pub(super) log: JobLog,
    pub(super) token: Token,
}

impl Drop for Departure {
    fn drop(&mut self) {
        let (lease, owner) = (&self.lease, self.lease.owner());
        if !lease.is_undisturbed(self.token) {
            return;
        }
        // A manual leadership has no node, and a node of groups looks at a group only on request.
        let is_manual = owner.manual.strong_count() > 0;
        let delay = match is_manual || lease.is_group() {
            true => Duration::ZERO,
            false => GRACE_PERIOD,
        };
        let notices = &owner.dead_consumers;
        notices.post(self.token, self.log.label(), now() + delay);
        lease.call_groups();
        if is_manual {
            notices.report(lease);
        }
    }
}

#[derive(Debug)]
struct Notice {
    token: Token,
    job: Option<String>,
    /// `None` once the notice has been handled.
    due_at: Option<Instant>,
}

/// The notices of one node: at most one for each job, and only for the newest token.
#[derive(Debug, Default)]
pub(super) struct DeadConsumers {
    notices: watch::Sender<Vec<Notice>>,
    /// Spares a healthy node the lock of `notices`.
    is_pending: AtomicBool,
}

impl DeadConsumers {
    fn post(&self, token: Token, job: Option<String>, due_at: Instant) {
        self.notices.send_modify(|notices| {
            notices.retain(|it| it.token >= token);
            // A loop around `terms().next()` would otherwise warn in each of its rounds.
            if !notices.iter().any(|it| it.job == job) {
                let due_at = Some(due_at);
                notices.push(Notice { token, job, due_at });
                self.is_pending.store(true, Ordering::Relaxed);
            }
        });
    }

    pub(super) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Relaxed)
    }

    /// Logs the notices that are due, unless their term has begun to end in the meantime.
    #[cold]
    pub(super) fn report(&self, lease: &LeaseCell) {
        let (now, mut due) = (now(), Vec::new());
        self.notices.send_modify(|notices| {
            for notice in notices.iter_mut() {
                if notice.due_at.take_if(|at| *at <= now).is_some() {
                    due.push((notice.token, notice.job.clone()));
                }
            }
            let is_pending = notices.iter().any(|it| it.due_at.is_some());
            self.is_pending.store(is_pending, Ordering::Relaxed);
        });
        for (token, job) in due.into_iter().filter(|it| lease.is_undisturbed(it.0)) {
            tracing::warn!(
                service = lease.owner().jobs.service.as_deref(),
                job,
                %token,
                "the stream of terms was dropped while this node leads, so its job does no work unless you restart it: use `try_each` for work that can fail"
            );
        }
    }
}
