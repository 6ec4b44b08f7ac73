//! [`Retries`]: the rule for failing work. It decides how long a job pauses, and when it moves.
//!
//! The rule is pure: it reads no clock, and logs nothing.

use std::time::{Duration, Instant};

/// The pause after the first failure of a job. It doubles with each one that follows.
pub(super) const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// The longest pause, unless the program sets a shorter one.
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// The shortest pause of an unfit node. It must outlast the handover, or the next attempt would
/// hold the handover up.
const HANDOVER_PAUSE: Duration = Duration::from_secs(4);

/// After this many doublings, a pause exceeds the longest one.
const MAX_DOUBLINGS: u32 = 10;

/// How many failures in a row make a node unfit for its job.
const MAX_FAILURES: u32 = 3;

/// An attempt that fails within this time costs the node's other jobs little.
const QUICK_FAILURE: Duration = Duration::from_secs(1);

/// A job has recovered once its node has led for this long without a failure. An unfit node counts
/// as fit again after the same time.
pub(super) const RECOVERY: Duration = Duration::from_secs(60);

/// How long a leader's job remembers a failure. On Linux, a connect without an answer fails after
/// 127 s.
const MEMORY: Duration = Duration::from_secs(300);

/// The recent failures of one job on one node.
#[derive(Debug, Default)]
pub(super) struct Retries {
    max_pause: Duration,
    /// A failure this long after the previous one counts as the first.
    memory: Duration,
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
    /// How long the last run has lasted.
    last_run: Duration,
    /// The quick retries that are left since the job has returned to this node.
    spare_retries: u32,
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
    pub(super) fn new(is_share: bool, max_pause: Duration) -> Self {
        Self {
            max_pause: max_pause.clamp(HANDOVER_PAUSE, MAX_PAUSE),
            // A share recovers after any minute, with or without progress. Idle shares lose their
            // connections together, and if those errors added up, their healthy owner would be
            // suspended like one with a wrong password.
            memory: if is_share { RECOVERY } else { MEMORY },
            ..Self::default()
        }
    }

    /// A run has ended, for whatever reason. Call it before [`on_failure`](Self::on_failure).
    pub(super) fn on_run(&mut self, length: Duration, has_progress: bool) {
        self.led_for = self.led_for.saturating_add(length);
        self.last_run = length;
        if has_progress {
            self.failures_without_progress = 0;
        }
    }

    pub(super) fn on_failure(&mut self, now: Instant, is_timeout: bool) -> Verdict {
        let previous = self.failed_at.replace(now);
        let gap = previous.map_or(MEMORY, |at| now.saturating_duration_since(at));
        if gap >= self.memory {
            (self.failures, self.failures_without_progress) = (0, 0);
        } else if self.led_for >= RECOVERY {
            self.failures = 0;
        }
        self.failures = self.failures.saturating_add(1);
        self.failures_without_progress = self.failures_without_progress.saturating_add(1);
        let failures = self.failures.max(self.failures_without_progress);
        let spare_pause = self.take_spare_retry(gap);
        // After a timeout, the job has lost enough time here.
        self.is_unfit = is_timeout || failures >= MAX_FAILURES && spare_pause.is_none();
        let backoff = FIRST_PAUSE * (1 << (self.failures.min(MAX_DOUBLINGS) - 1));
        let pause = match self.is_unfit {
            true => backoff.clamp(HANDOVER_PAUSE, self.max_pause),
            false => backoff.min(spare_pause.unwrap_or(backoff)),
        };
        self.led_for = pause;
        Verdict {
            failures,
            pause,
            moves: self.is_unfit,
        }
    }

    /// Returns the pause before a quick retry that this failure gets in spite of the earlier ones.
    ///
    /// After an outage, the first attempt of each new leader may meet a stale pooled connection. If
    /// the old count made that attempt its only one, the job would never work again. So a node that
    /// has followed until it was fit again gets the retries of a fresh node. Slow failures get none,
    /// because while the outage lasts, their retries would starve the node's healthy jobs.
    fn take_spare_retry(&mut self, gap: Duration) -> Option<Duration> {
        const SPARE_RETRIES: u32 = MAX_FAILURES - 1;
        if self.last_run >= QUICK_FAILURE || self.led_for >= RECOVERY {
            self.spare_retries = 0;
        } else if gap >= RECOVERY {
            self.spare_retries = SPARE_RETRIES;
        }
        let used = SPARE_RETRIES - self.spare_retries;
        self.spare_retries = self.spare_retries.checked_sub(1)?;
        Some(FIRST_PAUSE * (1 << used))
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
        verdicts_of(Retries::new(false, MAX_PAUSE), events)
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
    fn a_share_recovers_after_any_minute() {
        for (events, expected) in [
            (&[Fails(0); 4][..], "1 2 4! 8!"),
            (&[Fails(57); 3], "1 2 4!"),
            (&[Fails(59); 4], "1 1 1 1"),
            (&[Fails(0), Fails(0), Follows(60), Fails(1)], "1 2 1"),
        ] {
            let share = Retries::new(true, MAX_PAUSE);
            assert_eq!(verdicts_of(share, events), expected, "{events:?}");
        }
    }

    #[test]
    fn waiting_is_no_recovery() {
        for wait in [Follows(296), AwaitsSchedule(3_600)] {
            let events = [WorksAndFails(1), WorksAndFails(1), wait, WorksAndFails(1)];
            assert_eq!(verdicts(&events), "1 2 4!", "{wait:?}");
        }
    }

    #[test]
    fn a_node_that_is_fit_again_retries_quick_failures_twice() {
        let outage = [Fails(0); 6];
        for (events, expected) in [
            (&[Follows(30), Fails(0), Fails(0), Fails(0)][..], "1 2 30!"),
            (&[Follows(30), Fails(0), Follows(59), Fails(0)], "1 1"),
            (&[Follows(29), Fails(0)], "30!"),
            (&[AwaitsSchedule(30), Fails(0)], "30!"),
            (&[Follows(30), Fails(1), Fails(0)], "30! 30!"),
            (&[Follows(30), Fails(0), Fails(1)], "1 30!"),
            (&[Follows(30), TimesOut(0)], "30!"),
        ] {
            let verdicts = verdicts(&[&outage, events].concat());
            let expected = format!("1 2 4! 8! 16! 30! {expected}");
            assert_eq!(verdicts, expected, "{events:?}");
        }
    }

    #[test]
    fn the_longest_pause_lies_between_that_of_a_handover_and_the_default() {
        for (max_pause, expected) in [
            (Duration::ZERO, "1 2 4! 4! 4! 4!"),
            (Duration::from_secs(10), "1 2 4! 8! 10! 10!"),
            (Duration::MAX, "1 2 4! 8! 16! 30!"),
        ] {
            let retries = Retries::new(false, max_pause);
            assert_eq!(verdicts_of(retries, &[Fails(0); 6]), expected);
        }
    }
}
