//! The state that the command inherits from whoever starts it.

use std::fs;
use std::process::Command;

use support::postgres::is_root;
use support::{can_unshare, skip};

use super::Replicas;
use crate::command::{Shell, binary};

/// A wrapper that changes the inherited state of signals. `None`: this `env` is too old for that.
fn with_signals(option: &str) -> Option<String> {
    let output = Command::new("env").args([option, "true"]).output().unwrap();
    if !output.status.success() {
        skip("env", &format!("{option} needs GNU coreutils 8.31"));
    }
    output
        .status
        .success()
        .then(|| format!("exec env {option}"))
}

#[test]
fn an_ignored_sigchld_neither_hides_the_status_nor_repeats_the_program() {
    let Some(wrapper) = with_signals("--ignore-signal=CHLD") else {
        return;
    };
    let (status, log) = Replicas::new().finish(&wrapper, &[], "exit 7");
    assert_eq!(status, Some(7), "{log}");
}

#[test]
fn a_blocked_sigterm_reaches_the_replica_and_its_program() {
    let Some(wrapper) = with_signals("--block-signal=TERM,USR1") else {
        return;
    };
    let mut replicas = Replicas::new();
    // A shell may change the mask, so `grep` is the program.
    let line = format!("{wrapper} $S run --name job -- grep SigBlk /proc/self/status");
    replicas
        .shell
        .expect(&line, 0, "SigBlk:\t0000000000000000\n");

    let replica = replicas.start_in(&wrapper, &[], "echo began; sleep 600");
    replicas.next("began");
    replicas.running[&replica].signal("TERM");
    assert_eq!(replicas.status(replica), Some(143));
}

#[cfg(not(target_feature = "crt-static"))]
#[test]
fn a_start_through_the_loader_is_refused() {
    let maps = fs::read_to_string("/proc/self/maps").unwrap();
    let loader = maps.split_whitespace().find(|it| it.contains("/ld-"));
    let wrapper = format!("exec {}", loader.unwrap());
    let (status, log) = Replicas::new().finish(&wrapper, &[], "true");
    assert!(status == Some(125) && log.contains("ld.so"), "{log}");
}

#[test]
fn the_proc_of_an_outer_pid_namespace_is_refused() {
    if can_unshare("-rpf true") {
        let (status, log) = Replicas::new().finish("exec unshare -rpf", &[], "true");
        assert!(status == Some(125) && log.contains("--mount-proc"), "{log}");
    }
}

#[test]
fn a_descendant_that_hidepid_hides_is_stopped() {
    if !is_root() {
        return skip("root", "only root can mount /proc with hidepid");
    }
    if !can_unshare("-pf --mount-proc true") {
        return;
    }
    let mut replicas = Replicas::in_shell(Shell::with_file());
    // Another user may not be able to reach the build directory.
    fs::copy(binary(), replicas.shell.folder.join("copy")).unwrap();
    // A program that its user may not read cannot be traced, so `hidepid` hides it.
    let setup = "chmod 777 . && install -m 711 /bin/sleep . && mount -t proc -o hidepid=2 proc /proc && shift \
        && setpriv --reuid 65534 --regid 65534 --clear-groups ./copy \"$@\"";
    let wrapper = format!("exec unshare -pfm --kill-child sh -c '{setup}' sh");
    let script = "setsid ./sleep 600 & while [ -e /proc/$!/stat ]; do sleep 0.1; done; exit 3";
    let replica = replicas.start_in(&wrapper, &["--grace", "100ms"], script);
    assert_eq!(replicas.status(replica), Some(3));
}

#[test]
fn a_start_from_a_crontab_gets_a_pointer_to_the_schedule() {
    // A process can rename itself, and this shell stays the parent.
    let wrapper = "printf cron > /proc/$$/comm; trap : EXIT;";
    let (_, log) = Replicas::new().finish(wrapper, &[], "true");
    assert!(log.contains("streamraft run --cron"), "{log}");
}
