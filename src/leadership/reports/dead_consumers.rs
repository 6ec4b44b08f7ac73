//! Reports a consumer of [`Terms`](crate::Terms) that has gone, in each leadership that lacks it.
//!
//! A shutdown drops a consumer and its node in any order, so the drop itself cannot tell whether it
//! leaves a leader without work. It only posts a notice, which the node logs if it keeps running.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::Shared;
use super::jobs::Returned;
use crate::leadership::lease::Token;
use crate::runtime::clock::now;

/// How long a program may take to start its job after it has awaited a term.
const SETUP_TIME: Duration = Duration::from_secs(5);

/// A program could give each consumer a new name.
const MAX_NOTICES: usize = 64;

/// The values of `checked_term` that are no term. 0 stands for the time without a lease.
const NO_NOTICES: u64 = u64::MAX;
const UNCHECKED: u64 = u64::MAX - 1;

#[derive(Debug)]
struct Notice {
    job: Option<String>,
    /// The stream had no name, and was dropped after its first term. The program may only have
    /// waited for the leadership.
    is_wait: bool,
    stage: Stage,
    warned_under: Option<Token>,
    /// Counts the job in the metrics for as long as the leadership lacks it.
    returned: Option<Returned>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The stream is gone, but one of its `Term`s is still at work.
    Finishing,
    /// The consumer is gone, and is reported from this time on.
    Gone(Instant),
    /// The job has started again. The notice stays, or a loop around `terms().next()` could warn in
    /// each of its rounds.
    Replaced,
}

/// The notices of one node: at most one for each job.
#[derive(Debug)]
pub(crate) struct DeadConsumers {
    notices: watch::Sender<Vec<Notice>>,
    /// The term for which nothing is left to report. It spares the node the lock of `notices`.
    checked_term: AtomicU64,
}

impl Default for DeadConsumers {
    fn default() -> Self {
        Self {
            notices: watch::Sender::default(),
            checked_term: NO_NOTICES.into(),
        }
    }
}

impl DeadConsumers {
    /// A stream was dropped. Call [`on_last_term`](Self::on_last_term) once its `Term`s are gone too.
    /// `warned_under` is the token under which the log already explains why the job does no work.
    pub(crate) fn post(&self, job: Option<String>, is_wait: bool, warned_under: Option<Token>) {
        self.change(|notices| {
            let before = notices.iter().position(|it| it.job == job);
            let before = before.and_then(|index| notices.remove(index).warned_under);
            notices.drain(..notices.len().saturating_sub(MAX_NOTICES - 1));
            notices.push(Notice {
                job,
                is_wait,
                stage: Stage::Finishing,
                warned_under: warned_under.max(before),
                returned: None,
            });
        });
    }

    pub(crate) fn on_last_term(&self, job: Option<&str>, grace_period: Duration) {
        self.change(|notices| {
            let is_ours = |it: &&mut Notice| it.job.as_deref() == job;
            if let Some(it) = notices.iter_mut().find(is_ours)
                && it.stage == Stage::Finishing
            {
                let delay = if it.is_wait { SETUP_TIME } else { grace_period };
                it.stage = Stage::Gone(now() + delay);
            }
        });
    }

    /// A job asks for a term. Any job explains a wait, and a new job replaces one of the same name.
    pub(crate) fn on_job(&self, is_new: bool, job: Option<&str>) {
        self.change(|notices| {
            for it in notices {
                if it.is_wait || is_new && it.job.as_deref() == job {
                    (it.stage, it.returned) = (Stage::Replaced, None);
                }
            }
        });
    }

    fn change(&self, change: impl FnOnce(&mut Vec<Notice>)) {
        self.notices.send_modify(|notices| {
            change(notices);
            self.checked_term.store(UNCHECKED, Ordering::Relaxed);
        });
    }

    #[inline]
    pub(crate) fn has_notices(&self) -> bool {
        self.checked_term.load(Ordering::Relaxed) != NO_NOTICES
    }

    /// Warns about the consumers that the current leadership lacks, once each, and counts them.
    /// Returns when the next one is due.
    #[cold]
    pub(crate) fn report(&self, shared: &Shared, is_running: bool) -> Option<Instant> {
        let (now, owner) = (now(), shared.owner());
        let token = shared.token_at(now).filter(|_| is_running);
        let term = token.map_or(0, Token::get);
        if self.checked_term.load(Ordering::Relaxed) == term {
            return None;
        }
        let is_serving = token.is_some_and(|it| !shared.drain.may_have_begun(it));
        let (mut missing, mut next) = (Vec::new(), None);
        self.notices.send_modify(|notices| {
            for it in notices.iter_mut() {
                it.returned.take_if(|_| it.warned_under != token);
                match it.stage {
                    Stage::Gone(due) if is_serving && now < due => {
                        next = Some(due.min(next.unwrap_or(due)));
                    }
                    Stage::Gone(_) if is_serving => {
                        // A wait beside a job that was already running must not raise an alert.
                        if !it.is_wait || !shared.workload.has_term_or_guard() {
                            it.returned
                                .get_or_insert_with(|| owner.jobs.count_returned());
                        }
                        if std::mem::replace(&mut it.warned_under, token) != token {
                            missing.push(it.job.clone());
                        }
                    }
                    Stage::Gone(_) | Stage::Finishing | Stage::Replaced => {}
                }
            }
            let checked = if next.is_some() { UNCHECKED } else { term };
            self.checked_term.store(checked, Ordering::Relaxed);
        });
        for job in missing {
            tracing::warn!(
                target: "streamraft::leadership::dead_consumers",
                service = owner.jobs.service.as_deref(),
                share = shared.kind.share(),
                job,
                token = %term,
                "the stream of terms was dropped while this node leads, so its job does no work unless you restart it: use `try_each` for work that can fail"
            );
        }
        next
    }
}
