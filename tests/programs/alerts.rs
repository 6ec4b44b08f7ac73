//! Evaluates `examples/service/alerts.yml` with Prometheus's `promtool`, on 20 minutes of samples from three nodes,
//! and lints the metrics of a running node.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::future::pending;
use std::path::PathBuf;
use std::process::Command;

use metrics_exporter_prometheus::PrometheusBuilder;
use serde_json::{Value, json};
use streamraft::ReplicaConfig;
use streamraft::replicated::{Replicated, StateMachine};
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
    abc log_stuck_followers 0x20
    abc log_snapshot_failures 0x20";

/// A situation, all alerts that fire at any time, and the series that differ from the healthy ones.
#[rustfmt::skip]
const CASES: [(&str, &str, &str); 29] = [
    ("a healthy cluster", "", ""),
    ("a register, whose followers have fewer connections", "", "abc voters 0x20; bc connected_peers 1x20"),
    ("a restart of the leader", "", "a is_leader 1x4 0x15; b is_leader 0x5 1x14; abc term 7x5 8x14; bc connected_peers 2x4 1 2x14"),
    ("one failed run and a brief lag", "", "a job_failures_total,reason='error' 0x9 1x10; b log_lag_entries 0x9 5000 5000 0x8"),
    ("one node is killed", "PeerUnreachable", "c connected_peers 2x9 stale; c is_leader 0x9 stale; ab connected_peers 2x9 1x10"),
    ("a peer in a crash loop", "PeerUnreachable", "ab connected_peers 2x4 1x2 2 1x2 2 1x2 2 1x2 2"),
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
    ("a stall", "", "abc promise_seconds 0.5x9 8 0.5x9"),
    ("a stall that two scrapes see", "", "abc promise_seconds 0.5x9 8 4 0.5x8"),
    ("a stall every three minutes", "SlowFailover", "abc promise_seconds 0.5x9 8 0.5 0.5 8 0.5 0.5 8 0.5x3"),
    ("an overloaded host", "SlowFailover", "abc promise_seconds 0.5x9 4x2 0.5x7"),
    ("an isolated node in a peer list", "Isolated PeerUnreachable", "c connected_peers 0x20; ab connected_peers 1x20"),
    ("an isolated replica with a register", "Isolated", "abc voters 0x20; c connected_peers 0x20"),
    ("a certificate is not renewed", "CertificateExpiring", "b certificate_expiry_seconds 1210000-60x20"),
    ("an outage has just begun", "RegisterUnreachable", "a outage_remaining_seconds 0x19 12"),
    ("a stuck schedule", "ScheduleOverdue", "abc schedule_next_run_timestamp_seconds,name='mail' 60x20"),
    ("a lost share", "ShareUnowned", "c shares_owned 6x9 5x10"),
    ("a share keeps losing its owner", "ShareUnowned", "c shares_owned 6x4 5x3 6 5x3 6 5x3 6 5"),
    ("a lagging node", "StateOutOfSync", "c log_lag_entries 0+500x20"),
    ("differing states", "StateOutOfSync", "a log_differing_replicas 0x9 1x10"),
    ("a stuck follower that lacks a few entries", "FollowerStuck", "a log_stuck_followers 0x9 1x10"),
    ("failing snapshots", "SnapshotFailing", "b log_snapshot_failures 0x9 1+1x10"),
];

/// The samples of a service in one namespace, with one entry for each series. An empty name is the same as no label.
fn input_series(namespace: &str, lines: &str) -> Vec<Value> {
    let mut all = BTreeMap::new();
    let lines = lines.split([';', '\n']).map(str::trim);
    for (nodes, rest) in lines.filter_map(|line| line.split_once(' ')) {
        let (metric, values) = rest.split_once(' ').expect("samples");
        let (name, label) = metric.split_once(',').unwrap_or((metric, ""));
        for node in nodes.chars() {
            let labels = format!("namespace='{namespace}',service='orders',instance='{node}'");
            all.insert(format!("streamraft_{name}{{{labels},{label}}}"), values);
        }
    }
    let entry = |(series, values)| json!({ "series": series, "values": values });
    all.into_iter().map(entry).collect()
}

/// Expects that exactly these alerts fire at some time, and that they all name this namespace.
fn test_group(
    name: &str,
    interval: &str,
    series: &[Value],
    alerts: &str,
    namespace: &str,
) -> Value {
    let labels = format!("service='orders',namespace='{namespace}'");
    let labels = labels.trim_end_matches(",namespace=''");
    let sample =
        |it| json!({ "labels": format!("{{alertname='Streamraft{it}',{labels}}}"), "value": 1 });
    let names = match namespace {
        "" => "alertname, service",
        _ => "alertname, service, namespace",
    };
    json!({
        "name": name,
        "interval": interval,
        "input_series": series,
        "promql_expr_test": [{
            "expr": format!("max by ({names}) (max_over_time(ALERTS{{alertstate='firing'}}[1h]))"),
            "eval_time": "20m",
            "exp_samples": alerts.split_whitespace().map(sample).collect::<Vec<_>>(),
        }],
    })
}

fn rules() -> PathBuf {
    support::root().join("examples/service/alerts.yml")
}

/// Runs `promtool` with this text as its input, which it can also read as the file `input`.
fn promtool(arguments: &[&str], input: &str) {
    let folder = Folder::new();
    fs::write(folder.join("input"), input).expect("a disk");
    let mut promtool = Command::new("promtool");
    promtool.stdin(File::open(folder.join("input")).expect("a file"));
    let Ok(output) = promtool.args(arguments).current_dir(&*folder).output() else {
        return support::skip("promtool", "`apt-get install prometheus` installs it");
    };
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    assert!(output.status.success(), "{said}");
}

fn evaluate(interval: &str, groups: &[Value]) {
    let tests =
        json!({ "rule_files": [rules()], "evaluation_interval": interval, "tests": groups });
    promtool(&["test", "rules", "input"], &tests.to_string());
}

#[test]
fn each_alert_fires_for_its_fault_and_none_on_a_healthy_cluster() {
    let text = fs::read_to_string(rules()).expect("a file");
    for (_, alert) in text
        .lines()
        .filter_map(|it| it.split_once("alert: Streamraft"))
    {
        let is_tested = CASES.iter().any(|(_, alerts, _)| *alerts == alert);
        assert!(is_tested, "no case fires only {alert}");
    }
    let groups = CASES.map(|(name, alerts, changes)| {
        let series = input_series("", &format!("{HEALTHY};{changes}"));
        test_group(name, "1m", &series, alerts, "")
    });
    evaluate("1m", &groups);
}

#[test]
fn another_namespace_neither_hides_nor_causes_an_alert() {
    // Terms come from wall-clock time, so those of a newer cluster are higher.
    let staging = input_series("staging", &format!("{HEALTHY}; abc term 900x20"));
    let beside_staging = |name, alerts, lines: &str| {
        let series = [input_series("production", lines), staging.clone()].concat();
        test_group(name, "1m", &series, alerts, "production")
    };
    let faults =
        CASES.map(|(name, alerts, it)| beside_staging(name, alerts, &format!("{HEALTHY};{it}")));
    let alone = "a is_leader 1x20; a term 7x20; a voters 1x20; a connected_peers 0x20";
    let others = [
        beside_staging("a single node", "", alone),
        beside_staging("a namespace has never reported", "NoLeader", ""),
    ];
    evaluate("1m", &[&faults[..], &others].concat());
}

/// The samples, 15 s apart, while the nodes restart in this order, one per `period` of samples. Each node misses four scrapes. It
/// leads when it is stopped, which causes the most elections.
fn rollouts(order: &str, period: usize) -> String {
    const FIRST: usize = 20;
    let order: Vec<char> = order.chars().collect();
    let mut lines = BTreeMap::<_, String>::new();
    for sample in 0..=80_usize {
        let stopped = sample.checked_sub(FIRST).map_or(0, |it| it / period + 1);
        let is_between = stopped == 0 || (sample - FIRST) % period >= 4;
        let down = (!is_between).then(|| order.get(stopped - 1)).flatten();
        let mut successors = order.iter().cycle().skip(stopped.min(order.len()));
        let leader = successors.find(|it| Some(*it) != down);
        for node in ['a', 'b', 'c'] {
            for (metric, value) in [
                ("is_leader", usize::from(leader == Some(&node))),
                ("term", 7 + stopped.min(order.len())),
                ("voters", 3),
                ("connected_peers", 2 - usize::from(down.is_some())),
                // A node that has restarted gets its shares back before it is scraped again.
                ("shares_owned", 7),
            ] {
                let line = lines.entry(format!("{node} {metric}")).or_default();
                *line += &match down == Some(&node) {
                    true => " stale".to_owned(),
                    false => format!(" {value}"),
                };
            }
        }
    }
    let lines = lines.into_iter().map(|(series, values)| series + &values);
    lines.collect::<Vec<_>>().join(";")
}

#[test]
fn two_rollouts_within_ten_minutes_fire_nothing() {
    let plans = [("cbacba", 4), ("abccba", 4), ("cbacba", 5), ("cbacba", 6)];
    let groups = plans.map(|(order, period)| {
        let series = input_series("production", &rollouts(order, period));
        test_group(&format!("{order}, {period}"), "15s", &series, "", "")
    });
    evaluate("15s", &groups);
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Empty;

impl StateMachine for Empty {
    type Command = ();
    type Answer = ();

    fn apply(&mut self, (): (), _rules: u32) {}
}

#[tokio::test]
async fn promtool_accepts_the_metrics_of_a_running_node() {
    let folder = Folder::new();
    let config = ReplicaConfig::new("orders", ["a=127.0.0.1:1"], &*folder).new_cluster("always");
    let node = Replicated::<Empty>::new(config.id("a").listen("127.0.0.1:0")).expect("a node");
    // A program may install its recorder after it has created its node.
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let leads = support::until_async(support::PATIENCE, async || {
        let text = recorder.handle().render();
        match text.contains("streamraft_is_leader{service=\"orders\"} 1") {
            true => Ok(text),
            false => Err(text),
        }
    });
    tokio::select! {
        ended = node.run(pending::<()>(), pending::<()>()) => panic!("{ended:?}"),
        text = leads => promtool(&["check", "metrics"], &text),
    }
}
