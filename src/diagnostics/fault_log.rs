//! [`FaultLog`]: decides which occurrences of one fault get a line in the log.
//!
//! A flag or a counter alone is not enough in a process that runs for months. If nothing resets it, a fault that returns is never
//! logged again. If every success resets it, a fault that comes and goes floods the log.
//!
//! Absent here: the line itself, so that it keeps the target and the fields of its caller, and the clock.

use std::time::{Duration, Instant};

use crate::diagnostics::notices::{CALM_PERIOD, LineBudget};

/// The current episode of one fault. It lasts until [`end`](Self::end), or until the fault has not occurred for a [`CALM_PERIOD`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FaultLog {
    /// How often the fault has occurred in this episode.
    count: u64,
    seen_at: Option<Instant>,
    /// The last line about the fault since [`end`](Self::end).
    logged_at: Option<Instant>,
    lines: LineBudget,
}

impl FaultLog {
    /// A fault that lasts is logged again after this time, which is never longer than the time that ends an episode.
    const REMINDER: Duration = CALM_PERIOD;

    /// Records the fault, and returns whether to log it: at the beginning of an episode, and as a reminder. If short episodes have used
    /// up the budget, a fault that lasts is logged as soon as the budget allows it.
    #[cold]
    #[cfg_attr(
        not(any(feature = "tcp", feature = "file", feature = "raft")),
        expect(dead_code)
    )]
    pub(crate) fn record(&mut self, now: Instant) -> bool {
        self.record_with(now, |_| false)
    }

    /// Like [`record`](Self::record), but also logs the second occurrence, the fourth and so on. If a line is due, returns the count.
    #[cold]
    pub(crate) fn record_repeat(&mut self, now: Instant) -> Option<u64> {
        self.record_with(now, u64::is_power_of_two)
            .then_some(self.count)
    }

    fn record_with(&mut self, now: Instant, is_milestone: fn(u64) -> bool) -> bool {
        let before = if self.is_calm(now) { 0 } else { self.count };
        (self.count, self.seen_at) = (before.saturating_add(1), Some(now));
        let is_due = self.logged_at.is_none_or(|at| now >= at + Self::REMINDER);
        let is_logged = (is_due || is_milestone(self.count)) && self.lines.take(now).is_ok();
        if is_logged {
            self.logged_at = Some(now);
        }
        is_logged
    }

    /// Whether the next occurrence begins a new episode.
    pub(crate) fn is_calm(&self, now: Instant) -> bool {
        self.seen_at.is_none_or(|at| now >= at + CALM_PERIOD)
    }

    /// The fault is gone. Returns its count if it was logged, because the log then needs a line about the recovery too.
    #[inline]
    #[cfg_attr(
        not(any(feature = "tcp", feature = "file", feature = "raft")),
        expect(dead_code)
    )]
    pub(crate) fn end(&mut self) -> Option<u64> {
        self.seen_at.take()?;
        self.logged_at.take().map(|_| self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const HOUR: u32 = 3_600;

    #[test]
    fn a_fault_that_lasts_is_logged_four_times_an_hour() {
        let (start, mut log) = (Instant::now(), FaultLog::default());
        let lines = (0..HOUR).filter(|second| log.record(start + SECOND * *second));
        assert_eq!(Vec::from_iter(lines), [0, 900, 1_800, 2_700]);
        assert_eq!((log.end(), log.end()), (Some(HOUR.into()), None));
    }

    #[test]
    fn the_count_restarts_after_a_calm_period() {
        let (start, mut log) = (Instant::now(), FaultLog::default());
        for now in [start, start + CALM_PERIOD] {
            let counts = (0..20).filter_map(|_| log.record_repeat(now));
            assert_eq!(Vec::from_iter(counts), [1, 2, 4, 8, 16]);
        }
    }

    #[test]
    fn a_fault_that_flaps_and_then_lasts_neither_floods_the_log_nor_stays_hidden() {
        let (start, mut log) = (Instant::now(), FaultLog::default());
        let mut lines = 0;
        for second in 0..=HOUR {
            let is_logged = log.record(start + SECOND * second);
            assert_eq!(log.end().is_some(), is_logged);
            lines += u32::from(is_logged);
        }
        assert_eq!(lines, 31);
        let next = (HOUR..).find(|second| log.record(start + SECOND * *second));
        assert_eq!(next, Some(HOUR + 240));
    }
}
