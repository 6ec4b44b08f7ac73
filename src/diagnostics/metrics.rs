//! The metrics of an election, for the `metrics` facade. Replicas and bare nodes share them, and `src/replica.md` lists them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use metrics::{Label, counter, gauge, histogram};

use crate::diagnostics::help::describe_metrics;
use crate::runtime::clock::now;
use crate::types::id::Id;
use crate::types::state::{NodeState, Stats};

/// How often the gauges are set while nothing changes.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1);

/// The label that keeps two services in one process from overwriting each other's values.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServiceLabel(pub(crate) Arc<str>);

impl ServiceLabel {
    pub(crate) fn labels(&self) -> Vec<Label> {
        vec![Label::new("service", Arc::clone(&self.0))]
    }

    pub(crate) fn with_reason(&self, reason: &'static str) -> Vec<Label> {
        let mut labels = self.labels();
        labels.push(Label::new("reason", reason));
        labels
    }

    pub(crate) fn set_dropped(&self, reason: &'static str, count: u64) {
        let labels = self.with_reason(reason);
        counter!("streamraft_dropped_messages_total", labels).absolute(count);
    }
}

#[derive(Debug)]
pub(crate) struct ElectionReporter<I> {
    service: ServiceLabel,
    promise: Duration,
    leader: Option<I>,
    /// Since when this node has known no leader.
    leaderless_since: Option<Instant>,
    lease: Option<Instant>,
    /// When the gauges are set next.
    due: Instant,
}

impl<I> ElectionReporter<I> {
    pub(crate) fn new(service: ServiceLabel) -> Self {
        let now = now();
        Self {
            service,
            promise: Duration::ZERO,
            leader: None,
            leaderless_since: Some(now),
            lease: None,
            due: now,
        }
    }

    pub(crate) fn service(&self) -> &ServiceLabel {
        &self.service
    }

    pub(crate) fn due(&self) -> Instant {
        self.due
    }

    /// Makes the next report set the gauges.
    pub(crate) fn make_due(&mut self) {
        self.due = now();
    }

    /// Shows the time left on this node's lease. `None`: the node does not lead.
    pub(crate) fn set_lease(&self, left: Option<Duration>) {
        gauge!("streamraft_is_leader", self.labels()).set(u8::from(left.is_some()));
        gauge!("streamraft_lease_seconds", self.labels()).set(left.unwrap_or_default());
    }

    fn labels(&self) -> Vec<Label> {
        self.service.labels()
    }
}

impl<I: Id> ElectionReporter<I> {
    /// `promise` is how long the next leader would wait now, and `lease_span` how long a lease lasts after its heartbeat was sent.
    /// The lease of `state` is shown only if `may_lead` holds.
    ///
    /// Returns whether the gauges were due.
    pub(crate) fn report(
        &mut self,
        state: &NodeState<I>,
        may_lead: bool,
        (promise, lease_span): (Duration, Duration),
        stats: &Stats,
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
            let lease = self.lease.filter(|_| may_lead && state.leads_at(now));
            self.set_lease(lease.map(|end| end.saturating_duration_since(now)));
            self.set_gauges(state, stats);
        }
        is_due
    }

    /// Records a change of the leader. Returns whether there was one.
    fn report_leader(&mut self, state: &NodeState<I>, now: Instant) -> bool {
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

    fn set_gauges(&self, state: &NodeState<I>, stats: &Stats) {
        describe_metrics();
        gauge!("streamraft_promise_seconds", self.labels()).set(self.promise);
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
            self.service.set_dropped(reason, count);
        }
    }
}
