//! The command as the entry point of a container.

use std::fs;

use support::harness::Child;

use super::{Shell, until};

/// Logs each signal, and exits after those that stop a program.
const PROGRAM: &str = "--keep -- sh -c 'for s in USR1 USR2 ALRM WINCH HUP; do trap \"echo $s >> events\" $s; done; \
    for s in TERM QUIT; do trap \"echo $s >> events; exit\" $s; done; echo began >> events; while sleep 0.1; do :; done'";

/// A test that runs as a background job inherits an ignored SIGQUIT.
fn start(shell: &Shell, options: &str) -> Child {
    let line = format!(
        "exec env --default-signal $S run --name job --promise 1s {options} {PROGRAM} 2> log"
    );
    let replica = shell.harness.start(&mut shell.command(&line));
    until(|| shell.read("events") == "began\n");
    replica
}

#[test]
fn signals_for_a_reload_reach_the_program_and_leave_a_standby_running() {
    let shell = Shell::initialized();
    let leader = start(&shell, "--forward-hup");
    let standby = shell.start("b", PROGRAM);
    shell.await_status("leading", |it| it["standbys"][0].is_object());
    standby.signal("USR1");
    until(|| shell.read("b.log").contains("ignoring SIGUSR1"));
    let mut events = shell.read("events");
    for signal in ["USR1", "USR2", "ALRM", "WINCH", "HUP", "USR1"] {
        leader.signal(signal);
        events += &format!("{signal}\n");
        until(|| shell.read("events") == events);
    }
}

#[test]
fn the_stop_signals_of_images_stop_the_program_gracefully() {
    for (options, signal, received) in [
        ("", "QUIT", "QUIT"),
        ("--signal TERM", "QUIT", "TERM"),
        ("", "PWR", "TERM"),
        ("", "37", "TERM"),
        ("", "HUP", "TERM"),
        ("--signal WINCH --grace 2s", "WINCH", "WINCH"),
    ] {
        let shell = Shell::initialized();
        let mut replica = start(&shell, options);
        replica.signal(signal);
        assert_eq!(replica.wait().code(), Some(0), "{signal}");
        assert_eq!(shell.read("events").lines().nth(1), Some(received));
    }
}

#[test]
fn the_first_process_of_a_container_reaps_orphans() {
    let shell = Shell::initialized();
    let options = "-rpf --mount-proc --kill-child";
    if !support::can_unshare(&format!("{options} true")) {
        return;
    }
    // As with `docker exec`, this process is no descendant of the guard. Its orphan goes to PID 1.
    let wait = "until [ -e began ]; do sleep 0.1; done";
    let other = format!("({wait}; (sh -c 'echo $$ > orphan' &); sleep 600) &");
    let program = ": > began; until [ -s orphan ] && [ ! -e /proc/$(cat orphan) ]; do sleep 0.1; done; exit 7";
    let script = format!("{other}\nexec \"$S\" run --name job --timeout 60s -- sh -c '{program}'");
    fs::write(shell.folder.join("entry"), script).unwrap();
    shell.expect(&format!("unshare {options} sh entry"), 7, "");
}
