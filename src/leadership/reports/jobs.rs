//! The facts about the jobs of one replica that its log and its metrics show.

use std::any::Any;
use std::error::Error;
use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout;

use crate::runtime::clock::now;

/// All views of a replica share one value, also those of its shares.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    /// `None`: the node is not a replica of a service.
    pub(crate) service: Option<Arc<str>>,
    /// Unset: the node reports no metrics.
    #[cfg(feature = "metrics")]
    pub(crate) label: OnceLock<crate::diagnostics::metrics::ServiceLabel>,
    /// How long a planned handover of the replica waits for its jobs.
    pub(crate) drain_timeout: OnceLock<Duration>,
    /// Nobody has polled the replica yet, and no job has warned of that.
    pub(crate) is_unstarted: AtomicBool,
    /// The job of `run_once` has completed, so the replica stops without waiting for anything.
    pub(crate) is_complete: AtomicBool,
    pub(crate) extension: OnceLock<Box<dyn Extension>>,
    /// When the leader's lease ends unless the register recovers. `None`: there is no outage, or this node does not lead.
    pub(crate) outage_deadline: watch::Sender<Option<Instant>>,
    /// The number of jobs that have returned although they could still work.
    pub(crate) returned: AtomicU64,
}

/// What the module `serving`, which is above this one, keeps for a replica.
pub(crate) trait Extension: Any + Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    /// Whether this replica has ever routed a request.
    fn routes_requests(&self) -> bool;

    /// A manual leadership does not belong to another replica any more.
    fn forget_manual_owner(&self, share: Option<u32>);
}

impl Jobs {
    /// Counts a failure of the job with this name. Without a failure, creates its counters, because a graph misses the first step of
    /// a counter that did not exist before.
    #[cfg_attr(not(feature = "metrics"), expect(unused_variables))]
    pub(crate) fn count(&self, name: Option<&Arc<str>>, failure: Option<&Failure>) {
        #[cfg(feature = "metrics")]
        if let Some(service) = self.label.get() {
            for (reason, is_counted) in [
                ("error", matches!(failure, Some(Failure::Error(_)))),
                ("panic", matches!(failure, Some(Failure::Panic(_)))),
                ("timeout", matches!(failure, Some(Failure::Timeout { .. }))),
            ] {
                let mut labels = service.with_reason(reason);
                // Not `job`, which Prometheus uses for the scraped service.
                labels.extend(name.map(|name| metrics::Label::new("name", Arc::clone(name))));
                metrics::counter!("streamraft_job_failures_total", labels)
                    .increment(is_counted.into());
            }
        }
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn report_metrics(&self) {
        self.report_returned(self.returned.load(Ordering::Relaxed));
        self.count(None, None);
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn report_returned(&self, count: u64) {
        if let Some(service) = self.label.get() {
            metrics::gauge!("streamraft_jobs_returned", service.labels()).set(count as f64);
        }
    }

    /// Whether an outage of the register ends the leader's lease within this time.
    pub(crate) fn expires_within(&self, time: Duration) -> bool {
        let deadline = *self.outage_deadline.borrow();
        deadline.is_some_and(|at| at.saturating_duration_since(now()) <= time)
    }

    /// Waits until [`expires_within`](Self::expires_within) holds.
    pub(crate) async fn await_expiry(&self, time: Duration) {
        let mut deadlines = self.outage_deadline.subscribe();
        loop {
            let deadline = *deadlines.borrow_and_update();
            let left = deadline.map_or(Duration::MAX, |at| {
                at.saturating_duration_since(now()).saturating_sub(time)
            });
            if self.expires_within(time) {
                return;
            }
            let _ = timeout(left, deadlines.changed()).await;
        }
    }

    /// Waits until the outage is over, or the lease.
    pub(crate) async fn await_end_of_outage(&self) {
        let _ = self
            .outage_deadline
            .subscribe()
            .wait_for(Option::is_none)
            .await;
    }

    /// Counts a job as returned until the result is dropped.
    pub(crate) fn count_returned(self: &Arc<Self>) -> Returned {
        self.returned.fetch_add(1, Ordering::Relaxed);
        Returned(Arc::clone(self))
    }
}

#[derive(Debug)]
pub(crate) struct Returned(Arc<Jobs>);

impl Drop for Returned {
    fn drop(&mut self) {
        self.0.returned.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Why a run of a job has failed.
pub(crate) enum Failure {
    Error(Box<dyn Error + Send + Sync>),
    Panic(Box<dyn Any + Send>),
    Timeout {
        limit: Duration,
        /// The limit has also counted the time in which a gate waited for an item.
        covers_gate: bool,
    },
}

impl Failure {
    pub(crate) fn into_error(self) -> Box<dyn Error + Send + Sync> {
        match self {
            Self::Error(error) => error,
            Self::Panic(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text = text.or(panic.downcast_ref::<&str>().copied());
                // Quoted, because a panic often repeats the bad message that has caused it.
                format!("it panicked: {:?}", text.unwrap_or("no text")).into()
            }
            Self::Timeout { limit, covers_gate } => {
                let hint = match covers_gate {
                    true => {
                        ", which includes the time that its gate waits for items: call `set_round_timeout` on each item's `Term` instead"
                    }
                    false => "",
                };
                format!("it took longer than its timeout of {limit:?}{hint}").into()
            }
        }
    }
}
