//! Programs under a guard, by the example `once`. Every process of a program holds a lock on a file, so a survivor shows.
//!
//! ```text
//! STREAMRAFT_ROUNDS=100 cargo test --test programs once:: -- --nocapture
//! ```

mod environment;
mod stopping;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::prelude::*;
use streamraft::register::open;
use streamraft::{ManualLeadership, Program, Register};
use support::folder::Folder;
use support::harness::{Child, Harness};
use support::process::signal;
use support::program::of_example;
use support::seeds::number;
use support::until;

/// Leaves a daemon that ignores SIGTERM, has a session of its own and has no parent. Prints the token and the guard.
const STUBBORN: &str = r#"
    exec 9>> lock
    flock -n 9 || echo overlap
    (trap '' TERM; setsid sh -c 'echo "began $STREAMRAFT_TOKEN $0"; sleep 600' $PPID &)
    sleep 600
"#;

struct Replicas {
    running: BTreeMap<usize, Child>,
    harness: Harness,
    folder: Folder,
}

impl Replicas {
    /// With an empty value in the register of the job `sh`, so that its first replica leads at once.
    fn new() -> Self {
        let replicas = Self::uninitialized();
        let register = open(replicas.folder.join("sh").to_str().unwrap(), "sh").unwrap();
        tokio_test::block_on(register.swap(None, Vec::new()))
            .unwrap()
            .unwrap();
        replicas
    }

    /// Without a register file, so that the first replica waits for a whole lifetime.
    fn uninitialized() -> Self {
        Self {
            running: BTreeMap::new(),
            harness: Harness::default(),
            folder: Folder::new(),
        }
    }

    fn command(&self) -> Command {
        self.wrapped("exec")
    }

    /// `once` at the end of a line of shell that begins with `wrapper`.
    fn wrapped(&self, wrapper: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("{wrapper} \"$@\""), "sh"]);
        command.arg(of_example("once")).stdin(Stdio::null());
        command.env("ORDERS_REGISTER", &*self.folder);
        command.env_remove("RUST_LOG").current_dir(&*self.folder);
        command
    }

    /// Runs a shell script on one replica, and returns the replica's status and log.
    fn finish(&self, wrapper: &str, options: &[&str], script: &str) -> (Option<i32>, String) {
        let mut command = self.wrapped(wrapper);
        command.args(options).args(["sh", "-c", script]);
        let (status, log) = self
            .harness
            .start_as_is(command.stderr(Stdio::piped()))
            .finish();
        (status.code(), log)
    }

    /// Starts a replica of a shell script.
    fn start(&mut self, options: &[&str], script: &str) -> usize {
        self.start_in("exec", options, script)
    }

    fn start_in(&mut self, wrapper: &str, options: &[&str], script: &str) -> usize {
        let mut command = self.wrapped(wrapper);
        let replica = self
            .harness
            .start(command.args(options).args(["sh", "-c", script]));
        let number = replica.number;
        self.running.insert(number, replica);
        number
    }

    /// The replica that next prints this text, and the rest of that line.
    fn next(&mut self, text: &str) -> (usize, String) {
        self.harness.find(text, |line| {
            assert_ne!(line.text, "overlap");
            Some((line.by, line.text.split_once(text)?.1.to_owned()))
        })
    }

    /// Sends a signal to a replica whose program has begun. Asserts that the replica succeeds, and that the program prints `line`.
    fn assert_graceful_stop(&mut self, number: usize, signal: &str, line: &str) {
        self.next("began");
        self.running[&number].signal(signal);
        assert_eq!(self.status(number), Some(0));
        self.harness
            .find(line, |it| (it.text == line).then_some(()));
    }

    /// The replica of the next stubborn program, its token and its guard.
    fn next_program(&mut self) -> (usize, u64, u32) {
        let (number, rest) = self.next("began ");
        let (token, guard) = rest.split_once(' ').unwrap();
        assert_eq!(token.len(), 20);
        (number, token.parse().unwrap(), guard.parse().unwrap())
    }

    fn status(&mut self, number: usize) -> Option<i32> {
        self.running.remove(&number).unwrap().wait().code()
    }

    fn is_locked(&self) -> bool {
        let lock = File::open(self.folder.join("lock")).unwrap();
        lock.try_lock().is_err()
    }
}

/// A wrapper that changes the inherited state of signals. `None`: this `env` is too old for that.
fn with_signals(option: &str) -> Option<String> {
    let output = Command::new("env").args([option, "true"]).output().unwrap();
    if !output.status.success() {
        support::skip("env", &format!("{option} needs GNU coreutils 8.31"));
    }
    output
        .status
        .success()
        .then(|| format!("exec env {option}"))
}

#[test]
fn no_two_programs_run_while_replicas_are_killed_stopped_and_frozen() {
    let (mut replicas, options) = (Replicas::uninitialized(), ["--grace", "100ms"]);
    for _ in 0..3 {
        replicas.start(&options, STUBBORN);
    }
    let rounds = number("STREAMRAFT_ROUNDS").unwrap_or(3);
    let (mut leader, mut token, _) = replicas.next_program();
    let mut random = StdRng::seed_from_u64(number("STREAMRAFT_SEED").unwrap_or(0));
    let mut faults = ["KILL", "TERM", "STOP"];
    for round in 0..rounds {
        // Each kind comes equally often, in a random order and at a random moment.
        if round % 3 == 0 {
            faults.shuffle(&mut random);
        }
        faults.rotate_left(1);
        let fault = faults[0];
        sleep(Duration::from_millis(random.random_range(0..200)));
        // On a busy machine, leadership may have moved by itself.
        let victim = leader;
        replicas.running[&victim].signal(fault);
        while leader == victim {
            let before = token;
            (leader, token, _) = replicas.next_program();
            assert!(token > before);
        }
        if fault == "STOP" {
            replicas.running[&victim].signal("CONT");
        } else {
            assert_eq!(replicas.status(victim), (fault == "TERM").then_some(143));
            replicas.start(&options, STUBBORN);
        }
    }
    replicas.running.clear();
    until(|| !replicas.is_locked());
    println!("evidence | programs | {rounds} faults, no overlap");
}

/// The next leader knows at once that a killed replica has ended, but not whether its guard has had its turn.
#[test]
fn a_program_waits_for_the_guard_of_the_last_leader() {
    let mut replicas = Replicas::new();
    replicas.start(&[], STUBBORN);
    replicas.next_program();
    let killed = Instant::now();
    replicas.running.clear();
    replicas.start(&[], STUBBORN);
    replicas.next_program();
    assert!(killed.elapsed() >= Duration::from_millis(500));
}

#[test]
fn a_handover_lets_the_program_finish() {
    let mut replicas = Replicas::new();
    let script = "trap 'sleep 1; echo finished; exit' TERM; echo began; sleep 600 & wait";
    // A lease that outlasts the pauses of a busy machine.
    let replica = replicas.start_in("ORDERS_PROMISE=1s exec", &["--keep"], script);
    replicas.assert_graceful_stop(replica, "TERM", "finished");
}

#[test]
fn a_program_ends_with_its_guard_and_is_started_again() {
    let mut replicas = Replicas::new();
    let script = "exec 9>> lock; flock -n 9 || echo overlap; timeout 600 sh -c 'echo began $STREAMRAFT_TOKEN $0; sleep 600' $PPID; true";
    replicas.start(&[], script);
    for how in ["KILL", "TERM"] {
        signal(replicas.next_program().2, how).unwrap();
    }
    replicas.next_program();

    // If both are killed, the kernel ends the program itself.
    let mut replicas = Replicas::new();
    let script = "exec 9>> lock; flock 9; echo began $STREAMRAFT_TOKEN $PPID; exec sleep 600";
    replicas.start(&[], script);
    let (number, _, guard) = replicas.next_program();
    replicas.running[&number].signal("STOP");
    // The guard may have noticed that already.
    let _ = signal(guard, "KILL");
    until(|| !replicas.is_locked());
}

#[test]
fn all_replicas_end_with_the_status_of_the_program_and_later_ones_run_it_again() {
    let mut replicas = Replicas::new();
    let script = "exec 9>> lock; flock 9; sleep 600 & until [ -s end ]; do sleep 0.1; done; echo ran >> runs; . ./end";
    for (round, end, status) in [(1, "exit 7", 7), (2, "exit 7", 7), (3, "kill -9 $$", 137)] {
        fs::write(replicas.folder.join("end"), "").unwrap();
        let mut unaware: Vec<usize> = (0..3)
            .map(|_| replicas.start(&["--grace", "100ms"], script))
            .collect();
        let all = unaware.clone();
        while !unaware.is_empty() {
            let (number, _) = replicas.next(" leads");
            unaware.retain(|it| *it != number);
        }
        fs::write(replicas.folder.join("end"), end).unwrap();
        for number in all {
            assert_eq!(replicas.status(number), Some(status));
        }
        let runs = fs::read_to_string(replicas.folder.join("runs")).unwrap();
        assert_eq!((runs.lines().count(), replicas.is_locked()), (round, false));
    }
}

#[test]
fn keep_starts_a_program_again_after_every_end() {
    let mut replicas = Replicas::new();
    let script = "echo >> runs; echo run $(wc -l < runs); [ $(wc -l < runs) != 2 ]";
    replicas.start(&["--keep"], script);
    replicas.next("the program has ended with status 1");
    replicas.next("run 4");
}

#[test]
fn arguments_and_output_pass_unchanged_and_the_name_chooses_the_service() {
    let replicas = Replicas::new();
    let run = |args: &[&str]| {
        let output = replicas.command().args(args).output().unwrap();
        let [out, log] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        (output.status.code(), out, log)
    };
    let (status, out, _) = run(&["/bin/echo", "--keep", "a  $b", "--name"]);
    assert_eq!((status, &*out), (Some(0), "--keep a  $b --name\n"));
    let (status, _, log) = run(&["--name", "backup", "./missing.sh"]);
    assert!(
        status == Some(127) && log.contains("cannot start \"./missing.sh\""),
        "{log}"
    );
    assert!(
        ["echo", "backup"]
            .iter()
            .all(|it| replicas.folder.join(it).is_file())
    );
}

#[test]
fn a_program_that_cannot_be_started_is_named_with_the_cure() {
    let replicas = Replicas::new();
    let script = replicas.folder.join("job.sh");
    fs::write(&script, "#!/bin/sh\r\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    for (program, cure) in [("job.sh", "write ./"), ("./job.sh", "CRLF")] {
        let output = replicas.command().args(["--name", "job", program]).output();
        let log = String::from_utf8(output.unwrap().stderr).unwrap();
        assert!(log.contains(cure), "{log}");
    }
}

#[test]
fn a_program_that_gets_the_signal_of_a_shutdown_first_is_not_complete() {
    let mut replicas = Replicas::new();
    // The guard's signal comes from a process that the program has left, after the program has ended.
    let script = r#"[ -e ended ] && exit 5; : > ended; trap '' TERM
        sh -c 'while kill -0 $0; do sleep 0.01; done; kill $1' $$ $PPID & exit 143"#;
    let replica = replicas.start(&[], script);
    assert_eq!(replicas.status(replica), Some(5));
}

#[test]
fn a_log_that_nobody_reads_does_not_block_the_replica() {
    let mut replicas = Replicas::new();
    let mut command = replicas.command();
    command.args([
        "--keep",
        "sh",
        "-c",
        "head -c 9999999 /dev/zero >&2 & sleep 1; echo full; wait",
    ]);
    let (_unread, log) = std::io::pipe().unwrap();
    let mut replica = replicas
        .harness
        .start_as_is(command.stdout(Stdio::piped()).stderr(log));
    assert_eq!(replicas.harness.find("a line", Some).text, "full");
    replica.signal("TERM");
    assert_eq!(replica.wait().code(), Some(0));
}

#[tokio::test]
async fn an_executable_that_cannot_be_a_guard_is_refused_with_the_cure() {
    let (manual, (tell, errors)) = (ManualLeadership::new(), channel());
    manual.grant();
    let job = manual.leadership().each(async move |mut term| {
        tell.send(Program::new("true").run(&mut term).await)
            .unwrap();
    });
    tokio::spawn(job);
    let error = tokio::task::spawn_blocking(move || errors.recv().unwrap().unwrap_err());
    assert!(error.await.unwrap().to_string().contains("Program::init()"));
}
