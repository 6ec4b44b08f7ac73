//! [`WallClock`]: one reading of wall-clock time, from which a core without a clock derives terms.

use std::time::{Duration, Instant};

use super::state::TOKENS_PER_SECOND;

/// Wall-clock time at one instant of the monotonic clock. It is read only once, so a later step of the system's clock has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct WallClock {
    pub(crate) since_1970: Duration,
    pub(crate) read_at: Instant,
}

impl WallClock {
    /// Wall-clock time at `now`, as a term.
    pub(crate) fn term_at(self, now: Instant) -> u64 {
        let time = (self.since_1970)
            .saturating_add(now.saturating_duration_since(self.read_at))
            .saturating_sub(self.read_at.saturating_duration_since(now));
        term_of(time)
    }
}

/// The term or token for this time since 1970.
pub(crate) fn term_of(since_1970: Duration) -> u64 {
    u64::try_from(since_1970.as_millis() * u128::from(TOKENS_PER_SECOND) / 1_000).unwrap_or(0)
}
