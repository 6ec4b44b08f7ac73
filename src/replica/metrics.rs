//! The metrics of a replica, for the `metrics` facade. The guide's page "Operate a service" lists them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use metrics::{Label, counter, gauge, histogram};

use crate::leadership::Jobs;
use crate::register_election::{Election, ReplicaId};
use crate::runtime::clock::now;
use crate::transport::Mesh;
use crate::types::id::{Id, NodeId};
use crate::types::message::Payload;
use crate::types::state::{NodeState, Stats};

/// How often the gauges are set while nothing changes.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Reporter {
    jobs: Arc<Jobs>,
    promise: Duration,
    leader: Option<NodeId>,
    /// Since when this replica has known no leader.
    leaderless_since: Option<Instant>,
    lease: Option<Instant>,
    /// When the job stops, during an outage of the register.
    pub(super) outage_deadline: Option<Instant>,
    /// When the gauges are set next.
    due: Instant,
}

impl Reporter {
    pub(super) fn new(jobs: &Arc<Jobs>) -> Self {
        let now = now();
        Self {
            jobs: Arc::clone(jobs),
            promise: Duration::ZERO,
            leader: None,
            leaderless_since: Some(now),
            lease: None,
            outage_deadline: None,
            due: now,
        }
    }

    /// `promise` is how long the next leader would wait now, and `lease_span` how long a lease lasts after its heartbeat was sent.
    ///
    /// Returns whether the gauges were due.
    pub(crate) fn report<I: Id, M: Payload>(
        &mut self,
        state: &NodeState,
        (promise, lease_span): (Duration, Duration),
        stats: &Stats,
        mesh: &Mesh<I, M>,
    ) -> bool {
        let now = now();
        if std::mem::replace(&mut self.promise, promise) != promise {
            self.due = now;
        }
        let has_changed = self.report_leader(state, now);
        if self.lease != state.lease() {
            self.lease = state.lease();
            // A lease ends one `lease_span` after its heartbeat was sent.
            let sent = self.lease.and_then(|end| end.checked_sub(lease_span));
            if let Some(sent) = sent {
                let round_trip = now.saturating_duration_since(sent);
                histogram!("streamraft_heartbeat_seconds", self.labels()).record(round_trip);
            }
        }
        let is_due = has_changed || now >= self.due;
        if is_due {
            self.due = now + INTERVAL;
            self.set_gauges(state, stats, now);
            gauge!("streamraft_promise_seconds", self.labels()).set(self.promise);
            self.set_connections(mesh);
            self.set_jobs();
        }
        is_due
    }

    /// Records a change of the leader. Returns whether there was one.
    fn report_leader(&mut self, state: &NodeState, now: Instant) -> bool {
        if state.leader() == self.leader.as_ref() {
            return false;
        }
        self.leader = state.leader().cloned();
        if self.leader.is_none() {
            self.leaderless_since.get_or_insert(now);
        } else {
            counter!("streamraft_leader_changes_total", self.labels()).increment(1);
            if let Some(since) = self.leaderless_since.take() {
                let time = now.saturating_duration_since(since);
                histogram!("streamraft_leaderless_seconds", self.labels()).record(time);
            }
        }
        true
    }

    fn set_gauges(&self, state: &NodeState, stats: &Stats, now: Instant) {
        let lease = state.lease().map(|end| end.saturating_duration_since(now));
        gauge!("streamraft_is_leader", self.labels()).set(u8::from(state.leads_at(now)));
        gauge!("streamraft_lease_seconds", self.labels()).set(lease.unwrap_or_default());
        let left = self
            .outage_deadline
            .map(|at| at.saturating_duration_since(now));
        gauge!("streamraft_outage_remaining_seconds", self.labels()).set(left.unwrap_or_default());
        gauge!("streamraft_term", self.labels()).set(state.term() as f64);
        gauge!("streamraft_voters", self.labels()).set(state.voters().len() as f64);
        for (reason, count) in [
            ("foreign_cluster", stats.foreign_cluster),
            ("strangers", stats.strangers),
            ("other_disks", stats.other_disks),
            ("malformed", stats.malformed),
            ("unsupported", stats.unsupported),
            ("conflicting", stats.conflicting),
            ("stale", stats.stale),
        ] {
            self.set_dropped(reason, count);
        }
    }

    fn set_connections<I: Id, M: Payload>(&self, mesh: &Mesh<I, M>) {
        gauge!("streamraft_connected_peers", self.labels()).set(mesh.connected().count() as f64);
        self.set_dropped("unroutable", mesh.stats().unroutable);
        self.set_dropped("not_sent", mesh.stats().not_sent);
        counter!("streamraft_refused_connections_total", self.labels())
            .absolute(mesh.stats().refused());
        #[cfg(feature = "tls")]
        if let Some(left) = mesh.certificate_expires_in() {
            gauge!("streamraft_certificate_expiry_seconds", self.labels()).set(left);
        }
    }

    fn set_jobs(&self) {
        let jobs = &self.jobs;
        gauge!("streamraft_jobs_returned", self.labels()).set(jobs.returned.load(Relaxed) as f64);
        jobs.count(None, None);
    }

    pub(crate) fn labels(&self) -> Vec<Label> {
        labels(&self.jobs)
    }

    fn set_dropped(&self, reason: &'static str, count: u64) {
        let mut labels = self.labels();
        labels.push(Label::new("reason", reason));
        counter!("streamraft_dropped_messages_total", labels).absolute(count);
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

/// Two services in one process must not overwrite each other's values.
fn labels(jobs: &Jobs) -> Vec<Label> {
    let service = jobs.service.clone().unwrap_or_default();
    vec![Label::new("service", service)]
}
