//! [`WallClock`]: one reading of wall-clock time, from which a core without a clock derives terms.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use super::state::TOKENS_PER_SECOND;

/// Wall-clock time at one instant of the monotonic clock. It is read only once, so a later step of the system's clock has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct WallClock {
    pub(crate) since_1970: Duration,
    pub(crate) read_at: Instant,
}

impl WallClock {
    /// The nanoseconds since 1970 at `instant`. Every group keeps such a number, which takes a quarter of a reading's memory.
    pub(crate) fn nanos_at(self, instant: Instant) -> NonZeroU64 {
        let time = (self.since_1970)
            .saturating_add(instant.saturating_duration_since(self.read_at))
            .saturating_sub(self.read_at.saturating_duration_since(instant));
        NonZeroU64::MIN.saturating_add(
            time.as_nanos()
                .saturating_sub(1)
                .try_into()
                .unwrap_or(u64::MAX),
        )
    }
}

/// The term or token for this time since 1970.
pub(crate) fn term_of(since_1970: Duration) -> u64 {
    u64::try_from(since_1970.as_millis() * u128::from(TOKENS_PER_SECOND) / 1_000).unwrap_or(0)
}
