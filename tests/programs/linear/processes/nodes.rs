//! The processes of a cluster, each with its own directory and ports. The test can cut the network between them.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::LazyLock;

use super::until;
use super::ways::Ways;
use support::folder::Folder;
use support::process::Process;
use support::reserved_port::ReservedPort;

/// Short timeouts and small limits, so that elections, snapshots and purges happen often.
const OPTIONS: &[&str] = &[
    "--election-timeout=400ms",
    "--heartbeat-interval=50ms",
    "--request-timeout=600ms",
    "--snapshot-after=200",
    "--trailing=2000",
];

/// How many of a node's last output lines are shown after a failure.
const MOST_SAID: usize = 100;

static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| support::program::of_example("kv"));

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) mesh: SocketAddr,
    pub(crate) http: SocketAddr,
    /// The address for `RemoteClient`s.
    pub(crate) clients: SocketAddr,
    pub(crate) data: PathBuf,
    /// The command of the last start.
    command: Option<Command>,
    log: PathBuf,
    child: Option<Process>,
    _ports: [ReservedPort; 3],
}

impl Node {
    fn new(id: u64, folder: &Folder) -> io::Result<Self> {
        let ports = [
            ReservedPort::new()?,
            ReservedPort::new()?,
            ReservedPort::new()?,
        ];
        let [mesh, http, clients] = ports.each_ref().map(ReservedPort::address);
        let data = folder.join(id.to_string());
        fs::create_dir(&data)?;
        Ok(Self {
            id,
            mesh,
            http,
            clients,
            data,
            command: None,
            log: folder.join(format!("{id}.log")),
            child: None,
            _ports: ports,
        })
    }

    /// Starts a process, and remembers the command for restarts.
    pub(crate) fn run(&mut self, mut command: Command) -> io::Result<()> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        self.child = Some(Process::try_start(self.command.insert(command))?);
        Ok(())
    }

    /// The output of all processes of this node.
    pub(crate) fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the process has exited by itself.
    pub(crate) async fn exited(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("the node was started");
        until("the exit of a node", async || child.try_wait().unwrap()).await
    }

    /// Stops the process as a service manager does.
    pub(crate) async fn terminate(&mut self) {
        self.signal("TERM");
        let status = self.exited().await;
        assert!(status.success(), "node {}: {status}", self.id);
    }

    /// Kills the process without a shutdown, like a failure of its machine, and reaps it.
    pub(crate) fn kill(&mut self) {
        self.child = None;
    }

    pub(crate) fn signal(&self, signal: &str) {
        if let Some(child) = &self.child {
            child.signal(signal);
        }
    }
}

#[derive(Debug)]
pub(crate) struct Nodes {
    pub(crate) nodes: Vec<Node>,
    pub(crate) ways: Ways,
    _folder: Folder,
    /// The run succeeded, so the output of the processes is not shown.
    pub(crate) is_well: bool,
}

impl Nodes {
    /// Nodes with the ids from 1, which have no processes yet.
    pub(crate) fn new(count: u64) -> io::Result<Self> {
        let folder = Folder::new();
        let nodes = (1..=count).map(|id| Node::new(id, &folder));
        Ok(Self {
            nodes: nodes.collect::<io::Result<_>>()?,
            ways: Ways::new(),
            _folder: folder,
            is_well: false,
        })
    }

    /// Three processes of the example `kv`.
    pub(crate) async fn start() -> io::Result<Self> {
        let mut nodes = Self::new(3)?;
        for id in 1..=3 {
            let mut command = Command::new(&*PROGRAM);
            let node = nodes.node(id);
            command.arg("serve").args(OPTIONS).args([
                format!("--id={id}"),
                format!("--listen={}", node.mesh),
                format!("--http={}", node.http),
                format!("--data={}", node.data.display()),
            ]);
            for other in nodes.nodes.iter().filter(|other| other.id != id) {
                let proxy = nodes.ways.open(id, other.id, other.mesh).await?;
                command.arg(format!("--peer={}={proxy},{}", other.id, other.http));
            }
            nodes.node(id).run(command)?;
        }
        Ok(nodes)
    }

    pub(crate) fn node(&mut self, id: u64) -> &mut Node {
        let at = self.nodes.iter().position(|node| node.id == id);
        &mut self.nodes[at.unwrap_or(0)]
    }

    /// Restarts killed nodes. Returns an error if another node has ended by itself.
    pub(crate) fn revive(&mut self) -> io::Result<()> {
        for node in &mut self.nodes {
            let Some(child) = &mut node.child else {
                node.child = node.command.as_mut().map(Process::try_start).transpose()?;
                continue;
            };
            if let Some(status) = child.try_wait()? {
                let why = format!("node {} has ended by itself: {status}", node.id);
                return Err(io::Error::other(why));
            }
        }
        Ok(())
    }

    pub(crate) fn others(&self, id: u64) -> impl Iterator<Item = u64> {
        let ids = self.nodes.iter().map(|node| node.id);
        ids.filter(move |other| *other != id)
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.nodes.iter_mut().for_each(Node::kill);
        for node in self.nodes.iter().filter(|_| !self.is_well) {
            let said = node.output();
            let lines: Vec<_> = said.lines().collect();
            let last = &lines[lines.len().saturating_sub(MOST_SAID)..];
            eprintln!("---- node {}, at last:\n{}", node.id, last.join("\n"));
        }
    }
}
