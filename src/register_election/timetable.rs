//! The next step of a schedule, from its watermark and the wall-clock time. All times are milliseconds since 1970.

/// The pauses before a failed run is tried again.
const FIRST_PAUSE: u64 = 1_000;
const MAX_PAUSE: u64 = 30_000;

/// Returns the next time after the given one.
pub(crate) trait Calendar: Fn(u64) -> Option<u64> {}

impl<F: Fn(u64) -> Option<u64>> Calendar for F {}

/// The choices of the user.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    /// The watermark is written before a run, and not after it.
    pub(crate) is_at_most_once: bool,
    /// Each missed time gets a run, and not only the latest.
    pub(crate) runs_each: bool,
    /// No run begins later than this after its time.
    pub(crate) max_delay: u64,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            is_at_most_once: false,
            runs_each: false,
            max_delay: u64::MAX,
        }
    }
}

/// The situation of a leader with a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) date: u64,
    pub(crate) token: u64,
    /// See [`Election::watermark`](super::Election::watermark).
    pub(crate) mark: (u64, bool),
    /// A handover waits.
    pub(crate) is_ending: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Raise the watermark to this time, and wait until the register has it.
    Raise(u64),
    /// Run the work for this time, and report the result.
    Run(u64),
    /// Nothing is due before this time. `None`: the calendar has ended.
    Wait(Option<u64>),
    /// Let the handover go ahead.
    Finish,
}

/// One schedule in one process. It outlasts a leadership, so the same process does not repeat a run whose watermark is late.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timetable {
    pub(crate) policy: Policy,
    /// The watermark must reach this time before anything else happens.
    wanted: u64,
    /// The time whose watermark comes before its run, and the token under which it was asked for.
    claim: Option<(u64, u64)>,
    /// The time whose run has failed, when that was, and the pause.
    failed: Option<(u64, u64, u64)>,
    /// The watermark after which the calendar has no time.
    ended: u64,
    /// The first time that was passed over. The caller takes it for the log.
    pub(crate) missed: Option<u64>,
}

impl Timetable {
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn new(policy: Policy) -> Self {
        Self {
            policy,
            ..Self::default()
        }
    }

    pub(crate) fn step(&mut self, now: Moment, calendar: &impl Calendar) -> Step {
        let (last, is_own) = now.mark;
        if last < self.wanted {
            return Step::Raise(self.wanted);
        }
        let oldest = now.date.saturating_sub(self.policy.max_delay);
        let passed = |after: u64| next(calendar, after).filter(|time| *time <= now.date);
        // If another leader has raised the watermark, the run was that leader's.
        if let Some((time, token)) = self.claim.take().filter(|it| it.0 == last && is_own) {
            // A write can outlast an outage of the register. A write that is only slow must not cost every run.
            let is_current = token == now.token || self.policy.runs_each || passed(time).is_none();
            if is_current && time >= oldest {
                return Step::Run(time);
            }
            self.missed = Some(time);
        }
        if now.is_ending {
            return Step::Finish;
        }
        if last == 0 {
            // A new schedule begins now. The next leader must know that, or it would not notice a missed first time.
            return self.raise(now.date.max(1));
        }
        // A calendar may search for long before it gives up.
        let first = (self.ended != last).then(|| next(calendar, last)).flatten();
        let Some(first) = first.filter(|time| *time <= now.date) else {
            self.ended = first.map_or(last, |_| 0);
            return Step::Wait(first);
        };
        // A calendar such as "a minute after the last time" would give another time for each attempt.
        let is_current = |time: &u64| self.policy.runs_each || passed(*time).is_none();
        let failed = self.failed.map(|(time, ..)| time);
        let failed = failed.filter(|time| (first.max(oldest)..=now.date).contains(time));
        let each = match first < oldest {
            _ if !self.policy.runs_each => None,
            true => passed(oldest - 1),
            false => Some(first),
        };
        let time = failed.filter(is_current).or(each);
        let time = time.unwrap_or_else(|| latest(first, now.date, passed));
        if let Some((_, at, pause)) = self.failed.filter(|it| it.0 == time)
            && (at..at + pause).contains(&now.date)
        {
            return Step::Wait(Some(at + pause));
        }
        if time > first || time < oldest {
            self.missed.get_or_insert(first);
        }
        if time < oldest {
            self.raise(time)
        } else if self.policy.is_at_most_once {
            self.claim = Some((time, now.token));
            self.raise(time)
        } else {
            Step::Run(time)
        }
    }

    fn raise(&mut self, time: u64) -> Step {
        self.wanted = time;
        Step::Raise(time)
    }

    pub(crate) fn on_done(&mut self, time: u64) {
        self.wanted = self.wanted.max(time);
    }

    /// Returns the pause before the next attempt, if there is one.
    pub(crate) fn on_failed(&mut self, time: u64, date: u64) -> Option<u64> {
        let before = self.failed.filter(|it| it.0 == time);
        let pause = before.map_or(FIRST_PAUSE, |(.., pause)| MAX_PAUSE.min(pause * 2));
        self.failed = Some((time, date, pause));
        (!self.policy.is_at_most_once).then_some(pause)
    }
}

/// The calendar's next time that is really later. Some calendars include the given second, or go back in the hour that comes twice.
fn next(calendar: &impl Calendar, after: u64) -> Option<u64> {
    let nudges = std::iter::once(0).chain((0..27).map(|bits| 1 << bits));
    let mut times = nudges.map_while(|nudge| calendar(after.checked_add(nudge)?));
    times.find(|time| *time > after)
}

/// The last time that has passed, by bisection: a year without a leader can have millions of them.
fn latest(first: u64, date: u64, passed: impl Fn(u64) -> Option<u64>) -> u64 {
    let Some(mut found) = passed(first) else {
        return first;
    };
    let (mut low, mut high) = (first, date);
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        match passed(middle) {
            Some(time) => (low, found) = (middle, found.max(time)),
            None => high = middle,
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::Step::{Finish, Raise, Run, Wait};
    use super::*;

    fn tens(after: u64) -> Option<u64> {
        Some(after / 10 * 10 + 10)
    }

    fn timetable(is_at_most_once: bool, runs_each: bool, max_delay: u64) -> Timetable {
        Timetable::new(Policy {
            is_at_most_once,
            runs_each,
            max_delay,
        })
    }

    fn at(date: u64, mark: u64) -> Moment {
        Moment {
            date,
            token: 1,
            mark: (mark, true),
            is_ending: false,
        }
    }

    #[test]
    fn the_policy_chooses_among_missed_times() {
        for (runs_each, max_delay, mark, date, step, missed) in [
            (false, 99, 0, 15, Raise(15), None),
            (false, 99, 15, 19, Wait(Some(20)), None),
            (false, 99, 15, 20, Run(20), None),
            (false, 99, 50, 20, Wait(Some(60)), None),
            (false, 99, 10, 59, Run(50), Some(20)),
            (false, 3, 10, 53, Run(50), Some(20)),
            (false, 3, 40, 54, Raise(50), Some(50)),
            (true, 99, 10, 59, Run(20), None),
            (true, 19, 10, 59, Run(40), Some(20)),
            (true, 3, 10, 59, Raise(50), Some(20)),
        ] {
            let mut timetable = timetable(false, runs_each, max_delay);
            let found = (timetable.step(at(date, mark), &tens), timetable.missed);
            assert_eq!(found, (step, missed), "{max_delay}, {mark}, {date}");
        }
    }

    #[test]
    fn a_claim_is_run_only_by_its_writer_and_only_in_time() {
        for (date, token, mark, step) in [
            (21, 1, (10, true), Raise(20)),
            (21, 1, (20, true), Run(20)),
            (21, 2, (20, true), Run(20)),
            (21, 2, (20, false), Wait(Some(30))),
            (31, 2, (30, true), Wait(Some(40))),
            (31, 1, (20, true), Run(20)),
            (31, 2, (20, true), Raise(30)),
            (41, 1, (20, true), Raise(40)),
        ] {
            let mut timetable = timetable(true, false, 15);
            assert_eq!(timetable.step(at(20, 10), &tens), Raise(20));
            let now = Moment {
                token,
                mark,
                ..at(date, 0)
            };
            assert_eq!(timetable.step(now, &tens), step, "{now:?}");
        }
    }

    #[test]
    fn a_handover_waits_for_the_mark_and_begins_no_run() {
        let mut timetable = Timetable::default();
        timetable.on_done(20);
        for (mark, step) in [(10, Raise(20)), (20, Finish)] {
            let now = Moment {
                is_ending: true,
                ..at(35, mark)
            };
            assert_eq!(timetable.step(now, &tens), step);
        }
    }

    #[test]
    fn a_long_outage_takes_few_questions_to_the_calendar() {
        let questions = Cell::new(0);
        let calendar = |after| {
            questions.set(questions.get() + 1);
            tens(after)
        };
        let step = Timetable::default().step(at(1_000_000_000_005, 10), &calendar);
        assert_eq!(step, Run(1_000_000_000_000));
        assert!(questions.get() < 50, "{questions:?}");
    }

    #[test]
    fn a_failed_time_keeps_its_pause_even_if_the_calendar_counts_from_the_last_run() {
        let (mut timetable, calendar) = (Timetable::default(), |after| Some(after + 5_000));
        assert_eq!(timetable.step(at(60_000, 1), &calendar), Run(60_000));
        timetable.on_failed(60_000, 60_002);
        for (date, step) in [
            (60_003, Wait(Some(61_002))),
            (61_002, Run(60_000)),
            (65_000, Run(65_000)),
        ] {
            assert_eq!(timetable.step(at(date, 1), &calendar), step);
        }
    }

    #[test]
    fn a_calendar_that_has_ended_is_not_asked_again() {
        let mut timetable = Timetable::default();
        assert_eq!(timetable.step(at(25, 20), &|_| None), Wait(None));
        assert_eq!(timetable.step(at(35, 20), &tens), Wait(None));
    }

    #[test]
    fn odd_calendars_repeat_no_time() {
        let step =
            |calendar: fn(u64) -> Option<u64>| Timetable::default().step(at(25, 20), &calendar);
        assert_eq!(step(|it| Some(it.next_multiple_of(10))), Wait(Some(30)));
        assert_eq!(step(|it| Some(it + 10)), Wait(Some(30)));
        assert_eq!(step(|_| Some(20)), Wait(None));
        assert_eq!(step(|_| None), Wait(None));
    }
}
