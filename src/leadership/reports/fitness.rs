//! [`JobFitness`]: whether a job has asked for another node to lead.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::leadership::lease::nanos_since;
use crate::runtime::clock::now;

#[derive(Debug)]
pub(crate) struct JobFitness {
    origin: Instant,
    /// Until when a job of this node cannot do its work, in nanoseconds since `origin`.
    unfit_until: AtomicU64,
}

impl JobFitness {
    pub(super) fn new(origin: Instant) -> Self {
        let unfit_until = 0.into();
        Self {
            origin,
            unfit_until,
        }
    }

    pub(super) fn set_unfit_for(&self, time: Duration) {
        let until = nanos_since(self.origin, now() + time);
        self.unfit_until.fetch_max(until, Ordering::Relaxed);
    }

    #[cfg(feature = "cli")]
    pub(crate) fn set_fit(&self) {
        self.unfit_until.store(0, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn has_failing_job(&self) -> bool {
        let until = self.unfit_until.load(Ordering::Relaxed);
        until != 0 && nanos_since(self.origin, now()) < until
    }
}
