//! [`Policy`]: the user's choices for one schedule.

use super::calendar::{Calendar, latest, next};

/// All durations are milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    /// The watermark is written before a run, and not after it.
    pub(crate) is_at_most_once: bool,
    /// Each missed time gets a run, and not only the latest.
    pub(crate) runs_each: bool,
    /// No run begins later than this after its time.
    pub(crate) max_delay: u64,
    /// If the calendar changes while a run is overdue, the new one applies from that run on, and not from now on.
    pub(crate) catches_up_after_edit: bool,
    pub(crate) max_attempts: u32,
    /// The first and the longest pause between two attempts.
    pub(crate) backoff: (u64, u64),
    /// An attempt without a result may have crashed its process. The next replica waits at least this long, so that others can restart.
    pub(crate) min_crash_pause: u64,
    /// After this many failures in a row, another replica should lead.
    #[cfg(any(test, all(feature = "tcp", feature = "file")))]
    pub(crate) move_after: u32,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            is_at_most_once: false,
            runs_each: false,
            max_delay: u64::MAX,
            catches_up_after_edit: false,
            max_attempts: u32::MAX,
            backoff: (1_000, 30_000),
            min_crash_pause: 10_000,
            #[cfg(any(test, all(feature = "tcp", feature = "file")))]
            move_after: u32::MAX,
        }
    }
}

impl Policy {
    /// The pause after this many failed attempts.
    pub(super) fn pause(&self, attempts: u32) -> u64 {
        let (first, max) = self.backoff;
        let factor = 2_u64.saturating_pow(attempts.saturating_sub(1));
        first.saturating_mul(factor).min(max)
    }

    /// The pause after the start of an attempt whose result never reaches the register.
    pub(super) fn crash_pause(&self, attempts: u32) -> u64 {
        self.pause(attempts).max(self.min_crash_pause)
    }

    /// The policy for a run that may begin this much later than usual.
    pub(super) const fn allowing(mut self, extra_delay: u64) -> Self {
        self.max_delay = self.max_delay.saturating_add(extra_delay);
        self
    }

    /// The oldest time that may still run.
    pub(super) fn oldest(&self, date: u64) -> u64 {
        date.saturating_sub(self.max_delay)
    }

    /// Whether no later time has replaced this one.
    pub(super) fn is_current(&self, calendar: &impl Calendar, time: u64, date: u64) -> bool {
        self.runs_each || next(calendar, time).is_none_or(|next| next > date)
    }

    /// Chooses among the times from `first` to `date`. `attempted` has been tried before. The result may be too old to run.
    pub(super) fn choose(
        &self,
        calendar: &impl Calendar,
        (first, date): (u64, u64),
        attempted: Option<u64>,
    ) -> u64 {
        let oldest = self.oldest(date);
        let passed = |after: u64| next(calendar, after).filter(|time| *time <= date);
        // A calendar such as "a minute after the last time" would give another time for each attempt.
        let attempted = attempted.filter(|time| {
            (first.max(oldest)..=date).contains(time) && self.is_current(calendar, *time, date)
        });
        let each = || match first < oldest {
            _ if !self.runs_each => None,
            true => passed(oldest - 1),
            false => Some(first),
        };
        (attempted.or_else(each)).unwrap_or_else(|| latest(first, date, passed))
    }
}
