//! [`Stopping`]: decides which of a program's processes get a signal, and when. It reads no clock and sends no signal itself.
//!
//! ```text
//! handover ─ delay ─▶ signal the program ─ head start ─▶ signal the rest
//!                     └──────────────────── grace ────────────────────▶ SIGKILL
//!
//! the program exits ─ grace ─▶ signal its leftovers ─ grace ─▶ SIGKILL
//! ```

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use super::protocol::Report;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Timing {
    /// How long the program runs on during a handover.
    pub(super) delay: Duration,
    /// How long the program has to stop its descendants. `None`: they get the stop signal together with it.
    pub(super) head_start: Option<Duration>,
    pub(super) grace: Duration,
}

impl Timing {
    /// The end of the drain timeout kills everything, so all signals must come before it.
    pub(super) fn new(
        grace: Duration,
        drain_timeout: Option<Duration>,
        is_signalled_first: bool,
        may_finish: bool,
    ) -> Self {
        let delay = drain_timeout.filter(|_| may_finish);
        let delay = delay.map_or(Duration::ZERO, |drain| drain - grace.min(drain / 2));
        let left = drain_timeout.map_or(grace, |drain| grace.min(drain - delay));
        Self {
            delay,
            head_start: is_signalled_first.then_some(left / 2),
            grace,
        }
    }
}

/// A snapshot of the guard's observations.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Moment {
    pub(super) now: Duration,
    pub(super) has_lease: bool,
    /// A handover is planned.
    pub(super) is_ending: bool,
    /// The guard itself has received a signal.
    pub(super) has_signal: bool,
    /// The raw status of the program, once it has exited.
    pub(super) status: Option<i32>,
    /// Whether the program or any descendant still runs.
    pub(super) is_alive: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Step {
    Wait,
    /// Send the stop signal to the program.
    SignalProgram,
    /// Send the stop signal to all processes.
    SignalAll,
    /// Send SIGTERM to all processes but the program.
    TerminateRest,
    /// The same, for processes that have outlived the program.
    TerminateLeftovers,
    /// Kill all processes that are left, and report this.
    Finish(Report),
}

#[derive(Debug, Default)]
pub(super) struct Stopping {
    ending_since: Option<Duration>,
    exited_at: Option<Duration>,
    /// Why the first signal was sent, and when.
    signalled: Option<(Report, Duration)>,
    has_signalled_all: bool,
}

impl Stopping {
    pub(super) fn step(&mut self, at: Moment, timing: Timing) -> Step {
        let has_passed = |since: Duration, time| at.now.saturating_sub(since) >= time;
        if let Some((report, since)) = self.signalled {
            if !at.has_lease || !at.is_alive || has_passed(since, timing.grace) {
                return Step::Finish(report);
            }
            let is_due = timing.head_start.is_some_and(|it| has_passed(since, it));
            if (is_due || at.status.is_some()) && !self.has_signalled_all {
                self.has_signalled_all = true;
                return Step::TerminateRest;
            }
            return Step::Wait;
        }
        if !at.has_lease || !at.is_alive {
            return Step::Finish(match at.status {
                _ if at.has_signal => Report::Stopped,
                // A leftover may still be writing the program's output. The next leader must repeat that work.
                Some(0) if at.is_alive => Report::Lapsed,
                Some(status) => Report::Exited(status),
                None => Report::Lapsed,
            });
        }
        let (report, step) = match at.status {
            Some(_) if at.has_signal => (Report::Stopped, Step::TerminateRest),
            Some(status) => {
                // The workers of a program that was killed have nothing to finish, and would only delay its restart.
                let was_killed = ExitStatus::from_raw(status).signal().is_some();
                if !was_killed && !has_passed(*self.exited_at.get_or_insert(at.now), timing.grace) {
                    return Step::Wait;
                }
                (Report::Exited(status), Step::TerminateLeftovers)
            }
            None => {
                let since = at.is_ending.then(|| self.ending_since.unwrap_or(at.now));
                self.ending_since = since;
                if !at.has_signal && !since.is_some_and(|it| has_passed(it, timing.delay)) {
                    return Step::Wait;
                }
                let step = timing.head_start.map(|_| Step::SignalProgram);
                (Report::Stopped, step.unwrap_or(Step::SignalAll))
            }
        };
        self.signalled = Some((report, at.now));
        self.has_signalled_all = step != Step::SignalProgram;
        step
    }
}

#[cfg(test)]
mod tests {
    use super::Report::{Exited, Lapsed, Stopped};
    use super::Step::*;
    use super::*;

    const NEVER: u64 = 99;

    fn timing(grace: u64, drain: u64, is_signalled_first: bool, may_finish: bool) -> Timing {
        let [grace, drain] = [grace, drain].map(Duration::from_secs);
        Timing::new(grace, Some(drain), is_signalled_first, may_finish)
    }

    /// The steps, by second. `events` are the seconds of the handover, of the program's exit, of the last process's exit, and of the
    /// end of the lease.
    fn steps(timing: Timing, status: i32, events: [u64; 4]) -> Vec<(u64, Step)> {
        let [ending, exit, last_exit, lapse] = events;
        let (mut stopping, mut steps) = (Stopping::default(), Vec::new());
        for now in 0..NEVER {
            let moment = Moment {
                now: Duration::from_secs(now),
                has_lease: now < lapse,
                is_ending: now >= ending,
                has_signal: false,
                status: (now >= exit).then_some(status),
                is_alive: now < last_exit,
            };
            match stopping.step(moment, timing) {
                Wait => {}
                step @ Finish(_) => return [steps, vec![(now, step)]].concat(),
                step => steps.push((now, step)),
            }
        }
        steps
    }

    #[test]
    fn by_default_a_handover_signals_all_processes_together() {
        let found = steps(timing(10, 20, false, false), 0, [1, 2, NEVER, NEVER]);
        assert_eq!(found, [(1, SignalAll), (11, Finish(Stopped))]);
    }

    #[test]
    fn the_rest_is_signalled_after_the_program_or_half_of_the_shorter_limit() {
        for (grace, drain, exit, rest) in [(10, 20, 3, 3), (10, 20, NEVER, 6), (10, 4, NEVER, 3)] {
            let found = steps(timing(grace, drain, true, false), 0, [1, exit, 7, NEVER]);
            let last = (7, Finish(Stopped));
            assert_eq!(found, [(1, SignalProgram), (rest, TerminateRest), last]);
        }
    }

    #[test]
    fn a_batch_job_runs_on_until_only_its_grace_period_is_left() {
        let found = steps(timing(10, 60, true, true), 0, [0, 40, 40, NEVER]);
        assert_eq!(found, [(40, Finish(Exited(0)))]);
        for (grace, first, rest) in [(10, 50, 55), (90, 30, 45)] {
            let found = steps(timing(grace, 60, true, true), 0, [0, NEVER, NEVER, 60]);
            let last = (60, Finish(Stopped));
            assert_eq!(found, [(first, SignalProgram), (rest, TerminateRest), last]);
        }
    }

    #[test]
    fn leftovers_get_the_grace_period_unless_the_program_was_killed() {
        let timing = timing(10, 20, false, false);
        assert_eq!(steps(timing, 0, [3, 1, 9, NEVER]), [(9, Finish(Exited(0)))]);
        for (status, signalled) in [(0, 11), (7 << 8, 11), (9, 1)] {
            let last = (signalled + 10, Finish(Exited(status)));
            let found = steps(timing, status, [NEVER, 1, NEVER, NEVER]);
            assert_eq!(found, [(signalled, TerminateLeftovers), last]);
        }
    }

    #[test]
    fn a_lost_lease_kills_at_once_and_is_no_success() {
        for exit in [1, NEVER] {
            let found = steps(timing(10, 20, true, true), 0, [NEVER, exit, NEVER, 3]);
            assert_eq!(found, [(3, Finish(Lapsed))]);
        }
    }
}
