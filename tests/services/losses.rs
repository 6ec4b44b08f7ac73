//! The promises about state: when it is saved, and which acknowledged writes may be lost. No log line excuses anything here.

use std::time::Duration;

use crate::application::SAVE_INTERVAL;
use crate::ledger::Subject;
use crate::plan::Plan;
use crate::rules::{Safety, Violation};
use crate::timeline::{Key, Lease, LeaseId, Outcome, Span, Timeline, ms};

/// The longest pause before a failed save is retried.
const MAX_RETRY_PAUSE: Duration = ms(2_010);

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
        if plan.is_gentle() || !is_excused(timeline, lease, loss) {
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
    for (id, lease) in &timeline.leases {
        if plan.features.saves_periodically {
            found.extend(find_missed_save(timeline, id, lease));
        }
    }
    found
}

/// A killed or stalled replica loses what it has not saved, which [`find_missed_save`] limits. Any other replica must have tried to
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
            has_saved_early || idle(half_time) <= MAX_RETRY_PAUSE && is_retrying(lease)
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

/// With `save_every`, each save begins within one interval of the last one, until a handover begins.
fn find_missed_save(timeline: &Timeline, id: &LeaseId, lease: &Lease) -> Option<Violation> {
    let serving = Span(lease.loaded_at()?, lease.open().1);
    let pauses = serving.without(lease.done(Subject::State).map(|it| it.span));
    let is_long = |it: &Span| timeline.awake(id.0, *it) > SAVE_INTERVAL + ms(10);
    let pause = pauses.into_iter().find(is_long)?;
    let text = format!("{id:?} saved nothing in {pause:?}");
    Some(Violation::new(Safety::MissedSave, text))
}
