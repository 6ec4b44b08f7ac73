//! How a program and its descendants are stopped, and what happens to the processes that it leaves behind.

use std::fs;
use std::process::Stdio;

use streamraft::Program;
use support::traces::listen;

use super::Replicas;

/// A server whose worker needs a second for its task, and which waits for that worker after SIGTERM.
const SERVER: &str = r#"trap : TERM; sh -c 'echo began; sleep 1 && echo finished' & wait; wait"#;

#[test]
fn processes_that_the_program_leaves_behind_may_finish() {
    let replicas = Replicas::new();
    let script = "(sleep 1; echo whole > output) &";
    let (status, log) = replicas.finish("", &["--grace", "100s"], script);
    assert_eq!(status, Some(0), "{log}");
    let output = fs::read_to_string(replicas.shell.folder.join("output"));
    assert_eq!(output.unwrap(), "whole\n");
}

#[test]
fn a_leftover_that_outlasts_the_grace_period_is_named_in_the_log() {
    let script = "trap '' TERM; sleep 600 &";
    let (status, log) = Replicas::new().finish("", &["--grace", "100ms"], script);
    assert_eq!(status, Some(124), "{log}");
    assert!(log.contains("killing the program"), "{log}");
}

#[test]
fn input_that_is_configured_for_a_program_gets_a_warning() {
    let (log, _listening) = listen(tracing::Level::WARN);
    let program = Program::new("cat").configure(|it| it.stdout(Stdio::null()));
    assert_eq!(log.count("standard input"), 0);
    drop(program.configure(|it| it.stdin(Stdio::piped())));
    assert_eq!(log.count("standard input"), 1);
}

#[test]
fn a_server_gets_the_signal_before_its_workers() {
    let mut replicas = Replicas::new();
    let replica = replicas.start(&["--keep"], SERVER);
    replicas.assert_graceful_stop(replica, "TERM", "finished");
}

#[test]
fn workers_get_their_signal_before_a_short_drain_timeout_ends() {
    let mut replicas = Replicas::new();
    let worker = r#"trap "echo cleaned; exit" TERM; echo began; sleep 600 & wait"#;
    let script = format!("trap : TERM; sh -c '{worker}' & wait; wait");
    let wrapper = "STREAMRAFT_DRAIN_TIMEOUT=4s exec";
    let replica = replicas.start_in(wrapper, &["--keep", "--grace", "1h"], &script);
    replicas.assert_graceful_stop(replica, "TERM", "cleaned");
}

#[test]
fn the_user_chooses_the_signal_even_if_it_was_ignored() {
    let mut replicas = Replicas::new();
    let script = "trap 'echo cleaned; exit' QUIT; echo began; sleep 600 & wait";
    let options = ["--keep", "--signal", "sigquit"];
    let replica = replicas.start_in("trap '' QUIT; exec", &options, script);
    replicas.assert_graceful_stop(replica, "TERM", "cleaned");
}

#[test]
fn a_hangup_stays_ignored_under_nohup() {
    let mut replicas = Replicas::new();
    let replica = replicas.start_in("trap '' HUP; exec", &[], "echo began; sleep 1; exit 3");
    replicas.next("began");
    replicas.running[&replica].signal("HUP");
    assert_eq!(replicas.status(replica), Some(3));
}
