//! The example `settings` with three replicas and a client, all real processes. The leader is killed, stopped and
//! paused in the middle of writes.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use support::folder::Folder;
use support::program::of_example;
use support::reserved_port::ReservedPort;

/// The limit of every wait. Nothing takes that long, even on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);

const IDS: [&str; 3] = ["a", "b", "c"];

/// Returns the lines that a process prints.
fn lines(output: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, lines) = channel();
    thread::spawn(move || {
        let lines = BufReader::new(output).lines().map_while(Result::ok);
        lines.for_each(|line| drop(sender.send(line)));
    });
    lines
}

/// A process that is killed when this value is dropped.
struct Process {
    child: Child,
    lines: Receiver<String>,
}

impl Process {
    fn start(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().expect("a program");
        let lines = lines(child.stdout.take().expect("piped"));
        Self { child, lines }
    }

    fn signal(&self, signal: &str) {
        let id = self.child.id().to_string();
        let sent = Command::new("kill").args([signal, &id]).status();
        assert!(sent.expect("`kill` exists").success());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both calls fail only if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The replicas, on reserved ports.
struct Replicas {
    folder: Folder,
    peers: [ReservedPort; 3],
    services: [ReservedPort; 3],
    running: BTreeMap<&'static str, Process>,
    /// The token and the id of the latest leader.
    leader: (u64, &'static str),
}

fn list(ports: &[ReservedPort]) -> String {
    let entries = IDS.iter().zip(ports);
    let entries = entries.map(|(id, port)| format!("{id}={}", port.address()));
    entries.collect::<Vec<_>>().join(",")
}

impl Replicas {
    fn new() -> Self {
        let ports = || IDS.map(|_| ReservedPort::new().expect("a free port"));
        Self {
            folder: Folder::new(),
            peers: ports(),
            services: ports(),
            running: BTreeMap::new(),
            leader: (0, "a"),
        }
    }

    /// Starts the replicas that are not running.
    fn start(&mut self) {
        for (id, service) in IDS.iter().zip(&self.services) {
            self.running.entry(id).or_insert_with(|| {
                Process::start(
                    Command::new(of_example("settings"))
                        .env("SETTINGS_ID", id)
                        .env("SETTINGS_PEERS", list(&self.peers))
                        .env("SETTINGS_DATA_DIR", &*self.folder)
                        .env("SETTINGS_SERVICE", service.address().to_string()),
                )
            });
        }
    }

    /// The replica that was elected last, according to the output of all replicas.
    fn leader(&mut self) -> &'static str {
        for (id, process) in &self.running {
            for line in process.lines.try_iter() {
                if let Some((_, token)) = line.split_once("this replica leads token=") {
                    let token: u64 = token.parse().expect("a number");
                    self.leader = self.leader.max((token, id));
                }
            }
        }
        self.leader.1
    }
}

/// The example `settings_client`.
struct Client {
    process: Process,
    input: ChildStdin,
}

impl Client {
    fn start(replicas: &Replicas) -> Self {
        let mut process = Process::start(
            Command::new(of_example("settings_client"))
                .env("SETTINGS_SERVICES", list(&replicas.services))
                .stdin(Stdio::piped()),
        );
        let input = process.child.stdin.take().expect("piped");
        Self { process, input }
    }

    fn ask(&mut self, line: &str) {
        writeln!(self.input, "{line}").expect("it runs");
    }

    fn answer(&self) -> String {
        let answer = self.process.lines.recv_timeout(PATIENCE);
        answer.expect("an answer")
    }
}

#[test]
fn each_change_is_made_once_while_leaders_are_killed_stopped_and_paused() {
    let mut replicas = Replicas::new();
    replicas.start();
    let mut client = Client::start(&replicas);
    // The values are long enough to cause snapshots.
    let value = |number: u32| format!("{number} {}", "x".repeat(10_000));
    for number in 1..=400 {
        client.ask(&format!("n={}", value(number)));
        // The change has been sent, but not answered.
        let leader = replicas.leader();
        let signal = match number {
            100 | 250 => "-KILL",
            150 | 300 => "-TERM",
            200 => "-STOP",
            _ => "",
        };
        if !signal.is_empty() {
            replicas.running[leader].signal(signal);
        }
        assert_eq!(client.answer(), format!("version {number}"));
        if !signal.is_empty() || number % 20 == 0 {
            client.ask("n");
            assert_eq!(client.answer(), value(number), "reads are current");
        }
        if signal == "-STOP" {
            replicas.running[leader].signal("-CONT");
        } else if !signal.is_empty() {
            let mut ended = replicas.running.remove(leader).expect("it ran");
            let status = ended.child.wait().expect("an end");
            assert_eq!(status.success(), signal == "-TERM", "{status}");
            replicas.start();
        }
    }

    // All replicas restart from their disks.
    replicas.running.clear();
    replicas.start();
    client.ask("n");
    assert_eq!(client.answer(), value(400));
    client.ask("n=last");
    assert_eq!(client.answer(), "version 401");
    drop(client.input);
    let status = client.process.child.wait().expect("an end");
    assert!(status.success());
}

/// `tests/data/README.md` describes the archive.
#[test]
fn the_settings_of_an_earlier_release_are_all_there() {
    let mut replicas = Replicas::new();
    let folder = &replicas.folder;
    support::sample::unpack("591148c", folder);
    for name in IDS.map(|id| format!("{id}.node")) {
        std::fs::rename(folder.join("settings").join(&name), folder.join(name)).unwrap();
    }
    replicas.start();
    let mut client = Client::start(&replicas);
    for key in 0..8 {
        client.ask(&format!("key{key}"));
        assert_eq!(client.answer(), format!("value {key} of 591148c"));
        client.ask(&format!("key{key}=new"));
        assert_eq!(client.answer(), "version 2");
    }
}
