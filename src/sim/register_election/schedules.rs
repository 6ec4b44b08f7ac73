//! The schedules of a simulated replica. They take the same steps as real ones.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::types::id::Id;

use crate::register_election::Election;
use crate::register_election::readings::{Reading, Readings, TOLERANCE, Verdict};
use crate::register_election::timetable::{Moment, Notice, Policy, Sequel, Step, Timetable};
use crate::types::state::TOKENS_PER_SECOND;

/// The date of a process whose schedules check its clock.
#[derive(Debug)]
pub(in crate::sim) struct Clock<I> {
    readings: Readings,
    previous: Option<Reading>,
    /// For the invariant: the last report that each replica has delivered, and whether it was a standby then.
    delivered: BTreeMap<I, (Reading, bool)>,
    /// The last date of its own clock that has counted or has agreed with a report. Without one, the first date that was imposed.
    used: Option<Reading>,
    /// A date by which they went although the rule forbids it, and the latest date that it allows.
    pub(in crate::sim) too_early: Option<(u64, u64)>,
    /// A date by which they went instead of its own, although fewer than two clocks have given a reading.
    pub(in crate::sim) unconfirmed: Option<u64>,
}

impl<I: Id> Clock<I> {
    pub(super) fn new() -> Self {
        Self {
            readings: Readings::default(),
            previous: None,
            delivered: BTreeMap::new(),
            used: None,
            too_early: None,
            unconfirmed: None,
        }
    }

    pub(super) fn on_delivery(&mut self, from: I, report: Reading, election: &Election<I>) {
        let is_standby = election
            .record()
            .is_some_and(|it| it.members.contains(&from));
        self.delivered.insert(from, (report, is_standby));
    }

    /// The date for the schedules. `None`: they wait for the first reports.
    pub(super) fn date(
        &mut self,
        now: Instant,
        own: u64,
        election: &mut Election<I>,
    ) -> Option<u64> {
        if let Some(readings) = election.compare_clocks(now, own) {
            self.readings = readings;
        }
        if election.lease().is_none() {
            return Some(own);
        }
        let date = match self.readings.judge(now, own, &mut self.previous) {
            Verdict::Undecided(_) => return None,
            verdict => verdict.date(),
        };
        self.used = (self.readings.agreed.into_iter().chain(self.used)).max_by_key(|it| it.at);
        let is_recent = |it: &Reading| now < it.at + Duration::from_secs(5);
        let reports = self.delivered.values();
        let witnesses = reports.clone().filter(|it| it.1 && is_recent(&it.0));
        let all = reports.map(|it| &it.0).chain(&self.used);
        let limit = all.map(|it| it.advanced(now) + TOLERANCE).max();
        if witnesses.count() + self.used.iter().count() >= 2 && Some(date) > limit {
            self.too_early = limit.map(|limit| (date, limit));
        }
        let fresh = self.delivered.values().filter(|it| it.0.is_fresh(now));
        if date == own {
            self.used = Some(Reading { date, at: now });
        } else if fresh.count() + self.used.iter().count() < 2 {
            self.unconfirmed = Some(date);
        }
        self.used.get_or_insert(Reading { date, at: now });
        Some(date)
    }
}

/// A run of the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim) struct Run {
    pub(in crate::sim) time: u64,
    /// The calendar that was in force when the run began.
    pub(in crate::sim) calendar: Calendar,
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
    /// Someone edits the calendar every few periods, and sometimes pauses it.
    pub(in crate::sim) is_edited: bool,
    /// The time of the last run that has succeeded here.
    pub(in crate::sim) done: u64,
    /// The time that this process has last given up on, after all its attempts.
    pub(in crate::sim) given_up: u64,
    /// The start of the last calendar that came into force while this process was leading and behind, so that it kept its backlog.
    pub(in crate::sim) kept_backlog_at: u64,
    /// The token and the start of the calendar at the last call.
    last: (Option<u64>, u64),
    pub(super) wakes_at: Option<Instant>,
}

/// One schedule for each kind of promise. Their period is longer than the time between two renewals, so those are still tested.
pub(super) fn all(lifetime: Duration) -> Vec<Schedule> {
    let kinds = [
        ("each", false, true, u32::MAX),
        ("latest", false, false, 2),
        ("claimed", true, true, u32::MAX),
        ("edited", false, true, u32::MAX),
    ];
    let period = u64::try_from(lifetime.as_millis()).unwrap_or(0).max(100);
    let schedule = |(name, is_at_most_once, runs_each, max_attempts)| Schedule {
        name,
        timetable: Timetable::new(Policy {
            is_at_most_once,
            runs_each,
            max_attempts,
            backoff: (period / 4, period),
            min_crash_pause: period / 2,
            ..Policy::default()
        }),
        period,
        running: None,
        is_edited: name == "edited",
        done: 0,
        given_up: 0,
        kept_backlog_at: 0,
        last: (None, 0),
        wakes_at: None,
    };
    kinds.map(schedule).into()
}

/// A calendar, and the dates between which it is in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim) struct Calendar {
    pub(in crate::sim) since: u64,
    pub(in crate::sim) until: u64,
    period: u64,
    /// `None`: it is paused.
    offset: Option<u64>,
}

impl Calendar {
    pub(in crate::sim) fn next(self, after: u64) -> Option<u64> {
        let wait = self.period - (after % self.period + self.period - self.offset?) % self.period;
        after.checked_add(wait)
    }

    pub(in crate::sim) fn has(self, time: u64) -> bool {
        Some(time % self.period) == self.offset
    }
}

/// A date in milliseconds, from one in tokens.
pub(super) const fn millis(tokens: u64) -> u64 {
    tokens.saturating_mul(1_000) / TOKENS_PER_SECOND
}

impl Schedule {
    pub(in crate::sim) fn calendar(&self, date: u64) -> Calendar {
        let period = self.period;
        let length = if self.is_edited { period * 5 } else { u64::MAX };
        let edits = date / length;
        Calendar {
            since: edits * length,
            until: (edits + 1).saturating_mul(length),
            period,
            offset: (edits % 3 != 1).then_some(edits * 37 % 97 * period / 97),
        }
    }

    pub(super) fn act<I: Id>(&mut self, now: Instant, date: u64, election: &mut Election<I>) {
        self.wakes_at = None;
        let token = election.lease().map(|(token, _)| token);
        self.running.take_if(|run| Some(run.token) != token);
        let calendar = self.calendar(date);
        let (last_token, last_since) = std::mem::replace(&mut self.last, (token, calendar.since));
        let due = election
            .progress(self.name)
            .and_then(|(it, _)| it.plan?.due);
        if token.is_some()
            && token == last_token
            && last_since != calendar.since
            && due.is_some_and(|due| due <= date)
        {
            self.kept_backlog_at = calendar.since;
        }
        if self.running.is_some() {
            self.timetable
                .watch_calendar(date, &|after| calendar.next(after));
        }
        if let Some(run) = self.running.take_if(|run| run.ends_at <= now) {
            self.finish(run, date, election.is_draining());
        }
        if let (None, Some(token), Some((stored, is_own))) =
            (self.running, token, election.progress(self.name))
        {
            let moment = Moment {
                date,
                token,
                stored,
                is_own,
                is_ending: election.is_draining(),
                skips_register: election.drains_without_register(),
                delay: 0,
                waited: 0,
            };
            self.step(now, moment);
            if let Some(wanted) = self.timetable.request() {
                election.save_progress(now, self.name.to_owned(), wanted);
            }
        }
        self.wakes_at = self.wakes_at.or(self.running.map(|run| run.ends_at));
    }

    /// One attempt in seven fails, and so does every attempt at some times of a schedule that gives up.
    fn finish(&mut self, run: Run, date: u64, is_ending: bool) {
        let can_give_up = self.timetable.policy.max_attempts < u32::MAX;
        if date.is_multiple_of(7) || can_give_up && (run.time / self.period).is_multiple_of(5) {
            if let Sequel::Lost(_) = self.timetable.on_failed(date, is_ending) {
                self.given_up = run.time;
            }
        } else {
            self.timetable.on_done(date);
            self.done = run.time;
        }
    }

    fn step(&mut self, now: Instant, moment: Moment) {
        let (date, calendar) = (moment.date, self.calendar(moment.date));
        let step = self.timetable.step(moment, &|after| calendar.next(after));
        for notice in self.timetable.notices.drain(..) {
            if let Notice::GaveUp(time, _) = notice {
                self.given_up = time;
            }
        }
        match step {
            Step::Run(time) => {
                self.running = Some(Run {
                    time,
                    calendar,
                    token: moment.token,
                    ends_at: now + Duration::from_millis(1 + date % (self.period / 3)),
                });
            }
            Step::Wait(Some(at)) | Step::Retry(at) => {
                self.wakes_at = now.checked_add(Duration::from_millis((at - date).max(1)));
            }
            Step::Wait(None) | Step::Save | Step::Finish => {}
        }
    }
}
