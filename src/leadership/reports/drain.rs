//! [`Drain`]: which work was told to finish, and how much time it has for that.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::leadership::lease::Token;
use crate::leadership::lease::nanos_since;
use crate::runtime::clock::now;

const NO_TIMEOUT: u64 = u64::MAX;

#[derive(Debug)]
pub(crate) struct Drain {
    origin: Instant,
    /// How long the node waits for its work in a handover, in nanoseconds, or [`NO_TIMEOUT`].
    timeout: AtomicU64,
    /// The last term whose work was told to finish, and when, in nanoseconds since `origin`.
    term: AtomicU64,
    began_at: AtomicU64,
    /// The last term whose token must not cover another run.
    spent: AtomicU64,
    /// The last term in which a job has failed to write through a cache, which then asks for another token.
    failed_write: AtomicU64,
    /// The last term whose scheduled runs were told to finish.
    schedules_ended: AtomicU64,
}

impl Drain {
    pub(super) fn new(origin: Instant) -> Self {
        Self {
            origin,
            timeout: NO_TIMEOUT.into(),
            term: 0.into(),
            began_at: 0.into(),
            spent: 0.into(),
            failed_write: 0.into(),
            schedules_ended: 0.into(),
        }
    }

    /// `None`: a manual leadership has not been handed over yet.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        let nanos = self.timeout.load(Ordering::Relaxed);
        (nanos != NO_TIMEOUT).then(|| Duration::from_nanos(nanos))
    }

    pub(crate) fn set_timeout(&self, limit: Duration) {
        let nanos = u64::try_from(limit.as_nanos()).unwrap_or(NO_TIMEOUT - 1);
        self.timeout.store(nanos, Ordering::Relaxed);
    }

    pub(crate) fn begin(&self, term: u64) {
        if self.term.load(Ordering::Relaxed) != term {
            (self.began_at).store(nanos_since(self.origin, now()), Ordering::Relaxed);
            self.term.store(term, Ordering::Release);
        }
    }

    /// Another run needs another token than this one.
    pub(crate) fn spend(&self, token: Token) {
        self.spent.store(token.0, Ordering::Release);
    }

    pub(crate) fn is_spent(&self, token: Token) -> bool {
        self.spent.load(Ordering::Acquire) == token.0
    }

    pub(crate) fn note_failed_write(&self, token: Token) {
        self.failed_write.store(token.0, Ordering::Release);
    }

    pub(crate) fn has_failed_write(&self, token: Token) -> bool {
        self.failed_write.load(Ordering::Acquire) == token.0
    }

    /// Whether a drain may have begun under this token. Unlike a look at the state, this takes no lock.
    pub(crate) fn may_have_begun(&self, token: Token) -> bool {
        self.term.load(Ordering::Acquire) == token.0 || self.is_spent(token)
    }

    pub(crate) fn end_schedules(&self, term: u64) {
        self.schedules_ended.store(term, Ordering::Release);
    }

    pub(crate) fn have_schedules_ended(&self, token: Token) -> bool {
        self.schedules_ended.load(Ordering::Acquire) == token.0
    }

    /// Why the lease with this token ends at `end`, as far as its work is concerned.
    pub(crate) fn cause(&self, token: Token, end: Instant) -> Cause {
        if self.term.load(Ordering::Acquire) != token.0 {
            return Cause::Lost;
        }
        let began = self.origin + Duration::from_nanos(self.began_at.load(Ordering::Relaxed));
        let time = end.saturating_duration_since(began);
        match self.timeout() {
            Some(Duration::ZERO) => Cause::NoDrain,
            // The node starts its timer a moment before the views show the drain.
            Some(limit) if time >= limit - limit / 20 => Cause::DrainTimeout(limit),
            _ => Cause::DrainEnded(time),
        }
    }
}

/// Why unfinished work has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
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
