//! The example `settings` with three replicas and a client, all real processes. The leader is killed, stopped and
//! paused in the middle of writes.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use support::folder::Folder;
use support::harness::{Child, Harness};
use support::program::of_example;
use support::reserved_port::ReservedPort;

const IDS: [&str; 3] = ["a", "b", "c"];

struct Client {
    process: Child,
    harness: Harness,
}

impl Client {
    fn start(replicas: &Replicas) -> Self {
        let mut command = Command::new(of_example("settings_client"));
        command.env("SETTINGS_SERVICES", list(&replicas.services));
        let harness = Harness::default();
        let process = harness.start(command.stdin(Stdio::piped()));
        Self { process, harness }
    }

    fn answer(&mut self) -> String {
        self.harness
            .find("an answer", |line| (!line.is_stderr).then_some(line.text))
    }
}

/// The replicas, on reserved ports.
struct Replicas {
    peers: [ReservedPort; 3],
    services: [ReservedPort; 3],
    running: BTreeMap<&'static str, Child>,
    harness: Harness,
    folder: Folder,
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
            harness: Harness::default(),
            leader: (0, "a"),
        }
    }

    /// Starts the replicas that are not running.
    fn start(&mut self) {
        for (id, service) in IDS.iter().zip(&self.services) {
            self.running.entry(id).or_insert_with(|| {
                self.harness.start(
                    Command::new(of_example("settings"))
                        .env("SETTINGS_ID", id)
                        .env("SETTINGS_PEERS", list(&self.peers))
                        .env("SETTINGS_NEW_CLUSTER", "always")
                        .env("SETTINGS_DATA_DIR", &*self.folder)
                        .env("SETTINGS_SERVICE", service.address().to_string()),
                )
            });
        }
    }

    /// The replica that was elected last, according to the output of all replicas.
    fn leader(&mut self) -> &'static str {
        for line in self.harness.unread() {
            if let Some((_, token)) = line.text.split_once("this replica leads token=")
                && let Some((id, _)) = self.running.iter().find(|(_, it)| it.number == line.by)
            {
                self.leader = self.leader.max((token.parse().expect("a number"), id));
            }
        }
        self.leader.1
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
        client.process.tell(&format!("n={}", value(number)));
        // The change has been sent, but not answered.
        let leader = replicas.leader();
        let signal = match number {
            100 | 250 => "KILL",
            150 | 300 => "TERM",
            200 => "STOP",
            _ => "",
        };
        if !signal.is_empty() {
            replicas.running[leader].signal(signal);
        }
        assert_eq!(client.answer(), format!("version {number}"));
        if !signal.is_empty() || number % 20 == 0 {
            client.process.tell("n");
            assert_eq!(client.answer(), value(number), "reads are current");
        }
        if signal == "STOP" {
            replicas.running[leader].signal("CONT");
        } else if !signal.is_empty() {
            let status = replicas.running.remove(leader).expect("it ran").wait();
            assert_eq!(status.success(), signal == "TERM", "{status}");
            replicas.start();
        }
    }

    // All replicas restart from their disks.
    replicas.running.clear();
    replicas.start();
    client.process.tell("n");
    assert_eq!(client.answer(), value(400));
    client.process.tell("n=last");
    assert_eq!(client.answer(), "version 401");
    client.process.stdin = None;
    assert!(client.process.wait().success());
}

/// `tests/data/README.md` describes the archive.
#[test]
fn the_settings_of_an_earlier_release_are_all_there() {
    for commit in support::releases::since("591148c") {
        settings_are_all_there(&commit);
    }
}

fn settings_are_all_there(commit: &str) {
    let mut replicas = Replicas::new();
    let folder = &replicas.folder;
    support::sample::unpack(commit, folder);
    for name in IDS.map(|id| format!("{id}.node")) {
        std::fs::rename(folder.join("settings").join(&name), folder.join(name)).unwrap();
    }
    replicas.start();
    let mut client = Client::start(&replicas);
    for key in 0..8 {
        client.process.tell(&format!("key{key}"));
        assert_eq!(client.answer(), format!("value {key} of {commit}"));
        client.process.tell(&format!("key{key}=new"));
        assert_eq!(client.answer(), "version 2");
    }
}
