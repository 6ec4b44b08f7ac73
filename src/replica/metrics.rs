//! The metrics of a replica, for the `metrics` facade: those of its election, mesh and jobs, and those that only a replica has.
//! `src/replica.md` lists them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use metrics::{Label, counter, gauge, histogram};

use crate::diagnostics::help::describe_metrics;
use crate::diagnostics::metrics::ElectionReporter;
use crate::leadership::reports::Jobs;
use crate::register_election::{Election, ReplicaId};
use crate::runtime::clock::now;
use crate::transport::Mesh;
use crate::types::id::{Id, NodeId};
use crate::types::message::Payload;
use crate::types::state::{NodeState, Stats};

#[derive(Debug)]
pub(crate) struct Reporter {
    jobs: Arc<Jobs>,
    election: ElectionReporter<NodeId>,
    /// When the job stops, during an outage of the register.
    pub(super) outage_deadline: Option<Instant>,
}

impl Reporter {
    pub(super) fn new(jobs: &Arc<Jobs>) -> Self {
        Self {
            jobs: Arc::clone(jobs),
            election: ElectionReporter::new(jobs.label.get().cloned().unwrap_or_default()),
            outage_deadline: None,
        }
    }

    /// Returns whether the gauges were due. See [`ElectionReporter::report`].
    pub(crate) fn report<I: Id, M: Payload>(
        &mut self,
        state: &NodeState,
        promise: (Duration, Duration),
        stats: &Stats,
        mesh: &Mesh<I, M>,
    ) -> bool {
        if !self.election.report(state, true, promise, stats) {
            return false;
        }
        let left = self
            .outage_deadline
            .map(|at| at.saturating_duration_since(now()));
        gauge!("streamraft_outage_remaining_seconds", self.labels()).set(left.unwrap_or_default());
        let held = Arc::strong_count(&self.jobs.serving().held_states) - 1;
        gauge!("streamraft_states_held", self.labels()).set(held as f64);
        mesh.report_connections(self.election.service());
        self.jobs.report_metrics();
        true
    }

    pub(crate) fn labels(&self) -> Vec<Label> {
        labels(&self.jobs)
    }
}

#[derive(Debug)]
pub(super) struct ShareReporter {
    labels: Vec<Label>,
    /// How many shares this replica owns, and how many have no owner, which only the leader knows.
    counts: Option<(usize, Option<usize>)>,
}

impl ShareReporter {
    pub(super) fn new(jobs: &Jobs) -> Self {
        Self {
            labels: labels(jobs),
            counts: None,
        }
    }

    pub(super) fn report(&mut self, election: &mut Election<ReplicaId>) {
        let (owned, free) = (election.shares().count(), election.free_shares());
        let (gaps, labels) = (election.take_share_gaps(), || self.labels.clone());
        let has_changed = self.counts.replace((owned, free)) != Some((owned, free));
        if has_changed {
            describe_metrics();
            gauge!("streamraft_shares_owned", labels()).set(owned as f64);
            gauge!("streamraft_shares_free", labels()).set(free.unwrap_or(0) as f64);
        }
        if has_changed || !gaps.is_empty() {
            // Also adds 0, because a graph misses the first step of a counter that did not exist before.
            let moves = gaps.iter().filter(|(_, has_moved)| *has_moved).count();
            counter!("streamraft_share_moves_total", labels()).increment(moves as u64);
            let times = histogram!("streamraft_share_free_seconds", labels());
            gaps.iter().for_each(|(time, _)| times.record(*time));
        }
    }
}

/// Sets the gauges of a schedule from its times in milliseconds since 1970. `due` is `None` while the schedule is paused.
pub(super) fn report_schedule(
    jobs: &Jobs,
    name: &Arc<str>,
    due: Option<u64>,
    succeeded_at: Option<u64>,
) {
    describe_metrics();
    let mut labels = labels(jobs);
    labels.push(Label::new("name", Arc::clone(name)));
    let seconds = |time: u64| time as f64 / 1_000.0;
    gauge!(
        "streamraft_schedule_next_run_timestamp_seconds",
        labels.clone()
    )
    .set(due.map_or(f64::INFINITY, seconds));
    if let Some(time) = succeeded_at {
        gauge!("streamraft_schedule_last_success_timestamp_seconds", labels).set(seconds(time));
    }
}

fn labels(jobs: &Jobs) -> Vec<Label> {
    jobs.label.get().cloned().unwrap_or_default().labels()
}
