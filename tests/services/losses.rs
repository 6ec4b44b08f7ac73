//! The promises about state: when it is saved, and which acknowledged writes may be lost. No log line excuses anything here.

use std::time::Duration;

use crate::ledger::Subject;
use crate::plan::{Event, Features, Plan, Target, Work};
use crate::rules::{Safety, Violation};
use crate::scenarios::{QUICK, SECOND, plan};
use crate::timeline::{Done, Key, Lease, LeaseId, Outcome, Span, Timeline, ms};

/// The longest pause before a failed save is retried.
const MAX_RETRY_PAUSE: Duration = ms(2_010);

/// For how long saves may fail before requests wait, with an interval of at most that time (`src/serving/stateful.md`).
const GRACE: Duration = ms(10_000);

/// A save may take this long, or the drain timeout if that is longer.
pub(crate) const SAVE_TIME: Duration = ms(20_000);

/// How long before its end a lease is seen to expire: that of the leader, or that of a share.
pub(crate) fn notice(share: Option<u32>) -> Duration {
    ms(if share.is_some() { 800 } else { 200 })
}

/// The first of the acknowledged writes to a key that the next owner did not load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Loss {
    pub(crate) lease: LeaseId,
    pub(crate) key: Key,
    pub(crate) written_at: Duration,
}

pub(crate) fn check(timeline: &Timeline, plan: &Plan, losses: &[Loss]) -> Vec<Violation> {
    let mut found = Vec::new();
    for loss in losses {
        let lease = &timeline.leases[&loss.lease];
        let life = &timeline.lives[&loss.lease.0];
        // A stalled process can notice a loss just before its stop.
        let is_concealed = life.has_stopped_cleanly
            && life.asked_to_stop_at.is_some_and(|at| at < lease.span.1)
            && timeline.stalls(loss.lease.0).next().is_none();
        if is_concealed {
            let text = format!("`run` has returned `Ok` after {loss:?}");
            found.push(Violation::new(Safety::LostWrite, text));
        }
        if plan.is_gentle() || plan.features.is_cache || !is_excused(timeline, lease, loss) {
            let (end, save) = (lease.span.1, lease.done(Subject::State).next_back());
            let Loss {
                lease: id,
                key,
                written_at,
            } = loss;
            let text = format!(
                "{id:?} wrote {key:?} at {written_at:?}, and ended at {end:?} after {save:?}"
            );
            found.push(Violation::new(Safety::LostWrite, text));
        }
    }
    for (id, lease) in timeline.leases.iter().filter(|_| !plan.features.is_cache) {
        found.extend(find_large_loss(timeline, plan, id, lease));
        found.extend(find_missed_save(timeline, plan, id, lease));
    }
    found
}

/// A killed or stalled replica loses what it has not saved, which [`find_large_loss`] limits. Any other replica must have tried to
/// save the write for as long as it could.
fn is_excused(timeline: &Timeline, lease: &Lease, loss: &Loss) -> bool {
    let ((process, share, _), end) = (loss.lease, lease.span.1);
    let last_moments = Span(end.saturating_sub(notice(share)), end);
    let mut stalls = timeline.stalls(process);
    if timeline.was_killed_by(process, end) || stalls.any(|it| it.meets(last_moments)) {
        return true;
    }
    let mut saves = lease.done(Subject::State).rev().peekable();
    let cut_off = saves.next_if(|it| it.outcome == Outcome::CutOff);
    let finished = saves.next();
    // From `since` to `until`, the write was unsaved, and no save was in progress.
    let since = finished.map_or(loss.written_at, |it| it.span.1.max(loss.written_at));
    let until = cut_off.map_or(end, |it| it.span.0);
    let idle = |from: Duration| timeline.awake(process, Span(since.max(from), until));
    match lease.drained_at {
        Some(at) if timeline.has_timed_out(process, lease) => {
            let half_time = at + timeline.lives[&process].drain_timeout / 2;
            // The writes after the early save wait for the last guard, which has never been dropped.
            let has_saved_early = finished
                .is_some_and(|it| it.outcome == Outcome::Succeeded && it.span.0 >= at)
                && (loss.written_at >= half_time || has_cut_guard(lease));
            // A periodic save that hangs must make way for the last one.
            let has_tried = cut_off.is_none_or(|it| it.span.0 >= at);
            has_saved_early || has_tried && idle(half_time) <= MAX_RETRY_PAUSE && is_retrying(lease)
        }
        // A save waits a third of the remaining time for the requests in progress.
        _ => idle(last_moments.0) <= notice(share) * 2 / 5,
    }
}

fn has_cut_guard(lease: &Lease) -> bool {
    let mut cut_off = lease.work.iter().filter(|it| it.outcome == Outcome::CutOff);
    let last_save = lease.done(Subject::State).next_back();
    let half_time = lease.drained_at.map(|at| at + (lease.span.1 - at) / 2);
    cut_off.any(|it| matches!(it.subject, Subject::Request | Subject::Schedule))
        && last_save.map(|it| it.span.1 + ms(50)) >= half_time
}

fn is_retrying(lease: &Lease) -> bool {
    let last_save = lease.done(Subject::State).next_back();
    last_save.is_some_and(|it| it.outcome != Outcome::Succeeded)
}

/// Limits what a crash at any moment would lose. Once a change is unsaved, further ones are admitted for at most one interval, plus
/// the time for which the next save may fail or hang. After that, a job gets one guard per interval. No plan has so many shares that a save must wait for its turn.
fn find_large_loss(
    timeline: &Timeline,
    plan: &Plan,
    id: &LeaseId,
    lease: &Lease,
) -> Option<Violation> {
    let interval = plan.features.save_interval();
    let admissions =
        (lease.writes.iter().map(|it| it.0)).filter(|at| !lease.late_accesses.contains(at));
    admissions.filter(|at| *at < lease.open().1).find_map(|at| {
        let mut saves = lease.done(Subject::State).filter(|it| it.span.1 <= at);
        let mut has_failed = false;
        let saved = saves.rfind(|it| {
            has_failed |= it.outcome == Outcome::Failed && it.span.1 < at;
            it.outcome == Outcome::Succeeded
        });
        let saved = saved.map_or(Span::default(), |it| it.span);
        let first = lease.writes.iter().find(|it| it.1 > saved.0)?.1;
        let grace = match has_failed {
            true => GRACE,
            false => SAVE_TIME.max(timeline.lives[&id.0].drain_timeout),
        };
        let since = first.max(saved.1);
        (since < at && timeline.awake(id.0, Span(since, at)) > interval + grace + ms(10)).then(
            || {
                let text = format!(
                    "{id:?} admitted a change at {at:?}, and had not saved that of {first:?}"
                );
                Violation::new(Safety::LargeLoss, text)
            },
        )
    })
}

/// The times in which requests may wait because the saves of this lease fail or hang.
pub(crate) fn overdue_times(timeline: &Timeline, id: &LeaseId, lease: &Lease) -> Vec<Span> {
    let is_success = |it: &Done| it.outcome == Outcome::Succeeded;
    // If the last state of this share was dropped unsaved, the next one must be saved first.
    let own = timeline
        .leases
        .range(..*id)
        .filter(|it| (it.0.0, it.0.1) == (id.0, id.1));
    let last_save = own.flat_map(|it| it.1.done(Subject::State)).next_back();
    let mut trial = lease
        .loaded_at()
        .filter(|_| last_save.is_some_and(|it| !is_success(it)));
    let saves = Vec::from_iter(lease.done(Subject::State));
    let times = saves.split_inclusive(|it| is_success(it)).map(|attempts| {
        let began = attempts[0].span.0;
        let failure = attempts.iter().find(|it| it.outcome == Outcome::Failed);
        let grace = failure.map_or(SAVE_TIME, |it| (it.span.1 - began).clamp(GRACE, SAVE_TIME));
        let success = attempts.last().filter(|it| is_success(it));
        let since = trial.take().unwrap_or(began + grace);
        Span(since, success.map_or(lease.span.1, |it| it.span.1))
    });
    times.filter(|it| it.0 < it.1).collect()
}

/// Until a handover begins, a save begins within one interval of each change, or of the end of the save that was running then.
fn find_missed_save(
    timeline: &Timeline,
    plan: &Plan,
    id: &LeaseId,
    lease: &Lease,
) -> Option<Violation> {
    let saves = || lease.done(Subject::State).map(|it| it.span);
    let mut pauses = lease.writes.iter().map(|&Span(_, at)| {
        let since = saves().rfind(|it| it.0 < at).map_or(at, |it| it.1.max(at));
        let next = saves()
            .find(|it| it.0 >= at)
            .map_or(Duration::MAX, |it| it.0);
        Span(since, next.min(lease.open().1))
    });
    let limit = plan.features.save_interval() + ms(10);
    let pause = pauses.find(|it| it.0 < it.1 && timeline.awake(id.0, *it) > limit)?;
    let text = format!("{id:?} saved nothing in {pause:?}");
    Some(Violation::new(Safety::MissedSave, text))
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_stop_tries_a_last_save_although_a_periodic_one_hangs() {
    let features = Features {
        job: QUICK,
        leader_requests: QUICK,
        state: QUICK,
        saves: Some(Work::Hanging),
        ..Features::default()
    };
    let stop = |seed| {
        let events = [
            (55, Event::Restart(Target::Leader)),
            (40, Event::Restart(Target::Leader)),
        ];
        let ledger = crate::check(&Plan {
            seed,
            ..plan(features.clone(), &events)
        });
        ledger.history().contains("cancelled a periodic save")
    };
    assert!((1..4).map(stop).filter(|it| *it).count() > 0);
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_crash_loses_little_whether_the_saves_work_or_fail_or_hang() {
    for saves in [Work::Quick, Work::Broken, Work::Hanging] {
        let features = Features {
            job: QUICK,
            leader_requests: QUICK,
            state: QUICK,
            saves: Some(saves),
            jobs_use_state: true,
            ..Features::default()
        };
        let ledger = crate::check(&Plan {
            seed: 1,
            ..plan(features, &[(55, Event::Kill(Target::Leader, SECOND))])
        });
        let history = ledger.history();
        assert_eq!(ledger.losses().len(), 1, "{history}");
        let has_held = history.contains("until the state has been saved");
        assert_eq!(has_held, saves != Work::Quick, "{saves:?}\n{history}");
    }
}
