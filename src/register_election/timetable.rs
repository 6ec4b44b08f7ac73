//! The next step of a schedule, from its stored progress and the wall-clock time. All times are milliseconds since 1970.

mod calendar;
mod policy;

use super::progress::{Attempts, Plan, Progress};
use calendar::{Calendar, Changes, Verdict, is_random, next};
pub(crate) use policy::Policy;

/// How long a handover waits for the register to store the result of an attempt that does not change the watermark.
const FLUSH_TIMEOUT: u64 = 1_000;

/// How long a handover waits for a heartbeat to pass a result on to the successor.
const PASS_ON_TIME: u64 = 200;

/// The situation of a leader with a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) date: u64,
    pub(crate) token: u64,
    pub(crate) stored: Progress,
    /// A write of this replica stored the watermark.
    pub(crate) is_own: bool,
    /// No new run may begin, because the token is about to end.
    pub(crate) is_ending: bool,
    /// The token may end before the register has stored a result, because this leader stays or its successor can write.
    pub(crate) skips_register: bool,
    /// The work could not start for this long, so no run is claimed or begun.
    pub(crate) delay: u64,
    /// The next run has waited this long for the previous leader's program or for reports of the date, which does not make it late.
    pub(crate) waited: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Wait until the register has [what it lacks](Timetable::request).
    Save,
    /// Run the work for this time, and report the result.
    Run(u64),
    /// Nothing is due before this time. `None`: the schedule is paused.
    Wait(Option<u64>),
    /// Take another step at this time, to repeat an attempt or a question to the calendar.
    Retry(u64),
    /// Let the token end.
    Finish,
}

/// Something that an operator should know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// Missed times are skipped, beginning with this one.
    Skipped(u64),
    /// The calendar has changed. This time of the new calendar does not run, because it had passed by then.
    Changed(Option<u64>),
    /// The calendar has a next time again. This time does not run, because it fell into the pause.
    Resumed(Option<u64>),
    /// The first time runs, although the calendar has changed. Later missed times up to the second are skipped.
    Owed(u64, u64),
    /// The calendar's answers depend on the clock or on chance.
    Unstable,
    /// An earlier leader began the only attempt at this time, and stored no result.
    Unfinished(u64),
    /// This time has had all its attempts.
    GaveUp(u64, u32),
}

/// The consequence of a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sequel {
    RetryIn(u64),
    /// The next time is due before the pause ends, and replaces this one.
    Replaced,
    /// The attempt was stopped for a handover or an outage, and does not count.
    Excused,
    /// The run is not repeated. It has had this many attempts.
    Lost(u32),
}

/// An attempt that is about to begin, or has begun.
#[derive(Clone, Copy, Debug)]
struct Run {
    time: u64,
    token: u64,
    /// The watermark and the next time after this run.
    then: (u64, Option<u64>),
    earlier: Option<Attempts>,
}

impl Run {
    fn number(self) -> u32 {
        self.earlier.map_or(0, |it| it.count).saturating_add(1)
    }

    /// All attempts including this one, with a pause from `date` on.
    fn attempts(self, date: u64, pause: u64) -> Attempts {
        Attempts {
            time: self.time,
            count: self.number(),
            retry_at: date.saturating_add(pause),
        }
    }
}

/// One schedule in one process. It outlasts a leadership, so the same process does not repeat a run whose watermark is late.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timetable {
    pub(crate) policy: Policy,
    /// The progress as this process knows it, which may be ahead of the register.
    mark: u64,
    plan: Plan,
    /// The situation at the last step.
    last: Option<Moment>,
    /// The last request, and the token and stored progress under which it was made. The election may drop a request if either changes.
    requested: Option<((Progress, bool), u64, Progress)>,
    /// The run that begins when the register has it.
    claim: Option<Run>,
    running: Option<Run>,
    /// The time of the last run that this process has begun.
    last_begun: u64,
    /// This leadership has been idle or has begun a run, so no earlier leader can have tried the next time.
    is_settled: bool,
    changes: Changes,
    /// Tracks changes to the time after the current run. It is separate, so that a failed attempt leaves `changes` as it was.
    changes_ahead: Changes,
    ending_since: Option<u64>,
    /// The failed attempts in a row in this process.
    failures: u32,
    /// The caller takes these for the log.
    pub(crate) notices: Vec<Notice>,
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
        self.adopt(now, calendar);
        if now.stored.mark < self.mark {
            return self.pass_on(now).unwrap_or(Step::Save);
        }
        if let Some(step) = self.redeem_claim(now, calendar) {
            return step;
        }
        if let Some(open) = self.plan.attempts.take_if(|it| it.time <= self.mark)
            && self.running.is_none_or(|run| run.time != open.time)
        {
            self.notices.push(Notice::Unfinished(open.time));
        }
        if let Some(since) = self.ending_since {
            let may_wait = (since..since + FLUSH_TIMEOUT).contains(&now.date);
            return match self.unsaved() {
                Some(_) if may_wait => self.pass_on(now).unwrap_or(Step::Save),
                _ => Step::Finish,
            };
        }
        if self.mark == 0 {
            // A new schedule begins now. The next leader must know that, or it would not notice a missed first time.
            let start = now.date.max(1);
            self.advance((start, next(calendar, start)));
            return Step::Save;
        }
        match self.plan.due {
            Some(due) => self.follow_plan(now, calendar, due),
            None => self.try_to_resume(now, calendar),
        }
    }

    /// The step of a leader that keeps its unsaved progress, or leaves it to its successor. If it waited for the register instead, its
    /// other jobs, which have already stopped, would stay stopped until the drain timeout.
    fn pass_on(&self, now: Moment) -> Option<Step> {
        let since = self.ending_since.filter(|_| now.skips_register)?;
        let until = since + PASS_ON_TIME;
        Some(match (since..until).contains(&now.date) {
            true => Step::Retry(until),
            false => Step::Finish,
        })
    }

    /// The next request for [`Election::save_progress`](super::Election::save_progress). Call it after each step.
    pub(crate) fn request(&mut self) -> Option<(Progress, bool)> {
        let last = self.last?;
        let wanted = self.unsaved();
        let request = wanted.map(|it| (it, last.token, last.stored));
        let before = std::mem::replace(&mut self.requested, request);
        // If the register already has the right progress, the election may still hold an earlier request, which this one withdraws.
        (before != self.requested).then(|| wanted.unwrap_or((last.stored, false)))
    }

    /// The progress that the register lacks, and whether it is worth a write of its own. Otherwise the next write takes it along.
    fn unsaved(&self) -> Option<(Progress, bool)> {
        let last = self.last.filter(|_| self.mark > 0)?;
        let (mark, plan) = (self.mark, Some(self.plan));
        let progress = Some(Progress { mark, plan }).filter(|it| *it != last.stored)?;
        let is_only_a_result = last.stored.mark == mark
            && last.stored.plan.is_some_and(|it| it.due == self.plan.due)
            && self.plan.attempts.is_none();
        Some((progress, last.is_ending || !is_only_a_result))
    }

    /// Whether a run begins as soon as the register has answered.
    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(crate) fn has_claim(&self) -> bool {
        self.claim.is_some()
    }

    /// The calendar's next time after the run that has begun.
    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(crate) fn time_after_run(&self) -> Option<u64> {
        self.running?.then.1
    }

    /// Whether another replica should lead, because the work keeps failing on this one. The count then starts again.
    #[cfg(any(test, all(feature = "tcp", feature = "file")))]
    pub(crate) fn take_move(&mut self) -> bool {
        let should_move = self.failures >= self.policy.move_after;
        if should_move {
            self.failures = 0;
        }
        should_move
    }

    /// Takes over what other leaders have stored.
    fn adopt(&mut self, now: Moment, calendar: &impl Calendar) {
        let last = self.last.replace(now);
        let is_new_token = last.is_none_or(|it| it.token != now.token);
        if is_new_token {
            (self.is_settled, self.ending_since) = (false, None);
            self.changes = Changes::default();
        }
        self.ending_since = now.is_ending.then(|| self.ending_since.unwrap_or(now.date));
        let Progress { mark, plan } = now.stored;
        let has_changed = is_new_token && last.is_none_or(|it| it.stored != now.stored);
        // A start that never reached the register counts for nothing if the schedule turns out to exist.
        let is_first = last.is_none_or(|it| it.stored.mark == 0);
        if mark > self.mark || mark > 0 && (is_first || mark == self.mark && has_changed) {
            // A release without plans counts every time after its watermark as due.
            let plan = plan.unwrap_or_else(|| Plan {
                due: next(calendar, mark),
                ..Plan::default()
            });
            if plan.succeeded_at > self.plan.succeeded_at {
                // Another leader has succeeded since, so the failures of an earlier leadership are no longer in a row.
                self.failures = 0;
            }
            (self.mark, self.plan) = (mark, plan);
        }
    }

    /// Begins the run that has waited for the register, unless it is too late for that.
    fn redeem_claim(&mut self, now: Moment, calendar: &impl Calendar) -> Option<Step> {
        let run = self.claim.take()?;
        let is_in_time = run.time >= self.policy.allowing(now.waited).oldest(now.date);
        if self.policy.is_at_most_once {
            // If another leader has raised the watermark, the run was that leader's.
            if run.then.0 != now.stored.mark || !now.is_own {
                return None;
            }
            // A write can outlast an outage of the register. A write that is only slow must not cost every run.
            if is_in_time
                && (run.token == now.token || self.policy.is_current(calendar, run.time, now.date))
            {
                return Some(self.begin(run));
            }
            self.notices.push(Notice::Skipped(run.time));
            self.plan.attempts = None;
        } else if run.time <= self.mark {
            // The last leader has finished the run after all.
        } else if run.token != now.token || now.is_ending || !is_in_time {
            // The attempt was counted, and never began.
            self.uncount(run);
        } else if self.unsaved().is_some() {
            self.claim = Some(run);
            return Some(Step::Save);
        } else {
            return Some(self.begin(run));
        }
        None
    }

    /// Takes this attempt back, if it was counted in advance. Returns whether it was.
    fn uncount(&mut self, run: Run) -> bool {
        let is_this = |it: Attempts| (it.time, it.count) == (run.time, run.number());
        let was_counted = self.plan.attempts.is_some_and(is_this);
        if was_counted {
            self.plan.attempts = run.earlier;
        }
        was_counted
    }

    /// A handover or an outage is about to cut the running attempt off. Returns the request that takes its count back, which cannot
    /// wait for the result, because this leader then has no lease. If the attempt fails by its own fault after all, it counts again.
    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(crate) fn on_stop_announced(&mut self) -> Option<(Progress, bool)> {
        let run = self.running.filter(|_| !self.policy.is_at_most_once)?;
        let (progress, _) = self.uncount(run).then(|| self.request())??;
        Some((progress, true))
    }

    /// A pause is not caught up on: the schedule resumes with the calendar's first time from now on.
    fn try_to_resume(&mut self, now: Moment, calendar: &impl Calendar) -> Step {
        let start = self.changes.start_of_change(None, now.date).max(self.mark);
        self.changes.agree(now.date);
        self.is_settled = true;
        // Some calendars pause by their argument, and never return a time for the old watermark.
        let mut answers = [self.mark, start]
            .into_iter()
            .map(|mark| (mark, next(calendar, mark)));
        let Some(answer) = answers.find(|(_, due)| due.is_some()) else {
            return Step::Wait(None);
        };
        let then = self.replan(calendar, answer, start, Notice::Resumed);
        self.advance(then);
        Step::Retry(now.date)
    }

    /// The watermark and the next time under a calendar that counts only after `start`. `answer` is its next time after `mark`.
    ///
    /// A calendar without an answer gets no `notice`, because the next step reports the pause.
    fn replan(
        &mut self,
        calendar: &impl Calendar,
        (mark, answer): (u64, Option<u64>),
        start: u64,
        notice: fn(Option<u64>) -> Notice,
    ) -> (u64, Option<u64>) {
        let passed = answer.filter(|time| *time <= start);
        self.notices.extend(answer.map(|_| notice(passed)));
        passed.map_or((mark, answer), |_| (start, next(calendar, start)))
    }

    /// Follows edits of the calendar during a run, also those by the work itself. Call it every second, and before the result.
    pub(crate) fn watch_calendar(&mut self, date: u64, calendar: &impl Calendar) {
        let Some(run) = self.running else {
            return;
        };
        let ((mark, due), answer) = (run.then, next(calendar, run.then.0));
        if answer != due && !is_random(calendar, mark, answer) {
            // A calendar that had no next time was waiting for this run to provide one, so that time counts even if it has passed.
            let start = due.map_or(mark, |_| self.changes_ahead.start_of_change(due, date));
            let then = match answer {
                Some(time) if time <= start => {
                    self.replan(calendar, (mark, answer), start, Notice::Changed)
                }
                _ => (mark, answer),
            };
            self.running = Some(Run { then, ..run });
        }
        self.changes_ahead.agree(date);
    }

    fn follow_plan(&mut self, now: Moment, calendar: &impl Calendar, due: u64) -> Step {
        let before = self.changes;
        let verdict = self.changes.judge(calendar, (self.mark, due), now.date);
        if self.changes.is_unstable() && !before.is_unstable() {
            self.notices.push(Notice::Unstable);
        }
        match verdict {
            Verdict::Unchanged if now.date < due => {
                self.is_settled = true;
                Step::Wait(Some(due))
            }
            Verdict::Unchanged => self.catch_up(now, calendar, due, 0),
            Verdict::Unconfirmed(until) => Step::Retry(until),
            // The new calendar is in force only from the moment at which it was noticed.
            Verdict::Owed(since) => {
                let since = if self.policy.catches_up_after_edit {
                    0
                } else {
                    since
                };
                let joined = |after: u64| match after < due {
                    true => Some(due),
                    false => next(calendar, after.max(since)),
                };
                self.catch_up(now, &joined, due, since)
            }
            Verdict::Changed(answer, start) => {
                let (then, changes) = (
                    self.replan(calendar, (self.mark, answer), start, Notice::Changed),
                    self.changes,
                );
                let is_dropped = due <= now.date && then.1 != Some(due);
                self.notices
                    .extend(is_dropped.then_some(Notice::Skipped(due)));
                self.advance(then);
                // No run has happened, so the count of changes goes on.
                self.changes = changes;
                Step::Retry(now.date)
            }
        }
    }

    /// Handles the times from `first`, which has passed, until now. The calendar has been in force since `changed_at`.
    fn catch_up(
        &mut self,
        now: Moment,
        calendar: &impl Calendar,
        first: u64,
        changed_at: u64,
    ) -> Step {
        if now.delay > 0 {
            return Step::Retry(now.date.saturating_add(now.delay));
        }
        let policy = self.policy.allowing(now.waited);
        let attempted = self.plan.attempts.map(|it| it.time);
        let time = policy.choose(calendar, (first, now.date), attempted);
        let earlier = self.plan.attempts.as_mut().filter(|it| it.time == time);
        if let Some(it) = earlier.filter(|it| it.count < policy.max_attempts) {
            // The pause may come from a clock that was ahead.
            let latest = now.date.saturating_add(policy.crash_pause(it.count));
            it.retry_at = it.retry_at.min(latest);
            if now.date < it.retry_at {
                return Step::Retry(it.retry_at);
            }
        }
        let run = Run {
            time,
            token: now.token,
            then: (time.max(changed_at), next(calendar, time)),
            earlier: self.plan.attempts.filter(|it| it.time == time),
        };
        let is_too_old = time < policy.oldest(now.date);
        if time > first && run.earlier.is_none() || is_too_old {
            // The watermark stays behind while runs fail, but the times up to the last attempt have run, or were reported before.
            let missed = match attempted.filter(|it| (first..time).contains(it)) {
                // Another leader has counted this attempt in advance, and may never have begun it.
                Some(attempted) if attempted != self.last_begun => Some(attempted),
                Some(attempted) => next(calendar, attempted).filter(|it| *it < time || is_too_old),
                None => Some(first),
            };
            self.notices.extend(missed.map(Notice::Skipped));
        }
        let spent = run.earlier.filter(|it| it.count >= policy.max_attempts);
        if is_too_old || spent.is_some() {
            self.notices
                .extend(spent.map(|it| Notice::GaveUp(time, it.count)));
            self.advance(run.then);
            return Step::Save;
        }
        if changed_at >= time {
            self.notices.push(Notice::Owed(time, changed_at));
        }
        if policy.is_at_most_once {
            self.advance(run.then);
        } else if self.is_settled {
            return self.begin(run);
        }
        // A time that was due before this leadership may have crashed the last leader. So its attempt is counted before it begins.
        self.plan.attempts = Some(run.attempts(now.date, policy.crash_pause(run.number())));
        self.claim = Some(run);
        Step::Save
    }

    fn begin(&mut self, run: Run) -> Step {
        (self.running, self.is_settled, self.last_begun) = (Some(run), true, run.time);
        self.changes_ahead.agree(self.last.map_or(0, |it| it.date));
        Step::Run(run.time)
    }

    /// Moves on to a new watermark and its next time.
    fn advance(&mut self, (mark, due): (u64, Option<u64>)) {
        (self.mark, self.plan.due, self.plan.attempts) = (mark, due, None);
        self.changes.forget_answers();
    }

    /// Moves on from a run that has succeeded, or has failed for good.
    fn leave(&mut self, run: Run) {
        self.changes = self.changes_ahead;
        self.advance(run.then);
    }

    pub(crate) fn on_done(&mut self, date: u64) {
        if let Some(run) = self.running.take() {
            self.leave(run);
            (self.plan.succeeded_at, self.failures) = (Some(date), 0);
        }
    }

    /// The attempt has failed in a way that rules out another one.
    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(crate) fn on_failed_for_good(&mut self) -> Sequel {
        let Some(run) = self.running.take() else {
            return Sequel::Lost(0);
        };
        self.failures = self.failures.saturating_add(1);
        self.leave(run);
        Sequel::Lost(run.number())
    }

    /// `is_excused`: the work was told to stop for a handover or an outage, so the error is not its fault.
    pub(crate) fn on_failed(&mut self, date: u64, is_excused: bool) -> Sequel {
        let Some(run) = self.running.take() else {
            return Sequel::Lost(0);
        };
        if is_excused && !self.policy.is_at_most_once {
            self.plan.attempts = run.earlier;
            return Sequel::Excused;
        }
        self.failures = self.failures.saturating_add(u32::from(!is_excused));
        let attempts = run.attempts(date, self.policy.pause(run.number()));
        if self.policy.is_at_most_once || attempts.count >= self.policy.max_attempts {
            self.leave(run);
            return Sequel::Lost(attempts.count);
        }
        self.plan.attempts = Some(attempts);
        match run.then.1 {
            Some(next) if next <= attempts.retry_at && !self.policy.runs_each => Sequel::Replaced,
            _ => Sequel::RetryIn(attempts.retry_at - date),
        }
    }
}

#[cfg(test)]
mod tests;
