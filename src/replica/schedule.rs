//! [`Schedule`]: runs the steps of a [`Timetable`] with a clock, a leadership and the user's work.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use humantime_serde::re::humantime::format_rfc3339_millis;
use tokio::time::timeout;

use super::watermark::WatermarkHandle;
use crate::leadership::{Leadership, ManualLeadership, Outcome, Term};
use crate::register_election::timetable::{Moment, Step, Timetable};

/// A waiting schedule reads the wall clock at this interval, because the clock can be set while a timer runs.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A timer is never exact, so a shorter limit would skip runs on a healthy leader.
const MIN_DELAY: Duration = Duration::from_secs(1);

/// The log warns if a watermark is this far ahead of the clock, in milliseconds.
const MAX_CLOCK_SKEW: u64 = 60_000;

/// The end of the year 9999, in milliseconds since 1970.
const MAX_TIME: u64 = 253_402_300_799_999;

/// Work that the leader runs at given times. The register remembers the last time that was done.
///
/// Made by [`Replica::schedule`](crate::Replica::schedule). By default, each time is run at least once, and of several missed times
/// only the latest. [The guide](crate::guide::schedules) has the exact promise.
#[must_use = "a schedule does nothing unless its work runs"]
pub struct Schedule {
    leadership: Leadership,
    watermark: WatermarkHandle,
    timetable: Timetable,
    calendar: Box<dyn Fn(SystemTime) -> Option<SystemTime> + Send + Sync>,
    clock: Box<dyn Fn() -> SystemTime + Send + Sync>,
}

impl Schedule {
    pub(crate) fn new(
        leadership: Leadership,
        watermark: WatermarkHandle,
        calendar: impl Fn(SystemTime) -> Option<SystemTime> + Send + Sync + 'static,
    ) -> Self {
        Self {
            leadership,
            watermark,
            timetable: Timetable::default(),
            calendar: Box::new(calendar),
            clock: Box::new(SystemTime::now),
        }
    }

    /// Never begins a time twice. The register gets the time before the run, so a run that fails or is cut off is lost.
    pub fn at_most_once(mut self) -> Self {
        self.timetable.policy.is_at_most_once = true;
        self
    }

    /// Runs each missed time, the oldest first, unless it is older than `max_delay`. Replaces [`skip_missed`](Self::skip_missed).
    pub fn run_each_missed(self, max_delay: Duration) -> Self {
        self.missed(true, max_delay)
    }

    /// Skips a time whose run cannot begin within `max_delay`, which counts as at least 1 s. Leave room for a change of the leader.
    /// Replaces [`run_each_missed`](Self::run_each_missed).
    pub fn skip_missed(self, max_delay: Duration) -> Self {
        self.missed(false, max_delay)
    }

    fn missed(mut self, runs_each: bool, max_delay: Duration) -> Self {
        let policy = &mut self.timetable.policy;
        (policy.runs_each, policy.max_delay) = (runs_each, millis(max_delay.max(MIN_DELAY)));
        self
    }

    /// Replaces the system's clock, for [a test](ManualLeadership::schedule).
    pub fn clock(mut self, now: impl Fn() -> SystemTime + Send + Sync + 'static) -> Self {
        self.clock = Box::new(now);
        self
    }

    /// Runs your work for each time that is due while this replica leads, one run after the other. Returns when the replica was dropped.
    ///
    /// The work gets its time and a [`Term`]. Send both the time and the token along, so that the receiver notices a repeat.
    ///
    /// - **`Ok` means that the time is done.** Work that stops early for a [handover](Term::ending) must return an error.
    /// - **After an error or a panic**, the time is tried again in 1 to 30 s, unless the schedule is [`at_most_once`](Self::at_most_once).
    ///   The leader and its token stay, so other jobs go on.
    /// - **If leadership is lost**, the work is dropped.
    pub async fn run<W>(mut self, mut work: W)
    where
        W: AsyncFnMut(SystemTime, Term) -> Result<(), Box<dyn Error + Send + Sync>>,
    {
        let leadership = self.leadership.clone();
        let service = leadership.jobs().service.as_ref().map(Arc::to_string);
        let span = tracing::error_span!("schedule", service, name = self.watermark.name);
        let job = leadership.each(async move |mut term| {
            let mut logged = None;
            while let Some(time) = self.next_run(&mut term, &mut logged).await {
                let own = term.duplicate();
                let run = Box::pin(async { Outcome(work(to_date(time), own).await) });
                match term.catch(run).await {
                    None => self.timetable.on_done(time),
                    Some(error) => self.on_failure(time, &*error, term.is_ending()),
                }
                term.await_threads().await;
            }
        });
        tracing::Instrument::instrument(job, span).await;
    }

    /// Waits until a run may begin. `None`: the leadership ends. `logged`: the last reason for waiting that was logged.
    async fn next_run(&mut self, term: &mut Term, logged: &mut Option<WaitReason>) -> Option<u64> {
        loop {
            let now = Moment {
                date: self.date(),
                token: term.token().get(),
                mark: self.watermark.get()?,
                is_ending: term.is_ending(),
            };
            // After the lease has ended, the watermark may already come from the next leader, and must not start a run here.
            if self.leadership.token() != Some(term.token()) {
                term.ending().await;
                return None;
            }
            let calendar = |after: u64| {
                let since = (self.calendar)(to_date(after))?.duration_since(UNIX_EPOCH);
                Some(millis(since.unwrap_or_default())).filter(|time| *time <= MAX_TIME)
            };
            let step = self.timetable.step(now, &calendar);
            if let Some(first) = self.timetable.missed.take() {
                let first = text(first);
                tracing::warn!("the schedule skips missed times, beginning with {first}");
            }
            match step {
                Step::Raise(time) => self.watermark.raise(time).await,
                Step::Run(time) => return Some(time),
                Step::Finish => return None,
                Step::Wait(until) => {
                    let reason = WaitReason::of(now, until);
                    if logged.replace(reason) != Some(reason) {
                        reason.log(now.mark.0, until);
                    }
                    let left = until.map(|it| Duration::from_millis(it.saturating_sub(now.date)));
                    let _ = timeout(
                        left.map_or(CLOCK_CHECK_INTERVAL, |it| it.min(CLOCK_CHECK_INTERVAL)),
                        term.ending(),
                    )
                    .await;
                }
            }
        }
    }

    fn on_failure(&mut self, time: u64, error: &(dyn Error + 'static), is_ending: bool) {
        let next = match self.timetable.on_failed(time, self.date()) {
            Some(_) if is_ending => "the next leader tries it again".to_owned(),
            Some(pause) => format!("it is tried again in {} s", pause / 1_000),
            None => "it is not tried again".to_owned(),
        };
        tracing::warn!(error, "the run of {} has failed: {next}", text(time));
    }

    fn date(&self) -> u64 {
        let since = (self.clock)().duration_since(UNIX_EPOCH);
        u64::try_from(since.unwrap_or_default().as_millis()).map_or(MAX_TIME, |it| it.min(MAX_TIME))
    }
}

/// Why a schedule waits.
#[derive(Clone, Copy, PartialEq)]
enum WaitReason {
    NotDue,
    ClockIsBehind,
    Ended,
}

impl WaitReason {
    fn of(now: Moment, until: Option<u64>) -> Self {
        match until {
            _ if now.mark.0 > now.date + MAX_CLOCK_SKEW => Self::ClockIsBehind,
            Some(_) => Self::NotDue,
            None => Self::Ended,
        }
    }

    fn log(self, last: u64, until: Option<u64>) {
        let (last, next) = (text(last), text(until.unwrap_or(MAX_TIME)));
        match self {
            Self::NotDue => tracing::info!("the next run is at {next}"),
            Self::ClockIsBehind => tracing::warn!(
                "the schedule is idle until after its last run, at {last}: correct the clock here, or rename the schedule if a clock was ahead then"
            ),
            Self::Ended => {
                tracing::warn!("the schedule has ended: its calendar gives no time after {last}");
            }
        }
    }
}

/// Rounds up, so that no run begins early, and the calendar does not give the same time again.
fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

fn to_date(time: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(time.min(MAX_TIME))
}

fn text(time: u64) -> impl fmt::Display {
    format_rfc3339_millis(to_date(time))
}

impl ManualLeadership {
    /// Creates a schedule for a test. It runs while this leadership is granted, and remembers its last time in memory.
    ///
    /// ```
    /// use std::time::{Duration, UNIX_EPOCH};
    /// use streamraft::ManualLeadership;
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() {
    /// let (manual, start) = (ManualLeadership::new(), tokio::time::Instant::now());
    /// let schedule = manual.schedule(|after| Some(after + Duration::from_secs(60)));
    /// let mut runs = 0;
    /// let job = schedule.clock(move || UNIX_EPOCH + start.elapsed()).run(async |_time, _term| {
    ///     runs += 1;
    ///     Ok(())
    /// });
    /// manual.grant();
    /// let _ = tokio::time::timeout(Duration::from_secs(200), job).await; // takes no time
    /// assert_eq!(runs, 3);
    /// # }
    /// ```
    pub fn schedule(
        &self,
        calendar: impl Fn(SystemTime) -> Option<SystemTime> + Send + Sync + 'static,
    ) -> Schedule {
        Schedule::new(
            self.leadership(),
            WatermarkHandle::without_node("manual"),
            calendar,
        )
    }
}

impl fmt::Debug for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schedule")
            .field("name", &self.watermark.name)
            .field("policy", &self.timetable.policy)
            .finish_non_exhaustive()
    }
}
