//! [`FaultLog`]: decides which occurrences of one fault get a line in the log.
//!
//! A flag or a counter alone is not enough in a process that runs for months. If nothing resets it, a fault that returns is never
//! logged again. If every success resets it, a fault that comes and goes floods the log.
//!
//! Absent here: the line itself, so that it keeps the target and the fields of its caller, and the clock.

use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use crate::diagnostics::notices::{CALM_PERIOD, LineBudget, escaped};

/// The current episode of one fault. It lasts until [`end`](Self::end), or until the fault has not occurred for a [`CALM_PERIOD`].
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultLog {
    /// How often the fault has occurred in this episode.
    count: u64,
    seen_at: Option<Instant>,
    /// The last line about the fault since [`end`](Self::end).
    logged_at: Option<Instant>,
    lines: LineBudget,
    /// `None` unless the caller names the causes of the fault.
    causes: Option<Box<Causes>>,
}

/// The causes of one fault, each as the hash of its text.
#[derive(Clone, Debug, Default)]
struct Causes {
    current: u64,
    /// The causes that were logged within a [`CALM_PERIOD`], and when.
    logged: Vec<(u64, Instant)>,
}

impl Causes {
    /// Bounds the memory and the lines, in case each error has another text.
    const MAX: usize = 8;

    /// Returns whether the current cause gets a line, which a new cause does even if the budget has refused it one.
    fn needs_line(&mut self, now: Instant, is_allowed: bool) -> bool {
        self.logged.retain(|(_, at)| now < *at + CALM_PERIOD);
        if let Some((_, at)) = self.logged.iter_mut().find(|it| it.0 == self.current) {
            *at = if is_allowed { now } else { *at };
            return is_allowed;
        }
        let has_room = self.logged.len() < Self::MAX;
        self.logged.extend(has_room.then_some((self.current, now)));
        is_allowed || has_room
    }
}

impl FaultLog {
    /// A fault that lasts is logged again after this time, which is never longer than the time that ends an episode.
    const REMINDER: Duration = CALM_PERIOD;

    /// Names the cause of the occurrence that is recorded next. A new cause is logged however many lines the earlier ones have used.
    /// Words with digits do not count, because a time, a port or a request id makes no new cause.
    #[cold]
    #[cfg_attr(
        not(any(feature = "tcp", feature = "file", feature = "raft")),
        expect(dead_code)
    )]
    pub(crate) fn caused_by(&mut self, cause: &dyn Display) -> &mut Self {
        let (text, mut hasher) = (escaped(cause, usize::MAX), DefaultHasher::new());
        let words = text.split_whitespace();
        let words = words.filter(|word| !word.contains(|it: char| it.is_ascii_digit()));
        words.for_each(|word| word.hash(&mut hasher));
        self.causes.get_or_insert_default().current = hasher.finish();
        self
    }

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
        let is_allowed = match is_due {
            true => self.lines.take(now).is_ok(),
            // The repeats of one episode must leave lines for the next episode.
            false => is_milestone(self.count) && self.lines.take_spare(now),
        };
        let is_logged =
            (self.causes.as_mut()).map_or(is_allowed, |it| it.needs_line(now, is_allowed));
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
    fn repeats_leave_lines_for_later_episodes() {
        let (now, mut log) = (Instant::now(), FaultLog::default());
        let episodes = [(); 9].map(|()| {
            log.end();
            (0..20).filter_map(|_| log.record_repeat(now)).count()
        });
        assert_eq!(episodes, [5, 5, 1, 1, 1, 1, 1, 1, 0]);
    }

    #[test]
    fn a_new_cause_is_logged_with_its_recovery_although_the_budget_is_used_up() {
        let (now, mut log) = (Instant::now(), FaultLog::default());
        let mut is_logged = |cause: String| {
            let is_logged = log.caused_by(&cause).record(now);
            assert_eq!(log.end().is_some(), is_logged);
            is_logged
        };
        let resets = (0..100).filter(|id| is_logged(format!("request a{id} was reset")));
        assert_eq!(resets.count(), 16);
        assert!(is_logged("wrong password".to_owned()));
        assert!(!is_logged("wrong password".to_owned()));
        let others = ('a'..='z').filter(|it| is_logged(format!("request {it} was reset")));
        assert_eq!(others.count(), Causes::MAX - 2);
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
