//! [`Run`]: one run of a job, as its `Term`s and its supervisor see it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use super::activity::Activity;
use super::attempt::Attempt;
use super::rounds::Rounds;
use super::unsupervised::{Departure, Unsupervised};
use crate::leadership::reports::{Busy, Shared};

/// The facts that all [`Term`](crate::Term)s of one run share.
#[derive(Debug, Default)]
pub(super) struct Run {
    pub(super) attempt: Attempt,
    /// The work has asked a `Term` for more than its token, so it is more than a wait for the leadership.
    pub(super) has_used_term: AtomicBool,
    pub(super) was_told_to_finish: AtomicBool,
    /// The work was told that an outage of the register is about to end the lease.
    pub(super) has_had_notice: AtomicBool,
    pub(super) activity: Activity,
    pub(super) terms: Busy,
    /// The threads on which it does blocking work.
    pub(super) threads: Busy,
    pub(super) rounds: Rounds,
    /// The work counts like a `Term`, or has ended.
    is_held: AtomicBool,
    pub(super) is_scheduled: AtomicBool,
    /// The work has ended by itself, or logs its own cancellation.
    pub(super) is_accounted_for: AtomicBool,
    /// Set if the run comes from [`Leadership::terms`](crate::Leadership::terms).
    pub(super) unsupervised: OnceLock<Unsupervised>,
    /// Set if that stream was dropped during or after this run, or if a panic has ended the job. The last `Term` drops it with the run.
    pub(super) departure: OnceLock<Departure>,
}

impl Run {
    pub(super) fn is_scheduled(&self) -> bool {
        self.is_scheduled.load(Ordering::Relaxed)
    }

    /// Whether a handover would not wait for the work.
    pub(super) fn has_dropped_term(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) == 1 && !self.is_held.load(Ordering::Acquire)
    }

    /// From now on, a handover waits until the work has ended, even if the work drops its `Term`.
    pub(super) fn hold(&self, shared: &Shared) {
        shared.workload.hold();
        self.release(shared);
    }

    /// Every call but the first takes one count back. The end of the work calls this without having added one.
    pub(super) fn release(&self, shared: &Shared) {
        if self.is_held.swap(true, Ordering::AcqRel) {
            shared.workload.release();
        }
    }

    /// Warns if work that nothing can cancel has outlived its lease.
    pub(super) fn warn_if_outlived(&self, shared: &Shared) {
        if let Some(unsupervised) = self.unsupervised.get() {
            unsupervised.warn_if_outlived(shared);
        }
    }
}
