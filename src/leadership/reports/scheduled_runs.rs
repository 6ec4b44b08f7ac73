//! [`ScheduledRuns`]: keeps a failing job from cutting off the scheduled runs of the same leader.
//!
//! All jobs of a leader share one token, and a job that has failed needs a new one. Other jobs simply restart. A scheduled run cannot:
//! it would be lost, or begin again and again without ever finishing.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::Instant;

/// A run that takes less than this is brief.
pub(crate) const BRIEF_RUN: std::time::Duration = std::time::Duration::from_secs(10);

#[derive(Debug)]
struct Run {
    name: Arc<str>,
    began: Instant,
    /// Nobody would repeat the run if it were cut off.
    is_at_most_once: bool,
}

#[derive(Debug, Default)]
struct State {
    /// The runs in progress, the oldest first.
    running: BTreeMap<u64, Run>,
    next: u64,
    /// How many jobs keep new runs from beginning.
    blockers: usize,
}

#[derive(Debug, Default)]
pub(crate) struct ScheduledRuns(watch::Sender<State>);

impl ScheduledRuns {
    /// Counts a run as in progress until the result is dropped. `None`: it must not begin, because the token is about to end.
    pub(crate) fn begin(
        &self,
        name: &Arc<str>,
        is_brief: bool,
        is_at_most_once: bool,
    ) -> Option<InProgress<'_>> {
        let mut begun = None;
        self.0.send_if_modified(|state| {
            // While a failing job has to wait for a long run anyway, brief runs cost it little.
            let is_long = |run: &Run| run.began.elapsed() >= BRIEF_RUN;
            if state.blockers == 0 || is_brief && state.running.values().next().is_some_and(is_long)
            {
                let run = Run {
                    name: Arc::clone(name),
                    began: Instant::now(),
                    is_at_most_once,
                };
                state.running.insert(state.next, run);
                begun = Some(state.next);
                state.next += 1;
            }
            false
        });
        begun.map(|number| InProgress(self, number))
    }

    /// The name of the oldest run in progress.
    pub(crate) fn oldest(&self) -> Option<Arc<str>> {
        let state = self.0.borrow();
        state.running.values().next().map(|it| Arc::clone(&it.name))
    }

    pub(crate) fn has_at_most_once_run(&self) -> bool {
        self.0
            .borrow()
            .running
            .values()
            .any(|it| it.is_at_most_once)
    }

    /// Waits until no run is in progress. No run begins until the result is dropped.
    ///
    /// New runs may still begin while the present ones last, or one long run would hold up all other schedules. After that only
    /// brief ones may, or runs that overlap could keep the caller waiting forever.
    pub(crate) async fn block(&self) -> Blocked<'_> {
        let mut states = self.0.subscribe();
        let present = states.borrow().next;
        let have_ended = |it: &State| it.running.range(..present).next().is_none();
        let _ = states.wait_for(have_ended).await;
        self.0.send_modify(|state| state.blockers += 1);
        let blocked = Blocked(self);
        let _ = states.wait_for(|it| it.running.is_empty()).await;
        blocked
    }

    /// Waits until runs may begin.
    pub(crate) async fn unblocked(&self) {
        let _ = self.0.subscribe().wait_for(|it| it.blockers == 0).await;
    }
}

pub(crate) struct InProgress<'a>(&'a ScheduledRuns, u64);

impl Drop for InProgress<'_> {
    fn drop(&mut self) {
        (self.0.0).send_modify(|state| drop(state.running.remove(&self.1)));
    }
}

pub(crate) struct Blocked<'a>(&'a ScheduledRuns);

impl Drop for Blocked<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|state| state.blockers -= 1);
    }
}
