//! [`Retries`]: the rule for failing work. It decides how long a job pauses, and when it moves.
//!
//! The rule is pure: it reads no clock, and logs nothing.

use std::time::{Duration, Instant};

/// The pause after the first failure of a job. It doubles with each one that follows.
pub(super) const FIRST_PAUSE: Duration = Duration::from_secs(1);

const MAX_PAUSE: Duration = Duration::from_secs(30);

/// After this many doublings, a pause exceeds the longest one.
const MAX_DOUBLINGS: u32 = 10;

/// How many failures in a row make a node unfit for its job.
const MAX_FAILURES: u32 = 3;

/// A job has recovered once its node has led for this long without a failure. An unfit node counts
/// as fit again after the same time.
pub(super) const RECOVERY: Duration = Duration::from_secs(60);

/// A failure this long after the previous one always counts as the first. On Linux, a connect
/// without an answer fails after 127 s.
const MEMORY: Duration = Duration::from_secs(300);

/// The recent failures of one job on one node.
#[derive(Debug, Default)]
pub(super) struct Retries {
    /// The failures since the job has last recovered.
    failures: u32,
    /// The failures since the job has last made progress. An attempt that fails only after minutes
    /// looks like a recovery, so `failures` alone would keep it on a broken node.
    failures_without_progress: u32,
    failed_at: Option<Instant>,
    /// The pause after the last failure, plus the runs since then. Time as a follower is no
    /// recovery: in an outage that all nodes share, each would restart at the shortest pause.
    led_for: Duration,
    /// The last failure has asked for another node to take the job.
    is_unfit: bool,
    is_share: bool,
}

/// What follows a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    /// The failures in a row, including this one.
    pub(super) failures: u32,
    pub(super) pause: Duration,
    /// Whether the node is unfit for [`RECOVERY`], so that another node takes the job.
    pub(super) moves: bool,
}

impl Retries {
    pub(super) fn new(is_share: bool) -> Self {
        Self {
            is_share,
            ..Self::default()
        }
    }

    /// A run has ended, for whatever reason. Call it before [`on_failure`](Self::on_failure).
    pub(super) fn on_run(&mut self, length: Duration, has_progress: bool) {
        self.led_for = self.led_for.saturating_add(length);
        if has_progress {
            self.failures_without_progress = 0;
        }
    }

    pub(super) fn on_failure(&mut self, now: Instant, is_timeout: bool) -> Verdict {
        let previous = self.failed_at.replace(now);
        let gap = previous.map_or(MEMORY, |at| now.saturating_duration_since(at));
        // A share also recovers while another replica owns it. Otherwise, after an outage, the next
        // harmless error would move each share that has just returned. Its retries disturb no
        // other share.
        let calm = if self.is_share { gap } else { self.led_for };
        if gap >= MEMORY {
            (self.failures, self.failures_without_progress) = (0, 0);
        } else if calm >= RECOVERY {
            self.failures = 0;
        }
        self.failures = self.failures.saturating_add(1);
        self.failures_without_progress = self.failures_without_progress.saturating_add(1);
        let failures = self.failures.max(self.failures_without_progress);
        // After a timeout, the job has lost enough time here.
        self.is_unfit = is_timeout || failures >= MAX_FAILURES;
        // The pause must outlast the handover, or the next attempt would hold it up.
        let weight = match self.is_unfit {
            true => self.failures.clamp(MAX_FAILURES, MAX_DOUBLINGS),
            false => self.failures,
        };
        let pause = MAX_PAUSE.min(FIRST_PAUSE * (1 << (weight - 1)));
        self.led_for = pause;
        Verdict {
            failures,
            pause,
            moves: self.is_unfit,
        }
    }

    /// The retry has waited this long for scheduled runs. That is no sign of recovery. Otherwise a
    /// job beside long runs would never fail often enough to move.
    pub(super) fn postpone(&mut self, wait: Duration) {
        self.failed_at = self.failed_at.map(|at| at + wait);
    }

    /// How much longer the last failure keeps the node unfit. `None`: it has not made it unfit.
    pub(super) fn unfit_for(&self, now: Instant) -> Option<Duration> {
        let failed_at = self.failed_at.filter(|_| self.is_unfit)?;
        Some(RECOVERY.saturating_sub(now.saturating_duration_since(failed_at)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What happens to a job, with its length in seconds.
    #[derive(Clone, Copy, Debug)]
    enum Event {
        /// A run that makes no progress, and then fails.
        Fails(u64),
        WorksAndFails(u64),
        TimesOut(u64),
        /// A run that makes progress, and ends with its term.
        Works(u64),
        Follows(u64),
        AwaitsSchedule(u64),
    }
    use Event::{AwaitsSchedule, Fails, Follows, TimesOut, Works, WorksAndFails};

    /// Returns the pause after each failure in seconds, with a `!` if the job moves.
    fn verdicts(events: &[Event]) -> String {
        verdicts_of(Retries::new(false), events)
    }

    fn verdicts_of(mut retries: Retries, events: &[Event]) -> String {
        let (mut now, mut seen) = (Instant::now(), Vec::new());
        for &event in events {
            let (Fails(seconds)
            | WorksAndFails(seconds)
            | TimesOut(seconds)
            | Works(seconds)
            | Follows(seconds)
            | AwaitsSchedule(seconds)) = event;
            let length = Duration::from_secs(seconds);
            now += length;
            match event {
                Follows(_) => {}
                AwaitsSchedule(_) => retries.postpone(length),
                Works(_) => retries.on_run(length, true),
                Fails(_) | WorksAndFails(_) | TimesOut(_) => {
                    retries.on_run(length, matches!(event, WorksAndFails(_)));
                    let Verdict { pause, moves, .. } =
                        retries.on_failure(now, matches!(event, TimesOut(_)));
                    now += pause;
                    assert_eq!(retries.unfit_for(now), moves.then(|| RECOVERY - pause));
                    let mark = if moves { "!" } else { "" };
                    seen.push(format!("{}{mark}", pause.as_secs()));
                }
            }
        }
        seen.join(" ")
    }

    #[test]
    fn failures_in_a_row_double_the_pause_and_move_the_job() {
        for (events, expected) in [
            (&[Fails(0); 7][..], "1 2 4! 8! 16! 30! 30!"),
            (&[WorksAndFails(57); 3], "1 2 4!"),
            (&[TimesOut(5), Fails(0), Fails(0)], "4! 2 4!"),
            (&[Fails(127); 4], "1 1 4! 4!"),
            (&[Fails(298); 3], "1 1 4!"),
            (&[WorksAndFails(500), Fails(127), Fails(127)], "1 1 4!"),
        ] {
            assert_eq!(verdicts(events), expected, "{events:?}");
        }
        assert!(verdicts(&[Fails(0); 100]).ends_with(" 30!"));
    }

    #[test]
    fn a_job_that_recovers_starts_again_at_its_first_failure() {
        for (events, expected) in [
            (&[WorksAndFails(59); 4][..], "1 1 1 1"),
            (&[Fails(299); 4], "1 1 1 1"),
            (&[Fails(0), Fails(0), Works(58), Fails(0)], "1 2 1"),
            (&[Fails(0), Fails(0), Follows(298), Fails(0)], "1 2 1"),
            (&[Fails(127), Fails(127), Works(1), Fails(127)], "1 1 1"),
        ] {
            assert_eq!(verdicts(events), expected, "{events:?}");
        }
    }

    #[test]
    fn a_share_that_makes_progress_recovers_on_another_replica() {
        for (last, expected) in [(WorksAndFails(1), "1 2 1"), (Fails(1), "1 2 4!")] {
            let events = [Fails(0), Fails(0), Follows(60), last];
            assert_eq!(verdicts_of(Retries::new(true), &events), expected);
        }
    }

    #[test]
    fn waiting_is_no_recovery() {
        for wait in [Follows(297), AwaitsSchedule(3_600)] {
            let events = [WorksAndFails(1), WorksAndFails(1), wait, WorksAndFails(0)];
            assert_eq!(verdicts(&events), "1 2 4!", "{wait:?}");
        }
    }
}
