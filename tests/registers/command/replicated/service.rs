//! A service with a replicated state and no code for operators, and three processes of it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use streamraft::Replica;
use streamraft::replicated::{Queryable, RemoteClient, Replicated, StateMachine};
use support::harness::Child;
use support::program::own_test;
use support::reserved_port::ReservedPort;
use support::{PATIENCE, until};

use crate::command::Shell;

pub(super) const IDS: [&str; 3] = ["a", "b", "c"];
pub(super) const PEERS_SECRET: &str = "peers-0123456789abcdef0123456789abcdef";
pub(super) const CLIENT_SECRET: &str = "client-0123456789abcdef0123456789abcdef";

/// Counts its commands, and keeps their bytes.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Notes(Vec<String>);

impl StateMachine for Notes {
    type Command = String;
    type Answer = usize;

    fn apply(&mut self, note: String, _: u32) -> usize {
        while has_file("stuck") {
            std::thread::sleep(Duration::from_millis(10));
        }
        self.0.push(note);
        self.0.len()
    }
}

impl Queryable for Notes {
    type Query = ();
    type Reply = usize;

    fn query(&self, (): ()) -> usize {
        self.0.len()
    }
}

/// A test steers the node `a` with files such as `a.stuck`.
fn has_file(kind: &str) -> bool {
    let id = std::env::var("BANK_ID").unwrap_or_default();
    Path::new(&format!("{id}.{kind}")).exists()
}

#[tokio::test]
#[ignore = "a program that other tests start"]
async fn program() {
    if std::env::var_os("BANK_DATA_DIR").is_none() {
        return;
    }
    let log = tracing_subscriber::fmt().with_writer(std::io::stderr);
    log.init();
    eprintln!("the program has started");
    if let Ok(file) = std::env::var("RESTORE") {
        let restored = Replicated::<Notes>::restore_from_env("BANK", file).await;
        restored.unwrap();
    }
    let node = Replicated::<Notes>::from_env("BANK").unwrap();
    let job = node.leadership().each(async |mut term| {
        while term.tick(Duration::from_secs(1)).await {}
        eprintln!("the job is draining");
        while has_file("busy") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    let stopped = node.serve_queries().run(job, Replica::stop_signal()).await;
    stopped.unwrap();
}

pub(super) struct Service {
    /// Dropped first, so that the logs are complete when the shell prints them.
    nodes: BTreeMap<&'static str, Child>,
    pub(super) shell: Shell,
    /// For peers, and for clients.
    ports: BTreeMap<&'static str, [ReservedPort; 2]>,
}

impl Service {
    pub(super) fn new() -> Self {
        let ports = |id| (id, [(); 2].map(|()| ReservedPort::new().unwrap()));
        Self {
            nodes: BTreeMap::new(),
            shell: Shell::new(""),
            ports: ["a", "b", "c", "d", "e", "f"].map(ports).into(),
        }
    }

    /// Three nodes that are ready, and their leader.
    pub(super) fn founded() -> (Self, &'static str) {
        let mut service = Self::new();
        for id in IDS {
            service.start(id, &[("BANK_NEW_CLUSTER", "always")]);
        }
        let leader = leader(&service.await_status("leading", |_| true));
        (service, leader)
    }

    pub(super) fn peers(&self) -> String {
        self.list(&IDS)
    }

    pub(super) fn list(&self, ids: &[&str]) -> String {
        let entry = |id: &&str| format!("{id}={}", self.ports[id][0].address());
        Vec::from_iter(ids.iter().map(entry)).join(",")
    }

    pub(super) fn client_addresses(&self) -> String {
        IDS.map(|id| self.ports[id][1].address().to_string())
            .join(",")
    }

    pub(super) fn client(&self) -> RemoteClient<Notes> {
        self.client_of(&IDS)
    }

    pub(super) fn client_of(&self, ids: &[&str]) -> RemoteClient<Notes> {
        let addresses = ids.iter().map(|id| self.ports[id][1].address().to_string());
        let client = RemoteClient::new("bank", addresses, CLIENT_SECRET);
        client.unwrap().with_timeout(PATIENCE)
    }

    /// The program with only these variables, and with its log in the file `ID.log`.
    pub(super) fn program(&self, id: &str) -> Command {
        let folder = &self.shell.folder;
        fs::create_dir_all(folder.join(id)).unwrap();
        let mut options = File::options();
        let log = options.append(true).create(true);
        let mut command = own_test(module_path!(), "program");
        command.env_clear().current_dir(&**folder);
        command.env("BANK_DATA_DIR", id);
        command.stdout(std::process::Stdio::piped());
        command.stderr(log.open(folder.join(format!("{id}.log"))).unwrap());
        command
    }

    pub(super) fn start(&mut self, id: &'static str, variables: &[(&str, &str)]) {
        let mut command = self.program(id);
        command.envs([
            ("BANK_ID", id),
            ("BANK_PEERS", &self.peers()),
            ("BANK_PEERS_SECRET", PEERS_SECRET),
            (
                "BANK_CLIENT_LISTEN",
                &self.ports[id][1].address().to_string(),
            ),
            ("BANK_CLIENT_SECRET", CLIENT_SECRET),
            ("BANK_DRAIN_TIMEOUT", "120s"),
        ]);
        command.envs(variables.iter().copied());
        self.nodes
            .insert(id, self.shell.harness.start_as_is(&mut command));
    }

    pub(super) fn signal(&self, id: &str, signal: &str) {
        self.nodes[id].signal(signal);
    }

    pub(super) fn kill(&mut self, id: &str) {
        self.nodes.remove(id);
    }

    pub(super) fn lose_disk(&mut self, id: &str) {
        self.kill(id);
        fs::remove_dir_all(self.shell.folder.join(id)).unwrap();
    }

    pub(super) fn set_file(&self, id: &str, kind: &str, exists: bool) {
        let file = self.shell.folder.join(format!("{id}.{kind}"));
        match exists {
            true => fs::write(file, "").unwrap(),
            false => fs::remove_file(file).unwrap(),
        }
    }

    /// A command line that has the service's variables, as in its pod.
    pub(super) fn in_pod(&self, line: &str) -> String {
        let peers = self.peers();
        format!("export BANK_PEERS={peers} BANK_PEERS_SECRET={PEERS_SECRET}; {line}")
    }

    /// Repeats a command until it has this result. On a loaded machine, a node can be silent for longer than a command waits.
    #[track_caller]
    pub(super) fn eventually(&self, line: &str, code: i32, text: &str) -> String {
        until(|| match self.shell.run(line) {
            (found, output) if found == code && output.contains(text) => Ok(output),
            found => Err(format!("{line}: {found:?}")),
        })
    }

    #[track_caller]
    pub(super) fn await_status(&self, state: &str, holds: impl Fn(&Value) -> bool) -> Value {
        until(|| {
            let (code, text) = self.shell.run(&self.in_pod("$S status --json"));
            let status: Value = serde_json::from_str(&text).expect(&text);
            if status["state"] == state && holds(&status) {
                let expected = [("leading", 0), ("unreachable", 3)];
                let expected = expected.iter().find(|(name, _)| *name == state);
                assert_eq!(code, expected.map_or(1, |(_, code)| *code));
                return Ok(status);
            }
            Err(format!("never {state}: {status:#}"))
        })
    }
}

pub(super) fn leader(status: &Value) -> &'static str {
    let leader = IDS.into_iter().find(|id| status["leader"]["id"] == *id);
    leader.unwrap()
}

pub(super) fn others(id: &str) -> [&'static str; 2] {
    let others = Vec::from_iter(IDS.into_iter().filter(|it| *it != id));
    others.try_into().unwrap()
}

pub(super) fn member<'a>(status: &'a Value, id: &str) -> &'a Value {
    let mut members = status["members"].as_array().unwrap().iter();
    members.find(|it| it["id"] == id).unwrap()
}
