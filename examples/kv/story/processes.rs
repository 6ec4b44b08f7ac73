//! Nodes as processes: starts, kills and restarts them, and asks for their status. All end with the demonstration.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use tokio::time::sleep;

use super::super::Failure;
use super::super::client::{Ask, Cluster};
use example_support::folder::Folder;
use example_support::process::Process;
use example_support::reserved_port::ReservedPort;

const OPTIONS: &[&str] = &[
    "--election-timeout",
    "500ms",
    "--heartbeat-interval",
    "50ms",
    // So small that a node needs a snapshot even after a short absence.
    "--snapshot-after",
    "80",
    "--trailing",
    "2000",
];

/// How long a node may take to answer a status request.
const ANSWER: Duration = Duration::from_secs(2);

/// The pause between two status requests.
const PAUSE: Duration = Duration::from_millis(5);

/// How many bytes of each node's output are shown after an error.
const LAST_WORDS: usize = 2_000;

/// The processes of one cluster, and their folder.
pub(crate) struct Processes {
    nodes: BTreeMap<u64, Node>,
    cluster: Cluster,
    /// This field stands after `nodes`, so that the processes end before their folder is removed.
    folder: Folder,
}

struct Node {
    mesh: ReservedPort,
    http: ReservedPort,
    child: Option<Process>,
    /// The length of the node's output file when the process started.
    log_before: usize,
}

/// The leader, and its term.
pub(crate) struct Leader {
    pub(crate) id: u64,
    pub(crate) term: u64,
}

impl Processes {
    /// Prepares this number of nodes on ports of this machine. None runs yet.
    pub(crate) fn new(count: u64) -> Result<Self, Failure> {
        let folder = Folder::inside(std::env::temp_dir(), "kv")?;
        let mut nodes = BTreeMap::new();
        for id in 1..=count {
            fs::create_dir(folder.join(id.to_string()))?;
            let node = Node {
                mesh: ReservedPort::new()?,
                http: ReservedPort::new()?,
                child: None,
                log_before: 0,
            };
            nodes.insert(id, node);
        }
        let cluster = Cluster::new(Vec::new(), ANSWER);
        Ok(Self {
            nodes,
            cluster,
            folder,
        })
    }

    /// The addresses of the nodes for clients.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let nodes = self.nodes.values();
        nodes.map(|it| it.http.address().to_string()).collect()
    }

    pub(crate) fn address(&self, id: u64) -> String {
        self.nodes
            .get(&id)
            .map_or_else(String::new, |it| it.http.address().to_string())
    }

    pub(crate) fn start(&mut self, id: u64) -> Result<(), Failure> {
        let log = self.log(id);
        let log_file = OpenOptions::new().create(true).append(true).open(&log)?;
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["serve", "--id", &id.to_string()])
            .args(OPTIONS);
        command.arg("--data").arg(self.folder.join(id.to_string()));
        for (peer, node) in &self.nodes {
            let (mesh, http) = (node.mesh.address(), node.http.address());
            if *peer == id {
                command.args(["--listen", &mesh.to_string(), "--http", &http.to_string()]);
            } else {
                command.args(["--peer", &format!("{peer}={mesh},{http}")]);
            }
        }
        let log_before = log_file.metadata()?.len() as usize;
        command
            .env("RUST_LOG", "warn,kv=info")
            .stdin(Stdio::null())
            .stdout(Stdio::from(log_file.try_clone()?))
            .stderr(Stdio::from(log_file));
        let node = self.nodes.get_mut(&id).ok_or("no such node")?;
        node.child = Some(Process::try_start(&mut command)?);
        node.log_before = log_before;
        Ok(())
    }

    /// Kills a node as a power failure would.
    pub(crate) fn kill(&mut self, id: u64) -> Result<(), Failure> {
        self.all_run()?;
        self.nodes.get_mut(&id).ok_or("no such node")?.child = None;
        Ok(())
    }

    /// Returns an error if a node has ended by itself.
    fn all_run(&mut self) -> Result<(), Failure> {
        for (id, node) in &mut self.nodes {
            if let Some(child) = &mut node.child
                && let Some(status) = child.try_wait()?
            {
                return Err(format!("node {id} has ended by itself: {status}").into());
            }
        }
        Ok(())
    }

    /// Waits for a leader in this term or a later one.
    pub(crate) async fn leader(&mut self, least_term: u64) -> Result<Leader, Failure> {
        loop {
            for (id, node) in &self.nodes {
                if node.child.is_none() {
                    continue;
                }
                let (address, ask) = (node.http.address().to_string(), Ask::status());
                let asked = self.cluster.ask_only(&address, &ask).await;
                let Ok(answer) = asked else { continue };
                let status = answer.json();
                let term = status["term"].as_u64().unwrap_or_default();
                if status["role"] == "leader" && term >= least_term {
                    return Ok(Leader { id: *id, term });
                }
            }
            self.all_run()?;
            sleep(PAUSE).await;
        }
    }

    /// Waits until a node has applied this entry.
    pub(crate) async fn caught_up(&mut self, id: u64, index: u64) -> Result<(), Failure> {
        let address = self.address(id);
        loop {
            if let Ok(answer) = self.cluster.ask_only(&address, &Ask::status()).await
                && answer.json()["applied"].as_u64() >= Some(index)
            {
                return Ok(());
            }
            self.all_run()?;
            sleep(PAUSE).await;
        }
    }

    /// How a node has restored its state since its last start.
    pub(crate) fn restored(&self, id: u64) -> String {
        let log = fs::read_to_string(self.log(id)).unwrap_or_default();
        let before = self.nodes.get(&id).map_or(0, |node| node.log_before);
        let since = log.get(before..).unwrap_or_default();
        let snapshots: Vec<_> = since
            .lines()
            .filter_map(|line| {
                line.split_once("restored from the snapshot at ")?
                    .1
                    .split(':')
                    .next()
            })
            .collect();
        match snapshots.as_slice() {
            [] => "from its log".to_owned(),
            [one] => format!("from the snapshot at {one} and the log after it"),
            more => format!(
                "from the snapshots at {} and the log after them",
                more.join(" and ")
            ),
        }
    }

    fn log(&self, id: u64) -> PathBuf {
        self.folder.join(format!("{id}.log"))
    }

    /// The end of each node's output, for error messages.
    pub(crate) fn last_words(&self) -> String {
        let mut words = String::new();
        for id in self.nodes.keys() {
            let log = fs::read_to_string(self.log(*id)).unwrap_or_default();
            let from = log.len().saturating_sub(LAST_WORDS);
            let from = (from..=log.len()).find(|at| log.is_char_boundary(*at));
            words += &format!(
                "---- the end of the output of node {id}:\n{}",
                &log[from.unwrap_or(0)..]
            );
        }
        words
    }
}
