//! [`Overdue`]: holds requests and jobs while the saves of their state fail or hang, so that the unsaved changes stay limited.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout;

use super::activation::Keeper;
use crate::leadership::Token;
use crate::leadership::work::job_log::log;
use crate::runtime::clock::now;

/// When the hold begins, unless a save succeeds first.
#[derive(Clone, Default)]
pub(super) struct Overdue(watch::Sender<Option<Instant>>);

impl Overdue {
    pub(super) fn set(&self, at: Option<Instant>) {
        self.0.send_replace(at);
    }

    pub(super) fn has_begun(&self) -> bool {
        has_passed(*self.0.borrow())
    }

    pub(super) async fn begun(&self) {
        let mut changes = self.0.subscribe();
        while !self.has_begun() {
            let at = *changes.borrow_and_update();
            let left = at.map_or(Duration::MAX, |at| at.saturating_duration_since(now()));
            let _ = timeout(left, changes.changed()).await;
        }
    }

    pub(super) async fn ended(&self) {
        let _ = self.0.subscribe().wait_for(|at| !has_passed(*at)).await;
    }
}

fn has_passed(at: Option<Instant>) -> bool {
    at.is_some_and(|at| at <= now())
}

impl<S> Keeper<S> {
    /// Waits until the save is not overdue, and reports that wait. All shares have one line, because they fail together.
    pub(super) async fn await_overdue_save(&self, token: Token) {
        let (log, holds) = (&self.log, &self.siblings.holds);
        if !self.slot.overdue.has_begun() {
            return;
        }
        let _held = Arc::clone(&log.owner().jobs.serving().held_states);
        if holds.send_if_modified(|it| it.record(now())) {
            log!(warn, log, %token, "requests wait until the state has been saved, and each access of a job for one interval, because `store` keeps failing or hangs: repair its database, because a restart loses the unsaved changes. If the database rejects a value, requests wait for good, unless a job removes that value or `store` sets it aside");
        }
        self.slot.overdue.ended().await;
        if holds.send_if_modified(|it| it.end().is_some()) {
            log!(info, log, %token, "the state serves requests and jobs again");
        }
    }
}
