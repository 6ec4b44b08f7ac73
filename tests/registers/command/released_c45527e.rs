//! Scripts written against the `streamraft` command of commit c45527e, with what that commit has added: options, environment variables,
//! signals, exit codes and keys of `status --json`. A later release may add to all of these, and may reword any text.
//!
//! These scripts are never edited. If they no longer pass, a later release breaks its users.

use serde_json::{Value, json};

use super::released::{Running, Shell, spellings, until};

/// A trait, because the scripts of other releases have a `status` of their own.
trait Status {
    fn status(&self, options: &str) -> (Option<i32>, Value);
}

impl Status for Shell {
    /// The exit code and the output of `status --json` with these options.
    fn status(&self, options: &str) -> (Option<i32>, Value) {
        let line = format!("streamraft status --name job --json {options} > out 2> err");
        let code = self.start(&line).exit_code();
        (code, serde_json::from_str(&self.read("out")).unwrap())
    }
}

impl Shell {
    /// Starts a replica whose program logs each signal, and waits until that program runs.
    fn trapping(&self, line: &str) -> Running {
        let script = "for s in USR1 USR2 ALRM WINCH HUP; do trap \"echo $s >> events\" $s; done
            for s in TERM QUIT; do trap \"echo $s >> events; exit\" $s; done
            echo began >> events; while sleep 0.05; do :; done";
        self.write("program", script);
        self.write("events", "");
        // A test that runs as a background job inherits an ignored SIGQUIT.
        let line =
            format!("--default-signal {line} --name job --promise 1s --keep -- sh program 2> log");
        let replica = self.start(&line);
        until(|| self.read("events") == "began\n");
        replica
    }
}

/// The register of the service `job`, whose schedule has failed twice.
const STORED: &str = include_str!("../../data/store/result.file");

#[test]
fn status_shows_the_job_and_its_result_and_check_job_exits_with_4_after_a_failure() {
    let shell = Shell::initialized("result");
    for (code, failures, verdict) in [(7, 1, 4), (8, 2, 4), (0, 0, 0)] {
        let line = format!("streamraft run --name job --id a -- sh -c 'exit {code}'");
        shell.expect(&line, code);
        for line in spellings("streamraft status --name job {}", &[("check-job", "")]) {
            shell.expect(&line, verdict);
        }
        let (unchecked, status) = shell.status("");
        assert_eq!(unchecked, Some(1), "{status}");
        let job = json!({ "mode": "once", "program": "sh", "pattern": null });
        for (key, value) in job.as_object().unwrap() {
            assert_eq!(status["job"].get(key), Some(value), "{status}");
        }
        let (result, problem) = (&status["last_result"], &status["job_problem"]);
        assert!(result["exit_code"] == code && result["failures_in_a_row"] == failures);
        assert!(result["machine"].as_str().unwrap().starts_with('a') && result["at"].is_string());
        assert_eq!(status.get("older_result"), Some(&Value::Null));
        if code == 0 {
            assert_eq!(status.get("job_problem"), Some(&Value::Null));
        } else {
            assert!(problem["kind"] == "failing" && problem["explanation"].is_string());
        }
    }
}

#[test]
fn a_stored_result_is_shown_and_continued() {
    let shell = Shell::new("stored");
    shell.write("job", STORED);
    let (code, status) = shell.status("--check-job");
    let (job, result) = (&status["job"], &status["last_result"]);
    assert!(code == Some(4) && job["mode"] == "cron" && job["program"] == "/bin/false");
    assert_eq!(job["pattern"], "CRON_TZ=UTC @every 1s");
    assert!(result["at"] == "2026-12-28T08:07:18Z" && result["machine"] == "a.EDRidrSgbdMH08BT");
    shell.expect("streamraft run --name job false", 1);
    assert_eq!(shell.status("").1["last_result"]["failures_in_a_row"], 3);
}

/// The archive has the registers of a job that exited with 7, and of a schedule whose only run succeeded.
#[test]
fn the_stored_jobs_are_judged() {
    let shell = Shell::new("archive");
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../data/store/c45527e.tar.gz");
    shell.expect(&format!("tar xzf '{archive}' jobs"), 0);
    let status = |line: &str, code| -> Value {
        let line = format!("streamraft status --json --register ./jobs/{line}");
        serde_json::from_str(&shell.expect(&line, code)).unwrap()
    };
    assert_eq!(status("once --check-job", 4)["completed"]["exit_code"], 7);
    let schedule = &status("schedule", 1)["schedules"][0];
    assert_eq!(schedule["last_success"], "2026-12-29T07:00:00Z");
    assert_eq!(schedule["next_due"], "2026-12-29T07:01:00Z");
}

#[test]
fn a_run_that_is_overdue_fails_the_check() {
    let shell = Shell::initialized("overdue");
    let _replica = shell.replica("--promise 1s --cron '@every 1s' -- sleep 600");
    until(|| shell.status("--check-job --overdue-after 1s").1["job_problem"]["kind"] == "overdue");
    let line = "streamraft status --name job --check-job {}";
    for line in spellings(line, &[("overdue-after", "1s")]) {
        shell.expect(&line, 4);
    }
    assert!(shell.status("--check-job").1["job_problem"].is_null());
}

#[test]
fn a_job_that_waits_for_too_long_exits_with_123() {
    let shell = Shell::initialized("wait");
    let _service = shell.trapping("streamraft run");
    assert_eq!(shell.status("").1["job"]["mode"], "keep");
    let lines = spellings(
        "streamraft run --name job {} -- touch ran 2>> log",
        &[("max-wait", "1s")],
    );
    for waiting in lines.map(|line| shell.start(&line)) {
        assert_eq!(waiting.exit_code(), Some(123));
    }
    assert!(!shell.0.join("ran").exists());
}

#[test]
fn signals_for_a_reload_reach_the_program() {
    let shell = Shell::initialized("reload");
    let settings = [("forward-hup", ""), ("stop-before-expiry", "")];
    for line in spellings("streamraft run {}", &settings) {
        let (replica, mut events) = (shell.trapping(&line), "began\n".to_owned());
        for signal in ["USR1", "USR2", "ALRM", "WINCH", "HUP"] {
            replica.signal(signal);
            events += &format!("{signal}\n");
            until(|| shell.read("events") == events);
        }
        assert_eq!(replica.stop("TERM"), Some(0), "{line}");
    }
}

/// 37 is SIGRTMIN+3.
#[test]
fn the_stop_signals_of_containers_stop_the_program_gracefully() {
    let shell = Shell::initialized("stop");
    for (signal, received) in [("QUIT", "QUIT"), ("PWR", "TERM"), ("37", "TERM")] {
        assert_eq!(shell.trapping("streamraft run").stop(signal), Some(0));
        assert_eq!(shell.read("events"), format!("began\n{received}\n"));
    }
}

#[test]
fn check_takes_the_options_and_the_program_of_run_and_never_starts_it() {
    let shell = Shell::new("check");
    let kept = [
        ("keep", ""),
        ("forward-hup", ""),
        ("stop-before-expiry", ""),
        ("signal", "INT"),
        ("grace", "5s"),
    ];
    let once = [
        ("max-wait", "1m"),
        ("timeout", "1h"),
        ("id", "a"),
        ("promise", "1s"),
        ("drain-timeout", "1m"),
    ];
    let cron = [
        ("cron", "@daily"),
        ("max-attempts", "2"),
        ("backoff", "1s"),
        ("max-backoff", "1m"),
        ("allow-leftovers", ""),
    ];
    for settings in [kept, once, cron] {
        for line in spellings("streamraft check --name job {} -- touch ran", &settings) {
            shell.expect(&line, 0);
        }
    }
    assert!(!shell.0.join("ran").exists());
}

#[test]
fn a_wrong_setting_has_exit_code_2_and_a_program_that_is_not_executable_126() {
    let shell = Shell::initialized("wrong");
    for (line, names) in [
        (
            "streamraft run --name job {} -- true",
            "max-wait forward-hup stop-before-expiry",
        ),
        (
            "streamraft check --name job {} -- true",
            "max-wait grace promise",
        ),
        (
            "streamraft status --name job --check-job {}",
            "overdue-after",
        ),
    ] {
        for name in names.split(' ') {
            for line in &spellings(line, &[(name, "nonsense")])[1..] {
                shell.expect(line, 2);
            }
        }
    }
    shell.expect("streamraft run --name job --max-wait 5s --keep -- true", 2);
    shell.write("plain", "#!/bin/sh\n");
    shell.expect("streamraft run --name job --cron @daily -- ./plain", 126);
}
