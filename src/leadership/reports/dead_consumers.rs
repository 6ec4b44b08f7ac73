//! Reports a consumer of [`Terms`](crate::Terms) that has gone while its node keeps leading.
//!
//! A shutdown drops a consumer and its node in any order, so the drop itself cannot tell whether it
//! leaves a leader without work. It only posts a notice, which the node logs if it keeps running.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use tokio::sync::watch;

use super::Shared;
use crate::leadership::lease::Token;
use crate::runtime::clock::now;

#[derive(Debug)]
struct Notice {
    token: Token,
    job: Option<String>,
    /// `None` once the notice has been handled.
    due_at: Option<Instant>,
}

/// The notices of one node: at most one for each job, and only for the newest token.
#[derive(Debug, Default)]
pub(crate) struct DeadConsumers {
    notices: watch::Sender<Vec<Notice>>,
    /// Spares a healthy node the lock of `notices`.
    is_pending: AtomicBool,
}

impl DeadConsumers {
    pub(crate) fn post(&self, token: Token, job: Option<String>, due_at: Instant) {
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

    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Relaxed)
    }

    /// Logs the notices that are due, unless their term has begun to end in the meantime.
    #[cold]
    pub(crate) fn report(&self, shared: &Shared) {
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
        for (token, job) in due.into_iter().filter(|it| shared.is_undisturbed(it.0)) {
            tracing::warn!(
                target: "streamraft::leadership::dead_consumers",
                service = shared.owner().jobs.service.as_deref(),
                job,
                %token,
                "the stream of terms was dropped while this node leads, so its job does no work unless you restart it: use `try_each` for work that can fail"
            );
        }
    }
}
