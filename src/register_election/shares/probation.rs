//! [`Probation`]: how the leader treats a replica on which all work fails, for example because of a wrong password.
//!
//! ```text
//!        all its shares fail              the pause ends
//! Good ──────────────────────> Suspended ────────────────> Probing
//!   ^                              ^     the probe fails     │ │
//!   │                              └─────────────────────────┘ │
//!   └──────────────── a share has run for one period ──────────┘
//! ```

use super::placement::Health;
use crate::election::timestamp::{Nanos, Timestamp};

/// The first pause lasts one period, and doubles this often.
const MAX_DOUBLINGS: u32 = 3;

/// A replica that breaks again within this many periods after its last pause continues with a longer one. Its work may take so long
/// to fail that it passes each probe.
const MEMORY: Nanos = 20;

#[derive(Clone, Debug, Default)]
pub(super) struct Probation {
    is_active: bool,
    /// The end of the last pause, and how often that pause was doubled.
    pause: Option<(Timestamp, u32)>,
    /// Since when the replica has run a share without a failure.
    working_since: Option<Timestamp>,
}

/// The health of a replica's work, according to one ack.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence {
    /// The replica has unfit shares, and was assigned no others.
    pub(super) is_all_failing: bool,
    /// It has released a share without being asked, as it does after each failed attempt.
    pub(super) has_released: bool,
    /// Since when its longest-running share has not failed. Among many shares, one or another keeps having a harmless error, which must
    /// not restart the probation.
    pub(super) working_since: Option<Timestamp>,
}

impl Probation {
    pub(super) fn observe(&mut self, now: Timestamp, period: Nanos, evidence: Evidence) {
        // A probe interrupts healthy work, so it gets one attempt instead of the three that make a share unfit.
        let has_failed = match self.health(now) {
            Health::Good => evidence.is_all_failing,
            Health::Probing => evidence.has_released,
            Health::Suspended | Health::Silent => false,
        };
        if has_failed {
            let recent = self.pause.filter(|(end, _)| now < *end + period * MEMORY);
            let doublings = recent.map_or(0, |(_, it)| MAX_DOUBLINGS.min(it + 1));
            self.pause = Some((now + (period << doublings), doublings));
            self.is_active = true;
        }
        self.working_since = evidence.working_since;
    }

    /// Ends the probation if a share has run for a whole period.
    pub(super) fn advance(&mut self, now: Timestamp, period: Nanos) {
        self.is_active &= self.working_since.is_none_or(|since| now < since + period);
    }

    pub(super) fn health(&self, now: Timestamp) -> Health {
        match self.pause.filter(|_| self.is_active) {
            None => Health::Good,
            Some((end, _)) if now < end => Health::Suspended,
            Some(_) => Health::Probing,
        }
    }
}
