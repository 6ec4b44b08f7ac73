//! Evaluates `examples/service/alerts.yml` with Prometheus's `promtool`, on 20 minutes of samples from three nodes.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use support::folder::Folder;

/// Each line has the nodes, a metric, and one sample per minute. In promtool's notation, `1x20` is a constant, `0+2x20` rises by 2
/// per minute, and `stale` ends a series, as a failed scrape does.
const HEALTHY: &str = "
    a is_leader 1x20
    bc is_leader 0x20
    a lease_seconds 0.4x20
    bc lease_seconds 0x20
    abc leader_changes_total 1x20
    abc term 7x20
    abc voters 3x20
    abc connected_peers 2x20
    abc promise_seconds 0.5x20
    abc jobs_returned 0x20
    abc job_failures_total,reason='error' 0x20
    abc job_failures_total,reason='timeout' 0x20
    abc certificate_expiry_seconds 2592000-60x20
    abc outage_remaining_seconds 0x20
    abc schedule_next_run_timestamp_seconds,name='mail' 60+60x20
    ab shares_owned 7x20
    c shares_owned 6x20
    abc log_lag_entries 3x20
    abc log_differing_replicas 0x20
    abc log_snapshot_failures 0x20";

/// A situation, all alerts that fire at any time, and the series that differ from the healthy ones.
#[rustfmt::skip]
const CASES: [(&str, &str, &str); 23] = [
    ("a healthy cluster", "", ""),
    ("a register, whose followers have fewer connections", "", "abc voters 0x20; bc connected_peers 1x20"),
    ("a restart of the leader", "", "a is_leader 1x4 0x15; b is_leader 0x5 1x14; abc term 7x5 8x14; bc connected_peers 2x4 1 2x14"),
    ("one failed run and a brief lag", "", "a job_failures_total,reason='error' 0x9 1x10; b log_lag_entries 0x9 5000 5000 0x8"),
    ("one node is killed", "PeerUnreachable", "c connected_peers 2x9 stale; c is_leader 0x9 stale; ab connected_peers 2x9 1x10"),
    ("two nodes are killed", "NoLeader PeerUnreachable",
        "ab connected_peers 2x9 stale; ab term 7x9 stale; a is_leader 1x9 stale; b is_leader 0x9 stale; c connected_peers 2x9 0x10"),
    ("no node reports its role", "NoLeader", "a is_leader 1x9 stale; bc is_leader 0x9 stale"),
    ("the nodes follow a stand-in, which holds no lease", "NoLeader",
        "a is_leader 1x9 0x10; a lease_seconds 0.4x9 0x10; abc term 7x9 8x10; bc leader_changes_total 1x9 2x10"),
    ("two leaders", "SeveralLeaders", "b is_leader 0x9 1x10"),
    ("a failing job moves between the nodes", "JobFailing", "abc job_failures_total,reason='error' 0x9 2x10"),
    ("a job has returned", "JobFailing", "a jobs_returned 0x9 1x10"),
    ("a job has timed out", "JobTimedOut", "a job_failures_total,reason='timeout' 0x9 1x10"),
    ("an election every minute", "JobRestarting", "abc term 7+1x20"),
    ("a stall", "SlowFailover", "abc promise_seconds 0.5x9 8 0.5x9"),
    ("an isolated node in a peer list", "Isolated PeerUnreachable", "c connected_peers 0x20; ab connected_peers 1x20"),
    ("an isolated replica with a register", "Isolated", "abc voters 0x20; c connected_peers 0x20"),
    ("a certificate is not renewed", "CertificateExpiring", "b certificate_expiry_seconds 1210000-60x20"),
    ("an outage has just begun", "RegisterUnreachable", "a outage_remaining_seconds 0x19 12"),
    ("a stuck schedule", "ScheduleOverdue", "abc schedule_next_run_timestamp_seconds,name='mail' 60x20"),
    ("a lost share", "ShareUnowned", "c shares_owned 6x9 5x10"),
    ("a lagging node", "StateOutOfSync", "c log_lag_entries 0+500x20"),
    ("differing states", "StateOutOfSync", "a log_differing_replicas 0x9 1x10"),
    ("failing snapshots", "SnapshotFailing", "b log_snapshot_failures 0x9 1+1x10"),
];

fn input_series(changes: &str) -> Vec<Value> {
    let mut all = BTreeMap::new();
    let lines = HEALTHY.lines().chain(changes.split(';')).map(str::trim);
    for (nodes, rest) in lines.filter_map(|line| line.split_once(' ')) {
        let (metric, values) = rest.split_once(' ').expect("samples");
        let (name, label) = metric.split_once(',').unwrap_or((metric, ""));
        for node in nodes.chars() {
            let series = format!("streamraft_{name}{{service='orders',instance='{node}',{label}}}");
            all.insert(series, values);
        }
    }
    let entry = |(series, values)| json!({ "series": series, "values": values });
    all.into_iter().map(entry).collect()
}

fn test_group((name, alerts, changes): (&str, &str, &str)) -> Value {
    let labels = |alert| format!("{{alertname='Streamraft{alert}',service='orders'}}");
    let sample = |alert| json!({ "labels": labels(alert), "value": 1 });
    json!({
        "name": name,
        "interval": "1m",
        "input_series": input_series(changes),
        "promql_expr_test": [{
            "expr": "max by (alertname, service) (max_over_time(ALERTS{alertstate='firing'}[1h]))",
            "eval_time": "20m",
            "exp_samples": alerts.split_whitespace().map(sample).collect::<Vec<_>>(),
        }],
    })
}

#[test]
fn each_alert_fires_for_its_fault_and_none_on_a_healthy_cluster() {
    let rules = support::root().join("examples/service/alerts.yml");
    let text = fs::read_to_string(&rules).expect("a file");
    for (_, alert) in text
        .lines()
        .filter_map(|it| it.split_once("alert: Streamraft"))
    {
        let is_tested = CASES.iter().any(|(_, alerts, _)| *alerts == alert);
        assert!(is_tested, "no case fires only {alert}");
    }

    let folder = Folder::new();
    let tests = json!({ "rule_files": [rules], "tests": CASES.map(test_group) });
    fs::write(folder.join("tests.json"), tests.to_string()).expect("a disk");
    let mut promtool = Command::new("promtool");
    promtool.args(["test", "rules", "tests.json"]);
    let Ok(output) = promtool.current_dir(&*folder).output() else {
        return support::skip("promtool", "`apt-get install prometheus` installs it");
    };
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    assert!(output.status.success(), "{said}");
}
