//! Judges a job by its stored results and times, and by its leader's overview, for `streamraft status --check-job`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use streamraft::__cli::{Answers, RunResult, ScheduleState, Snapshot};

use crate::calendar::Calendar;
use crate::settings::SCHEDULE;

/// The register shows no start of a run, so a time is overdue until its run has ended.
pub(crate) const DEFAULT_OVERDUE_AFTER: Duration = Duration::from_secs(3_600);

/// Why the job needs attention: a name for scripts, and an explanation.
pub(crate) type Problem = (&'static str, String);

pub(crate) fn problem(
    snapshot: &Snapshot,
    answers: &Answers,
    overdue_after: Duration,
) -> Option<Problem> {
    let lost_run = || schedules(snapshot).find_map(|it| lost_run(snapshot, it));
    match failure(snapshot)
        .or_else(lost_run)
        .or_else(|| failing_work(snapshot, answers))
    {
        Some(text) => Some(("failing", text)),
        None => Some((
            "overdue",
            schedules(snapshot).find_map(|it| overdue(it, overdue_after))?,
        )),
    }
}

/// A job in a library service stores no results, unless it is a schedule or runs once. That it has not failed often proves nothing.
pub(crate) fn unknown(snapshot: &Snapshot) -> Option<Problem> {
    let has_results = snapshot.job.job.is_some()
        || snapshot.current_completion().is_some()
        || schedules(snapshot).next().is_some();
    let text = "This service has stored no result of a job, so its health is unknown. Only a schedule and `run_once` store one.";
    (!has_results).then(|| ("unknown", text.to_owned()))
}

/// The stored results of a program say more than its leader does.
fn failing_work(snapshot: &Snapshot, answers: &Answers) -> Option<String> {
    let overview = answers
        .overview
        .as_ref()
        .filter(|_| snapshot.job.job.is_none())?;
    match overview.idle_shares {
        _ if overview.is_failing => {
            Some("The leader's job or its health check is failing.".to_owned())
        }
        count @ 1.. => Some(format!(
            "The work of {count} of the shares is failing, or has no owner."
        )),
        _ => None,
    }
}

fn schedules(snapshot: &Snapshot) -> impl Iterator<Item = &ScheduleState> {
    (snapshot.schedules.iter()).filter(|it| !it.is_unknown_to_leader)
}

/// The stored result, unless the record shows that it is not the last one. A run that is skipped or cut off has no result, and
/// an outage of the register can lose one.
pub(crate) fn last_result(snapshot: &Snapshot) -> Option<&RunResult> {
    let (state, result) = (&snapshot.job, snapshot.job.result.as_ref()?);
    let is_of_earlier_process = (state.started_at).is_some_and(|it| result.has_ended_before(it));
    let is_stale = match (snapshot.current_completion(), &state.job) {
        (Some(status), _) => {
            // The completion is noted a moment after its result.
            let before = snapshot.completed?.0 - Duration::from_secs(1);
            status != result.exit_code || is_of_earlier_process && result.has_ended_before(before)
        }
        // The last process was stopped before its program had ended. A failure counts until a run succeeds.
        (None, Some(job)) if job.pattern.is_none() => {
            snapshot.record.is_free && is_of_earlier_process && result.failures == 0
        }
        _ => {
            let is_later = |it: &ScheduleState| {
                result.is_scheduled_before(it.watermark) && has_lost_time(snapshot, it)
            };
            state.has_later_success || schedules(snapshot).any(is_later)
        }
    };
    (!is_stale).then_some(result)
}

fn failure(snapshot: &Snapshot) -> Option<String> {
    let failures = match last_result(snapshot) {
        Some(result) => result.failures,
        // An earlier release stores only the exit code of a one-shot job, and only that survives a failover during an outage.
        None => {
            u32::from(snapshot.record.leader.is_none() && snapshot.current_completion() > Some(0))
        }
    };
    match failures {
        0 => None,
        1 => Some("The last run has failed.".to_owned()),
        count => Some(format!("The last {count} runs have failed.")),
    }
}

/// Finds runs that were skipped or cut off, and failures without a stored result.
fn lost_run(snapshot: &Snapshot, schedule: &ScheduleState) -> Option<String> {
    let name = &schedule.name;
    match schedule.attempts {
        count @ 2.. => Some(format!(
            "The schedule {name:?} has {count} unfinished attempts."
        )),
        // A single attempt may still be running.
        _ => has_lost_time(snapshot, schedule)
            .then(|| format!("The last time of the schedule {name:?} has had no successful run.")),
    }
}

/// Whether the schedule has moved past its last time without a successful run.
fn has_lost_time(snapshot: &Snapshot, schedule: &ScheduleState) -> bool {
    let (state, watermark) = (&snapshot.job, schedule.watermark);
    if schedule.attempted.is_some_and(|it| it <= watermark) {
        // An at-most-once run is in progress.
        return false;
    }
    let is_behind = schedule.last_success < Some(watermark);
    if schedule.name != SCHEDULE {
        // The calendar of a library service is unknown, so its start cannot be told from its first time.
        return is_behind && schedule.last_success.is_some();
    }
    // A new or edited schedule sets its watermark to the current millisecond, whereas the times of a pattern are whole seconds.
    let is_time = (watermark.duration_since(UNIX_EPOCH)).is_ok_and(|it| it.subsec_nanos() == 0);
    if schedule.last_success.is_none() {
        let pattern = state.job.as_ref().and_then(|it| it.pattern.as_deref());
        let calendar = pattern.and_then(|it| Calendar::parse(it, None).ok());
        let matches = |it: Calendar| it.next(watermark - Duration::from_secs(1)) == Some(watermark);
        return is_time && calendar.is_none_or(matches);
    }
    // A long run can end after the next time, which is then skipped. So a late success alone proves nothing.
    let is_of_earlier_time = |it: &RunResult| it.is_scheduled_before(watermark);
    let is_skipped =
        !state.has_later_success && state.result.as_ref().is_some_and(is_of_earlier_time);
    is_time && (is_behind || is_skipped)
}

fn overdue(schedule: &ScheduleState, limit: Duration) -> Option<String> {
    // An at-most-once run has moved `next_due` on before it begins.
    let due = schedule
        .next_due
        .into_iter()
        .chain(schedule.attempted)
        .min()?;
    let delay = SystemTime::now().duration_since(due).ok()?;
    let name = &schedule.name;
    (delay > limit)
        .then(|| format!("A run of the schedule {name:?} is more than {limit:?} overdue."))
}
