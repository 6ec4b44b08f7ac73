//! Three processes of the example `kv`, each with its own folder. The test can cut the network between them.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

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
    pub(crate) http: SocketAddr,
    arguments: Vec<String>,
    log: PathBuf,
    child: Option<Process>,
}

impl Node {
    pub(crate) fn start(&mut self) -> io::Result<()> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut command = Command::new(&*PROGRAM);
        command
            .arg("serve")
            .args(OPTIONS)
            .args(&self.arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        self.child = Some(Process::try_start(&mut command)?);
        Ok(())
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
    /// The ports for the mesh and the HTTP interface of each node.
    _ports: Vec<[ReservedPort; 2]>,
    _folder: Folder,
    /// The run succeeded, so the output of the processes is not shown.
    pub(crate) is_well: bool,
}

impl Nodes {
    pub(crate) async fn start() -> io::Result<Self> {
        let folder = Folder::new();
        let ways = Ways::new();
        let ports = (0..3).map(|_| Ok([ReservedPort::new()?, ReservedPort::new()?]));
        let ports = ports.collect::<io::Result<Vec<_>>>()?;
        let addresses = ports
            .iter()
            .map(|node| node.each_ref().map(ReservedPort::address));
        let addresses: Vec<_> = (1..).zip(addresses).collect();
        let mut nodes = Vec::new();
        for (id, [mesh, http]) in &addresses {
            let data = folder.join(id.to_string());
            fs::create_dir(&data)?;
            let mut arguments = vec![
                format!("--id={id}"),
                format!("--listen={mesh}"),
                format!("--http={http}"),
                format!("--data={}", data.display()),
            ];
            for (other, [mesh, http]) in addresses.iter().filter(|(other, _)| other != id) {
                let proxy = ways.open(*id, *other, *mesh).await?;
                arguments.push(format!("--peer={other}={proxy},{http}"));
            }
            nodes.push(Node {
                id: *id,
                http: *http,
                arguments,
                log: folder.join(format!("{id}.log")),
                child: None,
            });
        }
        let mut nodes = Self {
            nodes,
            ways,
            _ports: ports,
            _folder: folder,
            is_well: false,
        };
        for node in &mut nodes.nodes {
            node.start()?;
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
                node.start()?;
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
            let said = fs::read_to_string(&node.log).unwrap_or_default();
            let lines: Vec<_> = said.lines().collect();
            let last = &lines[lines.len().saturating_sub(MOST_SAID)..];
            eprintln!("---- node {}, at last:\n{}", node.id, last.join("\n"));
        }
    }
}
