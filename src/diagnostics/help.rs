//! The help texts of all metrics. `src/replica.md` describes the metrics in full.

use metrics::{describe_counter, describe_gauge, describe_histogram};

enum Kind {
    Counter,
    Gauge,
    Histogram,
}

#[rustfmt::skip]
const METRICS: &[(Kind, &str, &str)] = &[
    (Kind::Gauge, "streamraft_is_leader", "1 if this node holds the lease, and otherwise 0."),
    (Kind::Gauge, "streamraft_term", "The current term, which is also the fencing token."),
    (Kind::Gauge, "streamraft_lease_seconds", "The time remaining on the leader's lease."),
    (Kind::Gauge, "streamraft_promise_seconds", "How long the other nodes would wait if the leader failed now."),
    (Kind::Gauge, "streamraft_outage_remaining_seconds", "During a register outage, the time left until the job stops."),
    (Kind::Counter, "streamraft_leader_changes_total", "The leader changes that this node has seen."),
    (Kind::Histogram, "streamraft_leaderless_seconds", "The periods without a leader."),
    (Kind::Histogram, "streamraft_heartbeat_seconds", "The time for all standbys, or a Raft majority, to answer a heartbeat."),
    (Kind::Gauge, "streamraft_jobs_returned", "The jobs that this node leads without, because they have returned, have panicked in `each`, or have dropped their stream of terms."),
    (Kind::Counter, "streamraft_job_failures_total", "Failed job runs, by reason."),
    (Kind::Gauge, "streamraft_schedule_next_run_timestamp_seconds", "When the oldest unfinished run of a schedule is or was due."),
    (Kind::Gauge, "streamraft_schedule_last_success_timestamp_seconds", "The time of a schedule's last successful run."),
    (Kind::Gauge, "streamraft_shares_owned", "The shares that this replica owns."),
    (Kind::Gauge, "streamraft_shares_free", "On the leader, the shares without an owner."),
    (Kind::Counter, "streamraft_share_moves_total", "How often shares have changed owner while this replica was the leader."),
    (Kind::Histogram, "streamraft_share_free_seconds", "How long a share had no owner."),
    (Kind::Gauge, "streamraft_states_held", "The states in memory whose requests wait because their saves fail or hang."),
    (Kind::Gauge, "streamraft_log_commit_index", "The last log entry on this node that is committed."),
    (Kind::Gauge, "streamraft_log_applied_index", "The last log entry that this node has applied to its state."),
    (Kind::Gauge, "streamraft_log_lag_entries", "The committed entries that this node has heard of, but not applied yet."),
    (Kind::Gauge, "streamraft_log_differing_replicas", "On the leader, the replicas whose states differ."),
    (Kind::Gauge, "streamraft_log_stuck_followers", "On the leader, the followers that answer heartbeats, but store no new entries."),
    (Kind::Gauge, "streamraft_log_snapshot_failures", "The snapshots in a row that have failed on this node."),
    (Kind::Gauge, "streamraft_voters", "The voters in the peer list, including a witness."),
    (Kind::Gauge, "streamraft_connected_peers", "The peers with which this node has a connection."),
    (Kind::Gauge, "streamraft_certificate_expiry_seconds", "The time until this node's certificate, or an intermediate CA that it needs, expires."),
    (Kind::Counter, "streamraft_dropped_messages_total", "Discarded messages, by reason."),
    (Kind::Counter, "streamraft_refused_connections_total", "Refused connections."),
];

/// Passes the help texts to the recorder. Each report repeats this, because a program can install its recorder at any time.
#[cold]
pub(crate) fn describe_metrics() {
    for (kind, name, help) in METRICS {
        match kind {
            Kind::Counter => describe_counter!(*name, *help),
            Kind::Gauge => describe_gauge!(*name, *help),
            Kind::Histogram => describe_histogram!(*name, *help),
        }
    }
}
