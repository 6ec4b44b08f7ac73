//! [`Failures`]: tells the operator why the operations on a register fail.

use std::time::Instant;

use crate::diagnostics::rate_limit::{FaultLog, LineBudget};
use crate::register::RegisterError;
use crate::register::probe::BoxError;
use crate::runtime::clock::now;

/// The text of an error, for a line that begins with "the register: ".
pub(in crate::replica::register) fn describe(error: &BoxError) -> String {
    let ready = error.downcast_ref::<RegisterError>();
    ready.map_or_else(|| error.to_string(), |error| error.detail.clone())
}

/// Operations that have failed in a row.
#[derive(Default)]
pub(super) struct Failures {
    since: Option<Instant>,
    times: u64,
    /// How often the reason has changed. Some reasons contain a time or a request id, and would flood the log if each were new.
    changes: u64,
    reason: String,
    /// These outlast a success, so that a register that keeps failing and recovering does not flood the log.
    log: FaultLog,
    new_reasons: LineBudget,
}

impl Failures {
    /// Logs the first failures and the first reasons, and then ever fewer.
    pub(super) fn add(&mut self, began: Instant, reason: &str) {
        self.since.get_or_insert(began);
        let is_other = self.reason != reason;
        self.times += 1;
        self.changes += u64::from(is_other);
        // These reasons may differ only in a number, such as an HTTP status, which `FaultLog` ignores.
        let has_new_reason = is_other && (2..=4).contains(&self.changes);
        if self.log.caused_by(&reason).record_repeat(now()).is_some()
            || has_new_reason && self.new_reasons.take(now()).is_ok()
        {
            tracing::warn!(times = self.times, "the register: {reason}");
        }
        reason.clone_into(&mut self.reason);
    }

    /// An operation has succeeded. Returns whether the failures before it were logged.
    pub(super) fn end(&mut self) -> bool {
        (self.since, self.times, self.changes) = (None, 0, 0);
        self.reason.clear();
        self.log.end().is_some()
    }

    /// When the first failed operation began.
    pub(super) fn since(&self) -> Option<Instant> {
        self.since
    }

    pub(super) fn times(&self) -> u64 {
        self.times
    }

    pub(super) fn reason(&self) -> Option<&str> {
        self.since.map(|_| self.reason.as_str())
    }
}
