//! Programs under the guard of `streamraft run`. Every process of a program holds a lock on a file, so a survivor shows.
//!
//! ```text
//! STREAMRAFT_ROUNDS=100 cargo test --package streamraft-registers --package streamraft --test registers command::guard:: -- --nocapture
//! ```

mod environment;
mod stopping;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::prelude::*;
use streamraft::{ManualLeadership, Program};
use support::harness::Child;
use support::process::signal;
use support::seeds::number;

use super::{Shell, binary, until};

/// Leaves a daemon that ignores SIGTERM, has a session of its own and has no parent. Prints the token and the guard.
const STUBBORN: &str = r#"
    exec 9>> lock
    flock -n 9 || echo overlap
    (trap '' TERM; setsid sh -c 'echo "began $STREAMRAFT_TOKEN $0"; sleep 600' $PPID &)
    sleep 600
"#;

/// The replicas of the service `job`.
struct Replicas {
    running: BTreeMap<usize, Child>,
    shell: Shell,
}

impl Replicas {
    fn new() -> Self {
        Self::in_shell(Shell::initialized())
    }

    fn in_shell(shell: Shell) -> Self {
        let running = BTreeMap::new();
        Self { running, shell }
    }

    /// `streamraft run` for a shell script, at the end of a command line that begins with `wrapper`.
    fn command(&self, wrapper: &str, options: &[&str], script: &str) -> Command {
        let line = format!("{wrapper} $S run --name job \"$@\"");
        let mut command = self.shell.command(&line);
        command
            .arg("sh")
            .args(options)
            .args(["--", "sh", "-c", script]);
        command
    }

    /// Runs a shell script on one replica, and returns the replica's status and log.
    fn finish(&self, wrapper: &str, options: &[&str], script: &str) -> (Option<i32>, String) {
        let mut command = self.command(wrapper, options, script);
        let (status, log) = self.shell.harness.start(&mut command).finish();
        (status.code(), log)
    }

    /// Starts a replica of a shell script.
    fn start(&mut self, options: &[&str], script: &str) -> usize {
        self.start_in("exec", options, script)
    }

    fn start_in(&mut self, wrapper: &str, options: &[&str], script: &str) -> usize {
        let mut command = self.command(wrapper, options, script);
        let replica = self.shell.harness.start(&mut command);
        let number = replica.number;
        self.running.insert(number, replica);
        number
    }

    /// The replica that next prints this text, and the rest of that line.
    fn next(&mut self, text: &str) -> (usize, String) {
        self.shell.harness.find(text, |line| {
            assert_ne!(line.text, "overlap");
            Some((line.by, line.text.split_once(text)?.1.to_owned()))
        })
    }

    /// Sends a signal to a replica whose program has begun. Asserts that the replica succeeds, and that the program prints `line`.
    fn assert_graceful_stop(&mut self, number: usize, signal: &str, line: &str) {
        self.next("began");
        self.running[&number].signal(signal);
        assert_eq!(self.status(number), Some(0));
        self.shell
            .harness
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
        let lock = File::open(self.shell.folder.join("lock")).unwrap();
        lock.try_lock().is_err()
    }
}

#[test]
fn no_two_programs_run_while_replicas_are_killed_stopped_and_frozen() {
    let (mut replicas, options) = (Replicas::in_shell(Shell::with_file()), ["--grace", "100ms"]);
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
    let replica = replicas.start(&["--keep", "--promise", "1s"], script);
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
        fs::write(replicas.shell.folder.join("end"), "").unwrap();
        let mut unaware: Vec<usize> = (0..3)
            .map(|_| replicas.start(&["--grace", "100ms"], script))
            .collect();
        let all = unaware.clone();
        while !unaware.is_empty() {
            let (number, _) = replicas.next(" leads");
            unaware.retain(|it| *it != number);
        }
        fs::write(replicas.shell.folder.join("end"), end).unwrap();
        for number in all {
            assert_eq!(replicas.status(number), Some(status));
        }
        let runs = fs::read_to_string(replicas.shell.folder.join("runs")).unwrap();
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

/// The command tests its program at startup, so the guard finds only a fault that arises later.
#[test]
fn a_program_that_can_no_longer_be_started_is_named_with_the_fix() {
    for (program, damage, text) in [
        ("bin/job", "rm bin/job", "cannot start \"bin/job\""),
        ("job.sh", "mv bin/job.sh .", "write ./"),
        ("bin/job", "mv crlf bin/job", "CRLF"),
    ] {
        let shell = Shell::initialized();
        let setup = format!(
            r"mkdir bin; printf '#!/bin/sh\r\n' > crlf; printf '#!/bin/sh\n{damage}\n' | tee bin/job > bin/job.sh; chmod +x crlf bin/*"
        );
        shell.expect(&setup, 0, "");
        let line = format!("PATH=$PWD/bin:$PATH exec $S run --name job --keep -- {program} 2> log");
        let _replica = shell.harness.start(&mut shell.command(&line));
        until(|| shell.read("log").contains("with status 127"));
        assert!(shell.read("log").contains(text), "{text}");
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
    let script = "head -c 9999999 /dev/zero >&2 & sleep 1; echo full; wait";
    let mut command = replicas.command("exec", &["--keep"], script);
    let (_unread, log) = std::io::pipe().unwrap();
    let mut replica = replicas
        .shell
        .harness
        .start_as_is(command.stdout(Stdio::piped()).stderr(log));
    assert_eq!(replicas.shell.harness.find("a line", Some).text, "full");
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

/// The guard may be killed before it runs again. The replica must still learn which session to kill.
#[test]
fn the_launcher_reports_its_id_and_keeps_the_socket_from_the_program() {
    let (mut socket, other_end) = UnixStream::pair().unwrap();
    let name = fs::read_link(format!("/proc/self/fd/{}", other_end.as_raw_fd())).unwrap();
    let output = Command::new(binary())
        .arg0("streamraft-launcher")
        .arg(std::process::id().to_string())
        .args([
            "sh",
            "-c",
            "echo $$; readlink /proc/$$/fd/0; ls -l /proc/$$/fd",
        ])
        .stdin(OwnedFd::from(other_end))
        .output();
    let output = String::from_utf8(output.unwrap().stdout).unwrap();
    let mut lines = output.lines();
    let id: i32 = lines.next().unwrap().parse().unwrap();
    let mut report = [0; 5];
    socket.read_exact(&mut report).unwrap();
    assert_eq!((report[0], &report[1..]), (0, &id.to_le_bytes()[..]));
    assert_eq!(lines.next(), Some("/dev/null"));
    assert!(!output.contains(name.to_str().unwrap()), "{output}");
}
