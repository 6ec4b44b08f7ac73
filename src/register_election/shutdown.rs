//! [`Shutdown`]: how long a replica that was told to stop keeps running.

use super::settings::Settings;
use crate::election::timestamp::{Timestamp, nanos};

/// A replica without work waits this many promises for its handover to reach the register.
const HANDOVER_PROMISES: u64 = 8;

/// A leader whose drain has begun late still gets this many promises after it: four for the takeover, and one to free the record.
const LATE_HANDOVER_PROMISES: u64 = 5;

#[derive(Clone, Debug, Default)]
pub(super) struct Shutdown {
    /// When the replica exits in any case, so that an unreachable register cannot block a deployment. `None`: it is not stopping.
    deadline: Option<Timestamp>,
    requested_at: Option<Timestamp>,
    has_timed_out: bool,
}

impl Shutdown {
    /// The replica was told to stop. A repeated request never moves the deadline back.
    pub(super) fn request(&mut self, now: Timestamp, settings: &Settings, has_work: bool) {
        let drain = if has_work {
            nanos(settings.drain_timeout)
        } else {
            0
        };
        let deadline = now + drain + settings.promise() * HANDOVER_PROMISES;
        self.requested_at.get_or_insert(now);
        self.deadline = Some(
            self.deadline
                .map_or(deadline, |before| before.min(deadline)),
        );
    }

    /// Checks the deadline. Once the work has finished, the unused part of the drain timeout no longer counts.
    pub(super) fn advance(&mut self, now: Timestamp, settings: &Settings, has_work: bool) {
        // Keep this `if let`, which works around a compiler bug that is not known to be fixed. With `self.deadline.map(|at| at.min(..))`
        // and then `is_some()`, an optimized build treated `None` as `Some`, so a replica that was never told to stop timed out and never led.
        if let Some(deadline) = &mut self.deadline {
            if !has_work {
                *deadline = (*deadline).min(now + settings.promise() * HANDOVER_PROMISES);
            }
            self.has_timed_out |= *deadline <= now;
        }
    }

    /// The leader's work may drain until then, however long the handover has waited before.
    pub(super) fn outlast(&mut self, drain_deadline: Timestamp, settings: &Settings) {
        if let Some(deadline) = &mut self.deadline {
            *deadline =
                (*deadline).max(drain_deadline + settings.promise() * LATE_HANDOVER_PROMISES);
        }
    }

    pub(super) fn is_requested(&self) -> bool {
        self.deadline.is_some()
    }

    /// Whether the replica exits within two promises, which leaves time for several heartbeats.
    pub(super) fn is_near(&self, now: Timestamp, settings: &Settings) -> bool {
        self.deadline
            .is_some_and(|at| at <= now + settings.promise() * 2)
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.has_timed_out
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.deadline
    }

    pub(super) fn requested_at(&self) -> Option<Timestamp> {
        self.requested_at
    }
}
