//! Runs the guide's programs with a register node as processes, and kills, freezes and stops their leaders.

use std::error::Error;
use std::process::Stdio;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use streamraft::register_election::{Record, ReplicaId};
use support::PATIENCE;
use support::folder::Folder;
use support::process::{Output, Process};
use support::program::own_test;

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
    let (folder, (sender, tokens)) = (Folder::new(), channel());
    let file = folder.join("orders");
    let start = |node: usize, program: usize| {
        let mut command = own_test(module_path!(), test);
        command.env("ORDERS_REGISTER", &file);
        command.env("STREAMRAFT_TEST_PROGRAM", program.to_string());
        let mut process = Process::start(command.stdout(Stdio::piped()));
        let sender = sender.clone();
        process.watch(move |output| {
            if let Output::Out(line) = output
                && let Some((_, token)) = line.split_once("fencing token ")
            {
                let _ = sender.send((node, token.parse::<u64>().expect("a token")));
            }
        });
        process
    };
    let next_leader = |(old, after): (usize, u64)| {
        let deadline = Instant::now() + PATIENCE;
        loop {
            assert!(Instant::now() < deadline, "nobody has taken over");
            let (node, token) = tokens.recv_timeout(PATIENCE).expect("a leader");
            if node != old && token > after {
                return (node, token);
            }
        }
    };
    // The first leader runs the first program, and its standbys run the second one.
    let mut processes = vec![start(0, 0)];
    let mut leader = next_leader((usize::MAX, 0));
    processes.extend([start(1, 1), start(2, 1)]);
    for signal in signals {
        wait_for_two_standbys(&file);
        leader = tokens
            .try_iter()
            .fold(leader, |a, b| if b.1 > a.1 { b } else { a });
        let (victim, since) = (leader.0, Instant::now());
        processes[victim].signal(signal);
        leader = next_leader(leader);
        println!("{test}: {signal}: a new leader after {:?}", since.elapsed());
        match *signal {
            "STOP" => processes[victim].signal("KILL"),
            "TERM" => assert!(processes[victim].wait().expect("it exits").success()),
            _ => {}
        }
        processes[victim] = start(victim, 0);
    }
    wait_for_two_standbys(&file);
}

/// Only a replica that exchanges heartbeats with the leader becomes a standby, and a new leader drops its predecessor.
fn wait_for_two_standbys(file: &std::path::Path) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let bytes = fs::read(file).unwrap_or_default();
        // A `file:` register has its version in front of the record.
        let value = bytes
            .iter()
            .position(|it| *it == b'{')
            .map(|at| &bytes[at..]);
        let record = value.and_then(Record::<ReplicaId>::decode);
        if record.is_some_and(|record| record.members.len() == 2) {
            return;
        }
        assert!(Instant::now() < deadline, "no two standbys");
        thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn over_a_mesh_a_killed_a_frozen_and_a_stopped_leader_are_replaced() {
    let test = "over_a_mesh_a_killed_a_frozen_and_a_stopped_leader_are_replaced";
    fail_over(test, [register_mesh::run; 2], &["KILL", "STOP", "TERM"]);
}

#[test]
fn over_own_sockets_a_killed_a_frozen_and_a_stopped_leader_are_replaced() {
    let test = "over_own_sockets_a_killed_a_frozen_and_a_stopped_leader_are_replaced";
    fail_over(
        test,
        [register_sockets::run_in_a_task; 2],
        &["KILL", "STOP", "TERM"],
    );
}

#[test]
fn replicas_follow_and_replace_a_register_node() {
    let test = "replicas_follow_and_replace_a_register_node";
    fail_over(test, [register_mesh::run, replica::run], &["STOP"]);
}

#[test]
fn register_nodes_follow_and_replace_a_replica() {
    let test = "register_nodes_follow_and_replace_a_replica";
    fail_over(test, [replica::run, register_mesh::run], &["STOP"]);
}
