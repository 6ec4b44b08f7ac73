//! The methods of [`Leadership`] that only a replica uses, to set up its views and to learn the state of its jobs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::Leadership;
use super::busy::Busy;
use super::jobs::{Jobs, Owner};
use super::retries::RECOVERY;
use super::scheduled_runs::ScheduledRuns;
use crate::types::id::Id;

impl<I: Id> Leadership<I> {
    /// Returns a view for one share's part of a job. All parts get the same flag.
    pub(crate) fn for_part_of_job(&self, has_warned_of_term: &Arc<AtomicBool>) -> Self {
        Self {
            has_warned_of_term: Some(Arc::clone(has_warned_of_term)),
            ..self.clone()
        }
    }

    /// Makes the jobs of this view count for a replica. Call it before anyone else has the view.
    pub(crate) fn belong_to(&self, jobs: &Arc<Jobs>, share: Option<u32>) {
        let _ = self.lease.owner.set(Box::new(Owner {
            jobs: Arc::clone(jobs),
            share,
            ..Owner::default()
        }));
    }

    pub(crate) fn jobs(&self) -> &Arc<Jobs> {
        &self.lease.owner().jobs
    }

    /// Whether the jobs let this node lead.
    pub(crate) fn is_fit(&self) -> bool {
        self.lease.is_fit()
    }

    /// Whether a job has asked for another replica to lead, even if a scheduled run is in progress.
    pub(crate) fn has_failing_job(&self) -> bool {
        self.lease.has_failing_job()
    }

    /// Asks for another replica to lead, because a job keeps failing on this one.
    pub(crate) fn report_unfit(&self) {
        self.lease.set_unfit_for(RECOVERY);
    }

    /// Withdraws the request for another replica to lead, on behalf of all jobs.
    #[cfg(feature = "cli")]
    pub(crate) fn report_fit(&self) {
        self.lease.set_fit();
    }

    pub(crate) fn scheduled_runs(&self) -> &ScheduledRuns {
        &self.lease.owner().scheduled_runs
    }

    /// Whether a job of this node works, on its thread or on others.
    pub(crate) fn has_work(&self) -> bool {
        self.lease.jobs.load(Ordering::Acquire) > 0
            || !self.lease.guards.is_zero()
            || !self.lease.threads.are_idle()
    }

    /// The threads on which the jobs of this node do blocking work.
    pub(crate) fn threads(&self) -> &Busy {
        &self.lease.threads
    }
}
