//! The schedules of a simulated replica. They take the same steps as real ones.

use std::time::{Duration, Instant};

use crate::id::Id;
use crate::register_election::timetable::{Moment, Policy, Step, Timetable};
use crate::register_election::{Election, Input};
use crate::state::TOKENS_PER_SECOND;

/// A run of the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim) struct Run {
    pub(in crate::sim) time: u64,
    token: u64,
    ends_at: Instant,
}

#[derive(Debug)]
pub(in crate::sim) struct Schedule {
    pub(in crate::sim) name: &'static str,
    pub(in crate::sim) timetable: Timetable,
    /// In milliseconds.
    pub(in crate::sim) period: u64,
    pub(in crate::sim) running: Option<Run>,
    /// The time of the last run that has succeeded here.
    pub(in crate::sim) done: u64,
    pub(super) wakes_at: Option<Instant>,
    /// The value that the election was last asked for.
    asked: Option<u64>,
}

/// One schedule for each kind of promise. Their period is longer than the time between two renewals, so those are still tested.
pub(super) fn all(lifetime: Duration) -> Vec<Schedule> {
    let kinds = [
        ("each", false, true),
        ("latest", false, false),
        ("claimed", true, true),
    ];
    let schedule = |(name, is_at_most_once, runs_each)| Schedule {
        name,
        timetable: Timetable::new(Policy {
            is_at_most_once,
            runs_each,
            ..Policy::default()
        }),
        period: u64::try_from(lifetime.as_millis()).unwrap_or(0).max(100),
        running: None,
        done: 0,
        wakes_at: None,
        asked: None,
    };
    kinds.map(schedule).into()
}

/// A date in milliseconds, from one in tokens.
pub(super) const fn millis(tokens: u64) -> u64 {
    tokens.saturating_mul(1_000) / TOKENS_PER_SECOND
}

impl Schedule {
    pub(super) fn act<I: Id>(&mut self, now: Instant, date: u64, election: &mut Election<I>) {
        self.wakes_at = None;
        if self.asked.is_none() {
            self.raise(now, 0, election);
        }
        let token = election.lease().map(|(token, _)| token);
        self.running.take_if(|run| Some(run.token) != token);
        match self.running.take_if(|run| run.ends_at <= now) {
            Some(run) if date.is_multiple_of(7) => drop(self.timetable.on_failed(run.time, date)),
            Some(run) => {
                self.timetable.on_done(run.time);
                self.done = run.time;
            }
            None => {}
        }
        if let (None, Some(token), Some(mark)) =
            (self.running, token, election.watermark(self.name))
        {
            let moment = Moment {
                date,
                token,
                mark,
                is_ending: election.is_draining(),
            };
            let period = self.period;
            let calendar = |after: u64| (after / period + 1).checked_mul(period);
            match self.timetable.step(moment, &calendar) {
                Step::Raise(time) => self.raise(now, time, election),
                Step::Run(time) => {
                    let ends_at = now + Duration::from_millis(1 + date % (period / 3));
                    self.running = Some(Run {
                        time,
                        token,
                        ends_at,
                    });
                }
                Step::Wait(until) => {
                    let left = until.map(|it| Duration::from_millis(it - date));
                    self.wakes_at = left.and_then(|left| now.checked_add(left));
                }
                Step::Finish => {}
            }
        }
        self.wakes_at = self.wakes_at.or(self.running.map(|run| run.ends_at));
    }

    fn raise<I: Id>(&mut self, now: Instant, time: u64, election: &mut Election<I>) {
        if self.asked.replace(time) != Some(time) {
            election.handle(now, Input::RaiseMark(self.name.to_owned(), time));
        }
    }
}
