//! [`NotBefore`]: the earliest time at which something may happen.

use crate::election::timestamp::Timestamp;

/// The earliest time for an action. Without a time, the action may happen at once.
///
/// A plain `Option<Timestamp>` in this core is a deadline, for which `None` means "never".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NotBefore(pub(super) Option<Timestamp>);

impl NotBefore {
    pub(super) const ANY_TIME: Self = Self(None);

    pub(super) const fn at(time: Timestamp) -> Self {
        Self(Some(time))
    }

    pub(super) fn has_passed(self, now: Timestamp) -> bool {
        self.0.is_none_or(|time| time <= now)
    }
}
