//! Runs the guide's programs with a register node as processes, and kills, freezes and stops their leaders.

use std::error::Error;
use std::time::Instant;
use std::{env, fs};

use streamraft::register_election::{Record, ReplicaId};
use support::folder::Folder;
use support::harness::{Harness, Printed};
use support::program::own_test;
use support::until;

use super::{register_mesh, register_sockets};

/// The example `job`, which runs a `Replica`.
mod replica {
    use std::time::Duration;

    #[tokio::main]
    pub(super) async fn run() -> Result<(), Box<dyn std::error::Error>> {
        let replica = streamraft::Replica::from_env("ORDERS")?;
        let job = replica.leadership().each(async |mut term| {
            while term.tick(Duration::from_secs(1)).await {
                println!("your job, with fencing token {}", term.token());
            }
        });
        Ok(replica.run(job, streamraft::Replica::stop_signal()).await?)
    }
}

type Program = fn() -> Result<(), Box<dyn Error>>;

/// Starts the calling test again as three processes. For each signal, waits until all other processes are standbys, sends it to
/// the leader, and expects another process to work with a greater token. With `--nocapture`, prints how long that took.
fn fail_over(test: &str, programs: [Program; 2], signals: &[&str]) {
    if let Ok(index) = env::var("STREAMRAFT_TEST_PROGRAM") {
        return programs[index.parse::<usize>().unwrap()]().expect("the node runs");
    }
    let (folder, mut harness) = (Folder::new(), Harness::default());
    let file = folder.join("orders");
    let start = |harness: &Harness, program: usize| {
        let mut command = own_test(module_path!(), test);
        command.env("ORDERS_REGISTER", &file);
        harness.start(command.env("STREAMRAFT_TEST_PROGRAM", program.to_string()))
    };
    let round = |line: Printed| {
        let (_, token) = line.text.split_once("fencing token ")?;
        Some((line.by, token.parse::<u64>().expect("a token")))
    };
    // The first leader runs the first program, and its standbys run the second one.
    let mut processes = vec![start(&harness, 0)];
    let mut leader = harness.find("a leader", round);
    processes.extend([start(&harness, 1), start(&harness, 1)]);
    for signal in signals {
        wait_for_two_standbys(&file);
        let rounds = harness.unread().into_iter().filter_map(round);
        let (victim, token) = rounds.fold(leader, |a, b| if b.1 > a.1 { b } else { a });
        let since = Instant::now();
        processes[victim].signal(signal);
        let successor = |line| round(line).filter(|it| it.0 != victim && it.1 > token);
        leader = harness.find("a successor", successor);
        println!("{test}: {signal}: a new leader after {:?}", since.elapsed());
        if *signal == "STOP" {
            processes[victim].signal("KILL");
        }
        assert_eq!(processes[victim].wait().success(), *signal == "TERM");
        processes.push(start(&harness, 0));
    }
    wait_for_two_standbys(&file);
}

/// Only a replica that exchanges heartbeats with the leader becomes a standby, and a new leader drops its predecessor.
fn wait_for_two_standbys(file: &std::path::Path) {
    until(|| {
        let bytes = fs::read(file).unwrap_or_default();
        // A `file:` register has its version in front of the record.
        let value = bytes
            .iter()
            .position(|it| *it == b'{')
            .map(|at| &bytes[at..]);
        let record = value.and_then(Record::<ReplicaId>::decode);
        record.is_some_and(|record| record.members.len() == 2)
    });
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn over_a_mesh_a_killed_a_frozen_and_a_stopped_leader_are_replaced() {
    let test = "over_a_mesh_a_killed_a_frozen_and_a_stopped_leader_are_replaced";
    fail_over(test, [register_mesh::run; 2], &["KILL", "STOP", "TERM"]);
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn over_own_sockets_a_killed_a_frozen_and_a_stopped_leader_are_replaced() {
    let test = "over_own_sockets_a_killed_a_frozen_and_a_stopped_leader_are_replaced";
    fail_over(
        test,
        [register_sockets::run_in_a_task; 2],
        &["KILL", "STOP", "TERM"],
    );
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn replicas_follow_and_replace_a_register_node() {
    let test = "replicas_follow_and_replace_a_register_node";
    fail_over(test, [register_mesh::run, replica::run], &["STOP"]);
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn register_nodes_follow_and_replace_a_replica() {
    let test = "register_nodes_follow_and_replace_a_replica";
    fail_over(test, [replica::run, register_mesh::run], &["STOP"]);
}
