//! [`Linger`]: keeps a stopping replica in the cluster while requests still reach it.

use super::settings::Settings;
use crate::election::timestamp::Timestamp;

/// A stopping replica exits after this many promises without a request.
const QUIET_PROMISES: u64 = 2;

/// Load balancers and other replicas keep sending requests for a moment after a replica has released its work. If it exited at once, it
/// would not learn the new owners, and those requests would fail. The deadline of the shutdown still limits the wait.
#[derive(Clone, Debug, Default)]
pub(super) struct Linger {
    /// When this replica last had a request, or work that attracts requests. `None`: it has never routed one.
    busy_at: Option<Timestamp>,
    until: Option<Timestamp>,
    has_finished_work: bool,
    is_cancelled: bool,
}

impl Linger {
    pub(super) fn on_request(&mut self, now: Timestamp) {
        self.busy_at = Some(now);
    }

    pub(super) fn cancel(&mut self) {
        self.is_cancelled = true;
    }

    /// Call it after each step of a stopping replica.
    pub(super) fn advance(&mut self, now: Timestamp, settings: &Settings, has_work: bool) {
        if !self.has_finished_work {
            self.busy_at = self.busy_at.and(Some(now));
            self.has_finished_work = !has_work;
        }
        let until = self
            .busy_at
            .map(|at| at + settings.promise() * QUIET_PROMISES);
        self.until = until.filter(|until| now < *until && !self.is_cancelled);
    }

    /// `None`: the replica need not stay for requests.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.until
    }
}
