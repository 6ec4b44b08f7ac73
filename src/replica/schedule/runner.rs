//! [`Runner`]: takes the steps of a [`Timetable`] in each leadership, and runs the attempts.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use tokio::time::{Instant, timeout};

use super::Sources;
use super::log::{self, CutOff, Log};
use crate::leadership::{InProgress, Outcome, Term};

use crate::register_election::timetable::{Moment, Step, Timetable};

/// A waiting schedule reads the wall clock at this interval, because the clock can be set while a timer runs.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The limits of the wait before a run is reported as too long. It lasts one period at first, and doubles after each warning.
const MIN_PATIENCE: Duration = Duration::from_secs(1);
const MAX_PATIENCE: Duration = Duration::from_secs(24 * 3_600);

#[derive(Default)]
pub(super) struct Runner {
    pub(super) timetable: Timetable,
    pub(super) timeout: Option<Duration>,
    log: Log,
}

impl Runner {
    /// Waits until a run may begin, and returns its time. `None`: the leadership ends.
    pub(super) async fn next_run<'a>(
        &mut self,
        sources: &'a Sources,
        term: &mut Term,
    ) -> Option<(u64, Option<InProgress<'a>>)> {
        let (watermark, runs) = (&sources.watermark, sources.leadership.scheduled_runs());
        let mut changes = watermark.subscribe();
        let mut in_progress = None;
        loop {
            // Before the decision, so that a failing job either waits for this run or has already blocked it.
            in_progress = in_progress.or_else(|| runs.begin(&watermark.name));
            let (is_ending, is_blocked) = (term.is_ending(), in_progress.is_none());
            let seen = (*changes.borrow_and_update())?;
            let now = Moment {
                date: sources.date(),
                token: term.token().get(),
                stored: seen.progress,
                is_own: seen.is_own,
                is_ending: is_ending || is_blocked,
            };
            // After the lease has ended, the watermark may already come from the next leader, and must not start a run here.
            if sources.leadership.token() != Some(term.token()) {
                term.ending().await;
                return None;
            }
            let step = self.timetable.step(now, &|after| sources.next(after));
            for notice in self.timetable.notices.drain(..) {
                self.log.notice(notice);
            }
            if let Some(wanted) = self.timetable.request() {
                watermark.save(wanted).await;
            }
            let until = match step {
                Step::Run(time) => return Some((time, in_progress)),
                Step::Finish if is_ending => return None,
                Step::Finish | Step::Save => None,
                Step::Retry(at) => Some(at),
                Step::Wait(until) => {
                    self.log.wait(now, until);
                    until
                }
            };
            in_progress.take_if(|_| !self.timetable.has_claim());
            let left = until.map(|it| Duration::from_millis(it.saturating_sub(now.date)));
            let left = left.map_or(CLOCK_CHECK_INTERVAL, |it| it.min(CLOCK_CHECK_INTERVAL));
            let change = async {
                match (is_ending, is_blocked) {
                    (true, _) => std::future::pending().await,
                    (false, true) => {
                        drop(select(pin!(term.ending()), pin!(runs.unblocked())).await)
                    }
                    (false, false) => term.ending().await,
                }
            };
            let _ = timeout(left, select(pin!(change), pin!(changes.changed()))).await;
        }
    }

    /// Runs one attempt, with all its threads, and records the result.
    pub(super) async fn attempt(
        &mut self,
        sources: &Sources,
        term: &Term,
        time: u64,
        work: impl Future<Output = Outcome>,
    ) {
        let period = self.timetable.time_after_run().map(|next| next - time);
        let period = period.map_or(MAX_PATIENCE, Duration::from_millis);
        let attempt = async {
            let is_lost = self.timetable.policy.is_at_most_once;
            let cut_off = CutOff { time, is_lost };
            let error = term
                .catch(&sources.watermark.name, self.timeout, work)
                .await;
            std::mem::forget(cut_off);
            match error {
                None => self.timetable.on_done(sources.date()),
                Some(error) => {
                    let sequel = self.timetable.on_failed(sources.date(), term.is_ending());
                    log::failure(time, &*error, sequel);
                }
            }
            term.await_threads().await;
        };
        match select(pin!(attempt), pin!(warn_of_overrun(time, period))).await {
            Either::Left(((), _)) => {}
            Either::Right((never, _)) => match never {},
        }
        if self.timetable.should_move() {
            tracing::warn!(
                "the schedule keeps failing on this replica: handing leadership to another replica, if one is fit"
            );
            sources.leadership.report_unfit();
        }
    }
}

async fn warn_of_overrun(time: u64, period: Duration) -> std::convert::Infallible {
    let (began, mut patience) = (Instant::now(), period.max(MIN_PATIENCE));
    loop {
        tokio::time::sleep(patience.min(MAX_PATIENCE)).await;
        patience = began.elapsed();
        log::overrun(time, patience);
    }
}
