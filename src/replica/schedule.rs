//! [`Schedule`]: work that the leader runs at given times, and its options.

mod clock;
mod log;
mod runner;
mod watch;

use std::error::Error;
use std::fmt;

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::{Either, select};
use tracing::Instrument;

use super::watermark::WatermarkHandle;
use crate::leadership::{Leadership, ManualLeadership, Term, work::runs::Outcome};
use clock::Clock;
use runner::{Runner, beside, move_on_request};

pub(super) use clock::ClockLink;
pub use runner::NoRetry;

/// A timer is never exact, so a shorter limit would skip runs on a healthy leader.
const MIN_DELAY: Duration = Duration::from_secs(1);

/// Each failed attempt costs a write, and the leader writes at most ten times a second.
const MIN_PAUSE: Duration = Duration::from_millis(100);

/// The end of the year 9999, in milliseconds since 1970.
const MAX_TIME: u64 = 253_402_300_799_999;

/// Work that the leader runs at the times of a calendar. The register records which times are done.
///
/// Created by [`Replica::schedule`](crate::Replica::schedule). By default, each time runs at least once, and if several times were missed,
/// only the latest one runs. [The guide](crate::guide::divide_work#run-a-job-on-a-schedule) states the exact guarantee.
///
#[doc = include_str!(concat!(env!("OUT_DIR"), "/src/replica/schedule.md"))]
#[must_use = "a schedule does nothing unless its work runs"]
pub struct Schedule {
    sources: Sources,
    runner: Runner,
}

/// Everything that the futures of one schedule share.
struct Sources {
    leadership: Leadership,
    watermark: WatermarkHandle,
    calendar: Box<dyn Fn(SystemTime) -> Option<SystemTime> + Send + Sync>,
    clock: Clock,
    /// Set while the schedule waits for another replica to take over.
    wants_move: tokio::sync::watch::Sender<bool>,
}

impl Schedule {
    pub(super) fn new(
        leadership: &Leadership,
        watermark: WatermarkHandle,
        link: ClockLink,
        calendar: impl Fn(SystemTime) -> Option<SystemTime> + Send + Sync + 'static,
    ) -> Self {
        let sources = Sources {
            leadership: leadership.named(&watermark.name),
            watermark,
            calendar: Box::new(calendar),
            clock: Clock::new(link),
            wants_move: tokio::sync::watch::Sender::new(false),
        };
        let runner = Runner::default();
        Self { sources, runner }
    }

    /// Never runs a time twice, unless the register [rolls back](crate::Schedule#if-the-register-loses-its-value).
    /// The time is recorded in the register before its run begins, so a run that fails or is canceled is lost.
    pub fn at_most_once(mut self) -> Self {
        self.runner.timetable.policy.is_at_most_once = true;
        self
    }

    /// Runs every missed time that is not older than `max_delay`, the oldest first. Replaces [`skip_missed`](Self::skip_missed).
    pub fn run_each_missed(self, max_delay: Duration) -> Self {
        self.missed(true, max_delay)
    }

    /// Skips a time if its run cannot begin within `max_delay`. Leave room for a failover; values below 1 s count as 1 s.
    /// Replaces [`run_each_missed`](Self::run_each_missed).
    pub fn skip_missed(self, max_delay: Duration) -> Self {
        self.missed(false, max_delay)
    }

    /// If the calendar is edited while a run is overdue, treats the new calendar's times since that run as missed, instead of skipping
    /// them with a warning. Use it with [`run_each_missed`](Self::run_each_missed).
    ///
    /// A finer calendar can then start thousands of runs. A schedule that was not behind still starts from now.
    pub fn catch_up_after_edit(mut self) -> Self {
        self.runner.timetable.policy.catches_up_after_edit = true;
        self
    }

    fn missed(mut self, runs_each: bool, max_delay: Duration) -> Self {
        let policy = &mut self.runner.timetable.policy;
        (policy.runs_each, policy.max_delay) = (runs_each, millis(max_delay.max(MIN_DELAY)));
        self
    }

    /// Gives up on a time after this many attempts, logs a warning, and waits for the next time. The default is no limit, and 0 counts as 1.
    ///
    /// The count is stored in the register, so it holds across leaders, and also stops a run that crashes the process. If the
    /// leader dies during an attempt that it began on time, that attempt is not counted, so each crash can add one. An attempt that is
    /// stopped or cut off by a [handover](Term::ending) or an [outage of the register](Term::expiring) is not counted either, unless it
    /// has exceeded its [timeout](Self::timeout).
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.runner.timetable.policy.max_attempts = attempts.max(1);
        self
    }

    /// Waits for `first` after the first failed attempt at a time, and doubles the pause after each further one, up to `max`.
    ///
    /// The default is 1 s to 30 s. Values below 0.1 s count as 0.1 s. The pause also applies to the next leader.
    pub fn backoff(mut self, first: Duration, max: Duration) -> Self {
        let pause = |it: Duration| millis(it.max(MIN_PAUSE)).min(MAX_TIME);
        self.runner.timetable.policy.backoff = (pause(first), pause(max));
        self
    }

    /// Cancels an attempt that takes longer than `limit` by dropping its future, and counts it as failed. The default is no limit.
    ///
    /// [Blocking work](Term::spawn_blocking) is only told to finish, and the next attempt waits for it.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.runner.timeout = Some(limit);
        self
    }

    /// Hands leadership to another replica after this many failed attempts in a row, in case the fault lies with this machine.
    ///
    /// All jobs of the leader move together, once no scheduled run is in progress. This replica then counts as unfit to lead for one
    /// minute. By default, a failing schedule never moves leadership. 0 counts as 1.
    pub fn move_after_failures(mut self, failures: u32) -> Self {
        self.runner.timetable.policy.move_after = failures.max(1);
        self
    }

    /// Replaces the system clock, for [a test](ManualLeadership::schedule).
    ///
    /// The replica also [reports](crate::Schedule#if-a-clock-is-wrong) this clock to the other replicas, which then
    /// check only the schedules that have the same time.
    pub fn clock(mut self, now: impl Fn() -> SystemTime + Send + Sync + 'static) -> Self {
        self.sources.clock.replace(Arc::new(now));
        self
    }

    /// Runs your work for each time that is due while this replica leads. Runs never overlap. Returns when the replica is dropped.
    ///
    /// The work receives its scheduled time and a [`Term`]. Send both the time and the fencing token with each write, so that the receiver
    /// can detect a repeated run.
    ///
    /// - **`Ok` means that the time is done.** Work that stops early for a [handover](Term::ending) must return an error.
    /// - **After an error or a panic**, the time is retried with [backoff](Self::backoff), unless the schedule is
    ///   [`at_most_once`](Self::at_most_once). The leader and its token stay the same, so other jobs continue.
    /// - **If leadership is lost**, the work is dropped.
    pub async fn run<W>(self, mut work: W)
    where
        W: AsyncFnMut(SystemTime, Term) -> Result<(), Box<dyn Error + Send + Sync>>,
    {
        let (sources, mut runner) = (Arc::new(self.sources), self.runner);
        let (leadership, watermark) = (&sources.leadership, &sources.watermark);
        let service = leadership.jobs().service.as_deref();
        let span = tracing::error_span!("schedule", service, name = &*watermark.name);
        // The closure owns what it uses. If it borrowed, the compiler could not prove that this future is `Send`.
        let own = Arc::clone(&sources);
        let job = leadership.each(async move |mut term| {
            term.mark_scheduled();
            while let Some((time, _in_progress)) = runner.next_run(&own, &mut term).await {
                let duplicate = term.duplicate();
                let run = Box::pin(async { Outcome(work(to_date(time), duplicate).await) });
                let attempt = pin!(runner.attempt(&own, &term, time, run));
                // The lease may go on for the other jobs, whose drain begins later than that of this run.
                if let Either::Right(_) =
                    select(attempt, pin!(term.duplicate().drain_ended())).await
                {
                    return;
                }
            }
        });
        let watch = watch::watch(&sources);
        let endless = beside(watch, move_on_request(&sources));
        beside(job, endless).instrument(span).await;
    }
}

impl Sources {
    fn next(&self, after: u64) -> Option<u64> {
        let since = (self.calendar)(to_date(after))?.duration_since(UNIX_EPOCH);
        Some(millis(since.unwrap_or_default())).filter(|time| *time <= MAX_TIME)
    }
}

/// Rounds up, so that no run begins early, and the calendar does not give the same time again.
fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

fn to_date(time: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(time.min(MAX_TIME))
}

impl ManualLeadership {
    /// Creates a schedule for a test. It runs while this leadership is granted, and keeps its progress in memory.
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
            &self.leadership(),
            WatermarkHandle::without_node("manual"),
            ClockLink::default(),
            calendar,
        )
    }
}

impl fmt::Debug for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schedule")
            .field("name", &self.sources.watermark.name)
            .field("policy", &self.runner.timetable.policy)
            .finish_non_exhaustive()
    }
}
