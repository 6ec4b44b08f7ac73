//! Replicas that use one name: what they say about each other's jobs, and how long they wait.

use super::{Shell, until};

/// A shell with the scripts `shop/job` and `wiki/job`, which run until the file `done` exists.
fn two_scripts() -> Shell {
    let shell = Shell::initialized();
    let script = r"#!/bin/sh\necho $0 >> runs; until [ -e done ]; do sleep 0.1; done; exit 7\n";
    let line = format!(
        "for d in shop wiki; do mkdir $d; printf '{script}' > $d/job; chmod +x $d/job; done"
    );
    shell.expect(&line, 0, "");
    shell
}

#[test]
fn another_program_pattern_or_mode_under_the_same_name_causes_a_warning() {
    let shell = two_scripts();
    let _leader = shell.start("a", "--cron '30 2 29 2 *' shop/job");
    shell.await_status("leading", |_| true);
    for (id, arguments, warns) in [
        ("program", "--cron '30 2 29 2 *' wiki/job", true),
        ("pattern", "--cron '31 2 29 2 *' shop/job", true),
        (
            "zone",
            "--cron '30 2 29 2 *' --zone Asia/Tokyo shop/job",
            true,
        ),
        ("mode", "--keep shop/job", true),
        ("same", "--cron 'TZ=UTC 30  2 29 2 *' ./shop/job", false),
    ] {
        let mut replica = shell.start(id, &format!("--can-lead false {arguments}"));
        let log = || shell.read(&format!("{id}.log"));
        until(|| log().contains(" leads token="));
        replica.signal("TERM");
        replica.wait();
        let warnings = log().matches("give each job its own --name").count();
        assert_eq!(warnings, usize::from(warns), "{}", log());
    }
}

#[test]
fn the_exit_code_of_another_machine_is_named_whatever_the_log_level() {
    let shell = two_scripts();
    let mut leader = shell.start("a", "--promise 1s shop/job");
    until(|| !shell.read("runs").is_empty());
    let mut other = shell.start("b", "wiki/job");
    let quiet = "RUST_LOG=off exec $S run --id c shop/job 2> c.log";
    let mut quiet = shell.harness.start(&mut shell.command(quiet));
    shell.await_status("leading", |it| it["standbys"][1].is_object());
    shell.run(": > done");
    for replica in [&mut leader, &mut other, &mut quiet] {
        assert_eq!(replica.wait().code(), Some(7));
    }
    assert!(shell.read("b.log").contains("wiki/job\" will not run"));
    for (log, is_foreign) in [("a.log", false), ("b.log", true), ("c.log", true)] {
        let log = shell.read(log);
        let text = "exit code 7 is that of another machine, \"a";
        assert_eq!(log.contains(text), is_foreign, "{log}");
    }
}

#[test]
fn another_program_with_the_same_default_name_does_not_count_as_this_job() {
    let shell = two_scripts();
    let mut leader = shell.start("a", "--promise 1s shop/job");
    until(|| !shell.read("runs").is_empty());
    let unnamed = "exec $S run --id b wiki/job 2> b.log";
    let mut other = shell.harness.start(&mut shell.command(unnamed));
    until(|| shell.read("b.log").contains("wiki/job\" will not run"));
    shell.await_status("leading", |it| it["standbys"][0].is_object());
    shell.run(": > done");
    let codes = [leader.wait().code(), other.wait().code()];
    assert_eq!(codes, [Some(7), Some(125)]);
    assert!(shell.read("b.log").contains("has not completed here"));
}

#[test]
fn a_wait_is_explained_and_can_be_limited() {
    let shell = Shell::initialized();
    let mut service = shell.start("a", "--cron '30 2 29 2 *' true");
    shell.await_status("leading", |_| true);
    let waiting = shell.start("b", "touch ran");
    until(|| shell.read("b.log").contains("leads until it is stopped"));
    drop(waiting);
    let limited = "$S run --name job --max-wait 1s touch ran";
    shell.expect(limited, 123, "--max-wait of 1s has passed");
    service.signal("TERM");
    service.wait();
    assert!(!shell.folder.join("ran").exists());
    shell.expect("$S run --max-wait 0s true", 2, "time for an election");
    shell.expect("$S run --max-wait 5s --keep -- true", 2, "--max-wait: with");
}

#[test]
fn the_limit_of_the_wait_does_not_stop_a_program_that_has_started() {
    let line = "$S run --name job --max-wait 3s sleep 3.5";
    // An overloaded host may need longer for the election.
    until(|| match Shell::initialized().run(line) {
        (123, log) if !log.contains("this replica leads") => false,
        (code, log) => code == 0 || panic!("{code}: {log}"),
    });
}
