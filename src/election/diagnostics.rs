//! What an election remembers only for the operator: its counters, and what it has logged. No rule reads any of it.

use std::fmt;
use std::hash::{Hash, Hasher};

use super::Election;
use super::timestamp::Timestamp;
use crate::drop_log::{DropLog, Dropped};
use crate::id::Id;
use crate::notices::LineBudget;
use crate::state::Stats;

/// Compares, hashes and prints as its counters, so that the log does not tell two elections apart.
#[derive(Clone, Default)]
pub(super) struct Diagnostics {
    pub(super) stats: Stats,
    /// `None` until there is trouble. A healthy node counts stale messages too.
    log: Option<Box<Log>>,
}

#[derive(Clone, Default)]
struct Log {
    drops: DropLog,
    /// The reason for dropping the last message of a group. All groups share one log, which takes it from here.
    of_group: Option<Dropped>,
    /// On a bad network, a leadership can end every few seconds.
    budget: LineBudget,
    /// How many warnings the budget has refused since the last one.
    omitted: u64,
}

impl<I: Id> Election<I> {
    pub(super) fn stats_mut(&mut self) -> &mut Stats {
        &mut self.stats.get_or_insert_default().stats
    }

    fn log_mut(&mut self) -> &mut Log {
        let diagnostics = self.stats.get_or_insert_default();
        diagnostics.log.get_or_insert_default()
    }

    pub(super) fn log_dropped(&mut self, now: Timestamp, from: &I, reason: Dropped) {
        if self.settings.has_groups {
            self.log_mut().of_group = Some(reason);
        } else {
            let now = now.instant(self.settings.origin);
            self.log_mut().drops.add(now, reason, from, None);
        }
    }

    /// Why this group has dropped its last message, if an operator can fix that.
    #[cfg(feature = "groups")]
    pub(crate) fn take_dropped(&mut self) -> Option<Dropped> {
        self.stats.as_mut()?.log.take()?.of_group
    }

    /// Logs the problems that have ended. It needs no timer, because heartbeats and timeouts call it.
    #[inline]
    pub(super) fn expire_warnings(&mut self, now: Timestamp) {
        if let Some(log) = self.stats.as_mut().and_then(|it| it.log.as_mut()) {
            log.drops.expire(|| now.instant(self.settings.origin));
        }
    }

    /// Asks for a warning about an unstable leadership. If it is allowed, returns how many were omitted before it, if any.
    pub(super) fn allow_warning(&mut self, now: Timestamp) -> Result<Option<u64>, ()> {
        let now = now.instant(self.settings.origin);
        let log = self.log_mut();
        if log.budget.take(now).is_err() {
            log.omitted += 1;
            return Err(());
        }
        Ok(Some(std::mem::take(&mut log.omitted)).filter(|omitted| *omitted > 0))
    }
}

impl PartialEq for Diagnostics {
    fn eq(&self, other: &Self) -> bool {
        self.stats == other.stats
    }
}

impl Eq for Diagnostics {}

impl Hash for Diagnostics {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.stats.hash(hasher);
    }
}

impl fmt::Debug for Diagnostics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.stats.fmt(f)
    }
}
