//! Commands that operators run with `kubectl` on the Deployment of the example `service`, and how often each changes
//! the leader.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::folder::Folder;
use support::kubernetes::Api;

use crate::deployment::{Deployment, PODS};
use crate::kubernetes::{LEASE, PATIENCE, kubectl};

/// All pods print to one file when a round of the job begins and ends, with its token. No other line may come between
/// the two.
fn check_that_no_two_led_at_one_time(output: &Path) {
    let output = fs::read_to_string(output).unwrap();
    let (mut running, mut done) = (None, 0);
    for line in output.lines() {
        if let Some(round) = line.strip_suffix(" ends") {
            assert_eq!(running.take(), Some(round), "{output}");
            done += 1;
        } else {
            running = line.strip_suffix(" begins");
        }
    }
    assert!(done > 0, "{output}");
}

/// Waits until all pods run and the leader knows them. Returns the leading pod and the number of leader changes so far.
fn settle(api: &Api, deployment: &mut Deployment<'_>) -> (String, u64) {
    let began = Instant::now();
    loop {
        let pods = deployment.act();
        let lease = api.ask("GET", LEASE, &Value::Null);
        let record = lease["metadata"]["annotations"]["streamraft/value"].as_str();
        let record: Value = record.map_or(Value::Null, |text| serde_json::from_str(text).unwrap());
        let members = record["members"].as_array().map(Vec::len);
        let holder = lease["spec"]["holderIdentity"].as_str().unwrap_or_default();
        if let Some((pod, _)) = holder.rsplit_once('.')
            && members.is_some()
            && members == pods.map(|pods| pods.min(4) - 1)
        {
            let changes = lease["spec"]["leaseTransitions"].as_u64();
            return (pod.to_owned(), changes.unwrap());
        }
        assert!(began.elapsed() < PATIENCE, "{lease}");
        thread::sleep(Duration::from_millis(20));
    }
}

/// Commands of operators, and how often each changes the leader.
const COMMANDS: [(&str, u64); 7] = [
    ("scale deployment orders --replicas=4", 0),
    ("delete pod LEADER", 1),
    // The two youngest pods are removed: the leader, and the pod that would lead next.
    ("scale deployment orders --replicas=2", 1),
    ("scale deployment orders --replicas=3", 0),
    ("rollout restart deployment orders", 1),
    ("drain MACHINE", 1),
    ("uncordon machine-1 machine-2", 0),
];

#[test]
fn an_operator_changes_the_leader_at_most_once() {
    let (api, folder) = (Api::start(), Folder::new());
    // An empty Lease states that there is no leader, so the first leader does not wait.
    api.ask("PUT", LEASE, &json!({}));
    let output = folder.join("output");
    let mut deployment = Deployment::new(&api, output.clone());
    let mut run = |command: &str| {
        let arguments: Vec<&str> = command.split(' ').collect();
        thread::scope(|scope| {
            let command = scope.spawn(|| kubectl(&api, &folder, &arguments));
            while !command.is_finished() {
                deployment.act();
                thread::sleep(Duration::from_millis(20));
            }
            command.join().unwrap()
        });
        settle(&api, &mut deployment)
    };
    let (mut leader, mut before) =
        run("apply --validate=false -f examples/service/deployment.yaml");
    // On a busy machine, a delay can also cost a replica its leadership. So each command has several tries.
    let mut unproven = COMMANDS.to_vec();
    for _ in 0..5 {
        for (command, cost) in COMMANDS {
            let pod = api.ask("GET", &format!("{PODS}/{leader}"), &Value::Null);
            let machine = pod["spec"]["nodeName"].as_str().unwrap();
            let typed = command
                .replace("LEADER", &leader)
                .replace("MACHINE", machine);
            let (next, changes) = run(&typed);
            println!("{typed}: {} changes, to {next}", changes - before);
            if changes - before == cost {
                unproven.retain(|it| it.0 != command);
            }
            let shown = kubectl(&api, &folder, &["get", "lease", "orders"]);
            assert!(shown.contains(&format!("{next}.")), "{shown}");
            (leader, before) = (next, changes);
        }
        if unproven.is_empty() {
            break;
        }
    }
    check_that_no_two_led_at_one_time(&output);
    assert_eq!(unproven, []);
}
