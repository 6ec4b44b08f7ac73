//! The last result of a job is stored in the register, and `status` reports it.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use serde_json::Value;
use streamraft::register_election::{Record, ReplicaId};
use streamraft::{Replica, ReplicaConfig};
use support::postgres::Server;
use support::sample::sample;

use super::{Shell, address, sql, until};

const CHECK: &str = "$S status --name job --check-job";

fn status(shell: &Shell) -> Value {
    serde_json::from_str(&shell.run("$S status --name job --json 2> /dev/null").1).unwrap()
}

/// Changes the stored record, and gives it a correct checksum.
fn rewrite(shell: &Shell, change: impl FnOnce(&mut Record<ReplicaId>)) {
    let stored = shell.read("job");
    let (head, value) = stored.split_once('\n').unwrap();
    let mut record = Record::decode(value.as_bytes()).unwrap();
    change(&mut record);
    let stored = [head.as_bytes(), b"\n", &record.to_bytes("job")].concat();
    fs::write(shell.folder.join("job"), stored).unwrap();
}

#[test]
fn failures_are_counted_across_machines_until_a_run_succeeds() {
    let shell = Shell::initialized();
    for (id, code, failures) in [("a", 7, 1), ("b", 8, 2), ("c", 0, 0)] {
        let line = format!("$S run --name job --id {id} -- sh -c 'exit {code}' hunter2");
        shell.expect(&line, code, "");
        let result = &status(&shell)["last_result"];
        assert!(result["machine"].as_str().unwrap().starts_with(id));
        assert_eq!(result["exit_code"], code);
        assert_eq!(result["failures_in_a_row"], failures);
        let text = format!("with exit code {code}, failures in a row: {failures}");
        shell.expect(CHECK, if code == 0 { 0 } else { 4 }, &text);
        shell.expect("$S status --name job", 1, &text);
        assert!(!shell.read("job").contains("hunter2"));
    }
}

#[test]
fn a_failing_and_an_overdue_schedule_fail_the_check() {
    let shell = Shell::initialized();
    shell.run(": > fail");
    let script = "if [ -e hang ]; then sleep 600; fi; [ ! -e fail ]";
    let arguments = format!("--max-attempts 1 --cron '@every 1s' -- sh -c '{script}'");
    let _replica = shell.start("a", &arguments);
    let failures = |it: &Value| it["last_result"]["failures_in_a_row"].as_u64();
    let found = shell.await_status("leading", |it| failures(it) >= Some(2));
    assert_eq!(found["job_problem"]["kind"], "failing");
    shell.expect(CHECK, 4, "runs have failed");
    shell.run("rm fail");
    until(|| shell.run(CHECK).0 == 0);
    shell.run(": > hang");
    let strict = format!("{CHECK} --overdue-after 1s");
    until(|| matches!(shell.run(&strict), (4, text) if text.contains("more than 1s overdue")));
    until(|| shell.run(CHECK).0 == 0);
}

/// The number of writes to the service's row so far.
fn writes(server: &Server) -> u64 {
    let query = "select convert_from(value, 'UTF8')::json ->> 'number' from streamraft_registers";
    sql(server, query).parse().unwrap()
}

#[test]
fn a_crash_loop_is_counted_through_a_handover_with_one_write_for_each_failure() {
    let server = Server::require("");
    let shell = Shell::new(&address(&server, "test"));
    shell.expect("$S init --name job --confirm-stopped", 0, "");
    let arguments = "--promise 2s --keep -- sh -c 'echo >> runs; [ $(wc -l < runs) -le 4 ] || sleep 600; exit 3'";
    let first = shell.start("a", arguments);
    shell.await_status("leading", |_| true);
    let _replicas = [first, shell.start("b", arguments)];
    let (began, before) = (Instant::now(), writes(&server));
    until(|| shell.read("runs").len() == 5);
    let result = &status(&shell)["last_result"];
    assert_eq!(result["failures_in_a_row"], 4, "{result}");
    shell.expect(CHECK, 4, "exit code 3");
    // Beyond the renewals, the standby's arrival and the handover take a few.
    let allowed = 4 + began.elapsed().as_secs() / 10 + 8;
    assert!(writes(&server) - before <= allowed);
}

#[test]
fn a_successful_run_costs_no_extra_write() {
    let server = Server::require("");
    let shell = Shell::new(&address(&server, "test"));
    shell.expect("$S init --name job --confirm-stopped", 0, "");
    for (mode, per_run) in [("--keep", 0), ("--cron '@every 1s'", 1)] {
        let arguments = format!("{mode} -- sh -c 'echo >> runs'");
        let mut replica = shell.start("a", &arguments);
        let runs = || shell.read("runs").len() as u64;
        let start = runs();
        until(|| runs() > start + 1);
        let (began, first, before) = (Instant::now(), runs(), writes(&server));
        until(|| runs() >= first + 4);
        let written = writes(&server) - before;
        let allowed = (runs() - first + 1) * per_run + began.elapsed().as_secs() / 10 + 1;
        assert!(written <= allowed, "{mode}: {written}");
        replica.signal("TERM");
        assert!(replica.wait().success());
        assert_eq!(status(&shell)["last_result"]["exit_code"], 0);
    }
}

#[test]
fn a_result_does_not_outlast_a_leader_of_an_earlier_release() {
    let shell = Shell::with_file();
    fs::write(shell.folder.join("job"), sample("store/result.file")).unwrap();
    // Such a leader takes a new token, and keeps the fields that it does not know.
    rewrite(&shell, |record| record.token += 1);
    let found = status(&shell);
    assert!(found["job"].is_null() && found["last_result"].is_null());
    shell.expect("$S run --name job false", 1, "");
    shell.expect(CHECK, 4, "failures in a row: 1");
}

#[test]
fn the_failures_of_an_earlier_release_fail_the_check() {
    let shell = Shell::with_file();
    support::sample::unpack("0d6ee5b", &shell.folder);
    fs::write(shell.folder.join("attempts"), sample("store/attempts.file")).unwrap();
    for (file, text) in [("attempts", "2 unfinished"), ("jobs/once", "has failed")] {
        shell.expect(
            &format!("$S status --register ./{file} --check-job"),
            4,
            text,
        );
    }
}

#[test]
fn a_kept_program_recovers_by_running_for_a_minute() {
    let shell = Shell::initialized();
    let _replica = shell.start(
        "a",
        "--keep -- sh -c '[ -e ran ] && sleep 600; : > ran; exit 3'",
    );
    until(|| shell.run(CHECK).0 == 4);
    std::thread::sleep(Duration::from_secs(55));
    until(|| shell.run(CHECK).0 == 0);
    shell.expect(CHECK, 0, "exit code 3, and the program has recovered");
}

/// A pattern whose only time today is a few seconds from now, and that time in seconds since 1970.
fn soon() -> (String, i64) {
    let time = jiff::Timestamp::now().as_second() + 6;
    let (second, minute, hour) = (time % 60, time / 60 % 60, time / 3_600 % 24);
    (format!("--cron '{second} {minute} {hour} * * *'"), time)
}

#[test]
fn an_at_most_once_run_that_hangs_or_is_cut_off_fails_the_check() {
    let shell = Shell::initialized();
    let strict = format!("{CHECK} --overdue-after 1s");
    // On an overloaded host, the schedule can start after its time.
    let (leader, arguments) = loop {
        let (pattern, time) = soon();
        let arguments = format!("{pattern} --at-most-once -- sh -c 'echo >> runs; sleep 600'");
        let leader = shell.start("a", &arguments);
        shell.await_status("leading", |it| it["schedules"][0].is_object());
        if jiff::Timestamp::now().as_second() < time {
            break (leader, arguments);
        }
    };
    until(|| !shell.read("runs").is_empty());
    until(|| shell.run(&strict).0 == 4);
    drop(leader);
    let _successor = shell.start("b", &arguments);
    until(|| matches!(shell.run(CHECK), (4, text) if text.contains("no successful run")));
}

#[test]
fn a_new_schedule_passes_the_check() {
    let shell = Shell::initialized();
    let _replica = shell.start("a", "--cron '30 2 29 2 *' --zone Asia/Tokyo true");
    let found = shell.await_status("leading", |it| it["schedules"][0].is_object());
    assert!(found["job_problem"].is_null(), "{found}");
}

#[test]
fn a_time_that_is_skipped_after_a_long_run_fails_the_check() {
    let shell = Shell::initialized();
    let _replica = shell.start("a", "--cron '@every 3s' --skip-missed 1s sleep 4.2");
    shell.await_status("leading", |it| {
        it["schedules"][0]["succeeded_since_watermark"] == true
            && it["job_problem"]["kind"] == "failing"
    });
}

#[test]
fn a_completed_job_does_not_hide_a_later_one_that_was_stopped() {
    for mode in ["--keep", ""] {
        let shell = Shell::initialized();
        shell.expect("$S run --name job true", 0, "");
        shell.expect(CHECK, 0, "last run");
        let mut replica = shell.start("a", &format!("{mode} -- sh -c 'echo >> runs; sleep 600'"));
        until(|| !shell.read("runs").is_empty());
        replica.signal("TERM");
        replica.wait();
        shell.expect(CHECK, 1, "older run");
    }
}

/// A standby that takes over after an outage stores the progress of the schedule, and keeps the result from before the outage.
#[test]
fn a_result_that_is_older_than_the_schedule_is_not_the_last_one() {
    for (before, after, code) in [(1, 0, 1), (0, 1, 4), (0, 0, 1)] {
        let shell = Shell::initialized();
        let record_after_run = |exit_code: u8| {
            let arguments = format!(
                "--max-attempts 1 --cron '@every 1s' -- sh -c 'echo >> runs; exit {exit_code}'"
            );
            let runs = shell.read("runs").len();
            let mut replica = shell.start("a", &arguments);
            until(|| shell.read("runs").len() > runs + 1);
            replica.signal("TERM");
            replica.wait();
            let stored = shell.read("job");
            Record::<ReplicaId>::decode(stored.split_once('\n').unwrap().1.as_bytes()).unwrap()
        };
        let result = record_after_run(before).more["result"].clone();
        record_after_run(after);
        assert_eq!(status(&shell)["last_result"]["exit_code"], after);
        rewrite(&shell, |it| {
            drop(it.more.insert("result".to_owned(), result));
        });
        let text = shell.expect(CHECK, code, "older run");
        assert!(!text.contains("last run   "), "{text}");
    }
}

#[test]
fn a_job_that_completes_during_an_outage_is_not_repeated() {
    let server = Server::require("");
    let shell = Shell::new(&address(&server, "test"));
    shell.expect("$S init --name job --confirm-stopped", 0, "");
    let script = "echo >> runs; until [ -e down ]; do sleep 0.1; done; : > ended; exit 5";
    let arguments = format!("--promise 2s -- sh -c '{script}'");
    let leader = shell.start("a", &arguments);
    until(|| !shell.read("runs").is_empty());
    let mut standby = shell.start("b", &arguments);
    shell.await_status("leading", |it| it["standbys"][0]["answers"] == true);
    server.crash_while(|| {
        shell.run(": > down");
        until(|| shell.folder.join("ended").exists());
        // Nothing shows that a heartbeat has arrived, so this leaves time for many.
        std::thread::sleep(Duration::from_secs(5));
        drop(leader);
    });
    assert_eq!(standby.wait().code(), Some(5));
    assert_eq!(shell.read("runs").len(), 1);
    shell.expect(CHECK, 4, "with exit code 5");
}

#[test]
fn a_job_that_follows_a_crash_may_be_a_repeat() {
    let shell = Shell::initialized();
    let leader = shell.start("a", "-- sh -c 'echo >> runs; sleep 600'");
    until(|| !shell.read("runs").is_empty());
    assert!(!shell.read("a.log").contains("may be a repeat"));
    drop(leader);
    shell.expect("$S run --name job true", 0, "may be a repeat");
}

#[test]
fn a_program_that_has_left_its_crash_loop_stays() {
    let shell = Shell::initialized();
    let arguments = "--promise 1s --keep -- sh -c 'echo >> runs; [ $(wc -l < runs) -le 3 ] || sleep 600; exit 3'";
    let _leader = shell.start("a", arguments);
    until(|| shell.read("runs").len() == 4);
    let _standby = shell.start("b", arguments);
    until(|| {
        let has_standby = status(&shell)["standbys"][0]["answers"] == true;
        has_standby || shell.read("runs").len() > 4
    });
    // A handover would begin as soon as the standby is known.
    std::thread::sleep(Duration::from_secs(3));
    assert!(!shell.read("b.log").contains("this replica leads"));
}

#[test]
fn failures_and_a_recovery_are_explained() {
    let shell = Shell::initialized();
    let replica = shell.start("a", "--cron '@every 1s' false");
    let found = shell.await_status("leading", |it| it["last_result"].is_object());
    assert!(found["explanation"].as_str().unwrap().contains("failed"));
    until(|| {
        shell
            .run(CHECK)
            .1
            .contains("stays overdue until a run succeeds")
    });
    drop(replica);

    let shell = Shell::initialized();
    let replica = shell.start("a", "--keep -- false");
    until(|| shell.read("a.log").contains("the job failed"));
    assert!(!shell.read("a.log").contains(".rs:"));
    shell.await_status("leading", |it| it["last_result"].is_object());
    drop(replica);
    rewrite(&shell, |record| {
        let mut result: Value = serde_json::from_str(&record.more["result"]).unwrap();
        result["failures"] = 0.into();
        record.more.insert("result".to_owned(), result.to_string());
    });
    shell.expect(CHECK, 1, "exit code 1, and the program has recovered");
}

#[test]
fn a_library_service_is_never_healthy_by_default_and_shows_its_shares() {
    let shell = Shell::initialized();
    let register = format!("file:{}", shell.folder.join("job").display());
    let config = ReplicaConfig::with_register("job", &register).id("a");
    let mut replica = Replica::new(config.listen("127.0.0.1:0").address("127.0.0.1")).unwrap();
    let is_broken = AtomicBool::new(false);
    let shares = replica.shares(4).unwrap();
    let work = shares.try_each(async |number, mut term| {
        while term.tick(Duration::from_millis(10)).await {
            if number == 0 && is_broken.load(Relaxed) {
                return Err("the table is missing".into());
            }
        }
        Ok(())
    });
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let _stop = stop;
            let expect = |code, line: &str, text: &str| {
                until(|| match shell.run(line) {
                    (found, output) if found == code && output.contains(text) => Ok(()),
                    found => Err(format!("{line}: {found:?}")),
                });
            };
            expect(0, "$S status --name job", ", fit, shares: 4");
            expect(4, CHECK, "has stored no result");
            is_broken.store(true, Relaxed);
            expect(4, CHECK, "The work of 1 of the shares is failing");
            expect(0, "$S status --name job", ", unfit, shares: ");
        });
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(replica.run(work, stopped)).unwrap();
    });
}
