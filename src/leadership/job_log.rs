//! [`JobLog`]: names a job in the log, and explains why its work was cancelled.

use std::fmt;
use std::panic::Location;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::jobs::Owner;
use super::publisher::LeaseCell;
use super::{Leadership, Token};
use crate::runtime::clock::now;

/// Logs a line that names the service, and the share or the job. A job may run in any task, so no span does that.
macro_rules! log {
    ($level:ident, $log:expr, $($rest:tt)*) => {{
        let (log, owner) = (&$log, $log.owner());
        tracing::$level!(service = owner.jobs.service.as_deref(), share = owner.share, job = log.label(), $($rest)*)
    }};
}
pub(super) use log;

#[derive(Clone, Debug)]
pub(super) struct JobLog {
    lease: Arc<LeaseCell>,
    name: Option<Arc<str>>,
    /// Where the program has started the job.
    origin: &'static Location<'static>,
    has_warned_of_term: Arc<AtomicBool>,
}

impl JobLog {
    #[track_caller]
    pub(super) fn new<I>(leadership: &Leadership<I>) -> Self {
        Self {
            lease: Arc::clone(&leadership.lease),
            name: leadership.name.clone(),
            origin: Location::caller(),
            has_warned_of_term: leadership.has_warned_of_term.clone().unwrap_or_default(),
        }
    }

    pub(super) fn owner(&self) -> &Owner {
        self.lease.owner()
    }

    /// The name that the program has given the job.
    pub(super) const fn name(&self) -> Option<&Arc<str>> {
        self.name.as_ref()
    }

    /// The job's name for the log. The number of a share is name enough.
    pub(super) fn label(&self) -> Option<String> {
        let is_share = self.owner().share.is_some();
        let origin =
            || (!is_share).then(|| format!("{}:{}", self.origin.file(), self.origin.line()));
        self.name.as_deref().map(str::to_owned).or_else(origin)
    }

    pub(super) fn drain_timeout(&self) -> Option<Duration> {
        self.lease.drain_timeout()
    }

    /// Warns once per job, unless no handover would wait anyway.
    pub(super) fn warn_of_dropped_term(&self) {
        if self.drain_timeout() != Some(Duration::ZERO)
            && !self.has_warned_of_term.swap(true, Ordering::Relaxed)
        {
            log!(
                warn,
                self,
                "the job has dropped its `Term`, so a planned handover cancels it instead of waiting: move the `Term` into the future, as in `async |term| ..`"
            );
        }
    }

    /// Why work under this token is being dropped.
    pub(super) fn cause_of_end(&self, token: Token) -> Cause {
        if self.lease.token_at(now()) == Some(token) {
            return Cause::Dropped;
        }
        self.lease.cause_of_end(token)
    }
}

/// Why unfinished work has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The program has dropped the job, although its lease still holds.
    Dropped,
    /// The lease has ended without notice.
    Lost,
    /// The node has given up its lease, and never waits for its work.
    NoDrain,
    DrainTimeout(Duration),
    /// The lease has ended this long after the work was told to finish.
    DrainEnded(Duration),
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dropped => f.write_str("the job has panicked or was dropped"),
            Self::Lost => f.write_str("the lease has ended without a handover"),
            Self::NoDrain => f.write_str("the lease has ended, and `drain_timeout` is zero"),
            Self::DrainTimeout(limit) => write!(f, "the drain timeout of {limit:?} has elapsed"),
            Self::DrainEnded(time) => write!(
                f,
                "after {time:.1?}, the drain timeout, a second stop or the loss of the lease has ended the handover"
            ),
        }
    }
}
