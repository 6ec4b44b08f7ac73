//! The shell in which the frozen scripts of a release run, and the checks of the registers that each release has stored.
//!
//! Those scripts are frozen, so a helper may be added here, but must not change what it does or checks.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::sample::{sample, unpack};

/// The limit of every wait. Nothing takes that long, even on an overloaded machine.
const PATIENCE: Duration = Duration::from_secs(300);

#[track_caller]
pub(super) fn until(mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < PATIENCE, "it never happens");
        thread::sleep(Duration::from_millis(20));
    }
}

/// A process that is killed with the test.
pub(super) struct Running(pub(super) Child);

impl Running {
    #[track_caller]
    pub(super) fn exit_code(mut self) -> Option<i32> {
        until(|| self.0.try_wait().unwrap().is_some());
        self.0.wait().unwrap().code()
    }

    pub(super) fn signal(&self, name: &str) {
        let kill = format!("kill -s {name} {}", self.0.id());
        assert!(
            Command::new("sh")
                .args(["-c", &kill])
                .status()
                .unwrap()
                .success()
        );
    }

    #[track_caller]
    pub(super) fn stop(self, signal: &str) -> Option<i32> {
        self.signal(signal);
        self.exit_code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A shell in a directory that is removed with the test. The directory is also the default register.
pub(super) struct Shell(pub(super) PathBuf);

impl Shell {
    pub(super) fn new(name: &str) -> Self {
        // The scripts of two releases may choose the same name.
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("streamraft-command-{name}-{}-{number}", std::process::id());
        let path = std::env::temp_dir().join(name);
        fs::create_dir_all(path.join("bin")).unwrap();
        let binary = std::path::absolute(super::binary()).unwrap();
        std::os::unix::fs::symlink(binary, path.join("bin/streamraft")).unwrap();
        Self(path)
    }

    /// A shell whose service `job` has an empty value, so that its first replica leads at once.
    pub(super) fn initialized(name: &str) -> Self {
        let shell = Self::new(name);
        shell.expect("streamraft init --name job --confirm-stopped", 0);
        shell
    }

    /// Starts one command, which may begin with assignments to environment variables.
    pub(super) fn start(&self, line: &str) -> Running {
        let path = format!(
            "{}/bin:{}",
            self.0.display(),
            std::env::var("PATH").unwrap()
        );
        let mut command = Command::new("sh");
        command.args(["-c", &format!("exec env {line}")]);
        command.env_clear().env("PATH", path).current_dir(&self.0);
        command.env("STREAMRAFT_REGISTER", format!("file:{}", self.0.display()));
        Running(command.stdin(Stdio::null()).spawn().unwrap())
    }

    /// Starts a replica of the service `job`.
    pub(super) fn replica(&self, arguments: &str) -> Running {
        self.start(&format!("streamraft run --name job {arguments} 2>> log"))
    }

    /// Checks the exit code, and returns the standard output.
    #[track_caller]
    pub(super) fn expect(&self, line: &str, code: i32) -> String {
        let found = self.start(&format!("{line} > out 2> err")).exit_code();
        assert_eq!(found, Some(code), "{line}\n{}", self.read("err"));
        self.read("out")
    }

    pub(super) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.0.join(file)).unwrap_or_default()
    }

    pub(super) fn write(&self, file: &str, text: &str) {
        fs::write(self.0.join(file), text).unwrap();
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", ["log", "out", "err"].map(|it| self.read(it)).concat());
        }
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// The three ways to write these settings: `--name value`, `--name=value` and `STREAMRAFT_NAME=value`. A switch has no value.
/// In `line`, `{}` marks the place of the options.
pub(super) fn spellings(line: &str, settings: &[(&str, &str)]) -> [String; 3] {
    let (mut spaced, mut joined, mut variables) = (String::new(), String::new(), String::new());
    for &(name, value) in settings {
        let full = if value.is_empty() { "true" } else { value };
        let variable = name.to_uppercase().replace('-', "_");
        spaced += &format!(" --{name} {value}");
        joined += &format!(" --{name}={full}");
        variables += &format!("STREAMRAFT_{variable}={full} ");
    }
    [
        line.replace("{}", &spaced),
        line.replace("{}", &joined),
        variables + &line.replace("{}", ""),
    ]
}

/// The output of `status --json` with these options, which must have this exit code.
#[track_caller]
fn status(shell: &Shell, options: &str, code: i32) -> Value {
    let line = format!("streamraft status --json {options}");
    serde_json::from_str(&shell.expect(&line, code)).unwrap()
}

/// Each archive has the registers of a job that exited with 7, and of a schedule that runs every minute.
#[test]
fn status_shows_the_stored_jobs_of_every_release() {
    for commit in support::releases::since("aa73668") {
        let shell = Shell::new(&commit);
        unpack(&commit, &shell.0);
        let once = status(&shell, "--register ./jobs/once --check-job", 4);
        assert_eq!(once["completed"]["exit_code"], 7);
        let schedule = &status(&shell, "--register ./jobs/schedule", 1)["schedules"][0];
        let is_whole = schedule["name"] == "report" && schedule["watermark"].is_string();
        assert!(is_whole, "{commit}: {schedule}");
    }
}

#[test]
fn status_shows_the_stored_times_of_a_schedule() {
    let shell = Shell::new("times");
    unpack("c45527e", &shell.0);
    let schedule = &status(&shell, "--register ./jobs/schedule", 1)["schedules"][0];
    assert_eq!(schedule["last_success"], "2026-12-29T07:00:00Z");
    assert_eq!(schedule["next_due"], "2026-12-29T07:01:00Z");
}

/// The schedule of the service `orders` has succeeded once, and then failed twice.
#[test]
fn status_shows_the_stored_attempts_of_a_schedule() {
    let shell = Shell::new("attempts");
    fs::write(shell.0.join("orders"), sample("store/attempts.file")).unwrap();
    let found = status(&shell, "--name orders", 1);
    let expected = json!({
        "name": "cron", "watermark": "2026-12-27T20:45:20Z", "last_success": "2026-12-27T20:45:20Z", "next_due": "2026-12-27T20:45:30Z",
        "unfinished_attempts": 2, "succeeded_since_watermark": true, "unknown_to_leader": false,
    });
    for (key, value) in expected.as_object().unwrap() {
        assert_eq!(found["schedules"][0][key], *value, "{key}");
    }
    let foreign = status(&shell, "--name job --register file:./orders", 3);
    assert_eq!(foreign["state"], "register_error");
}

/// The schedule of the service `job` has failed twice.
#[test]
fn a_stored_result_is_shown_and_continued() {
    let shell = Shell::new("result");
    fs::write(shell.0.join("job"), sample("store/result.file")).unwrap();
    let check = || status(&shell, "--name job --check-job", 4);
    let found = check();
    let job =
        json!({ "mode": "cron", "program": "/bin/false", "pattern": "CRON_TZ=UTC @every 1s" });
    assert_eq!(found["job"], job);
    let result = json!({ "at": "2026-12-28T08:07:18Z", "machine": "a.EDRidrSgbdMH08BT", "exit_code": 1, "failures_in_a_row": 2 });
    assert_eq!(found["last_result"], result);
    shell.expect("streamraft run --name job false", 1);
    assert_eq!(check()["last_result"]["failures_in_a_row"], 3);
}
