//! A cluster for the benchmark: three processes of the example `kv` on this machine, in a temporary directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::Failure;
use super::kv::Kv;
use super::load::{Ask, Target};
use example_support::folder::Folder;
use example_support::process::Process;
use example_support::reserved_port::ReservedPort;

/// How long it may take until there is a leader.
const PATIENCE: Duration = Duration::from_secs(120);

const SIZE: usize = 3;

/// The processes, and their folder, which is removed with them.
pub(crate) struct Cluster {
    children: Vec<Process>,
    nodes: Vec<String>,
    /// The ports of all meshes, then those for HTTP.
    ports: Vec<ReservedPort>,
    folder: Folder,
}

impl Cluster {
    /// Starts the nodes, and waits until one leads.
    pub(crate) async fn start(program: Option<PathBuf>) -> Result<Self, Failure> {
        let program = match program {
            Some(program) => program,
            None => build().await?,
        };
        let folder = Folder::inside(std::env::temp_dir(), "kv-bench")?;
        let ports = (0..2 * SIZE).map(|_| ReservedPort::new());
        let ports = ports.collect::<Result<Vec<_>, _>>()?;
        let nodes = ports[SIZE..].iter().map(|port| port.address().to_string());
        let mut cluster = Self {
            children: Vec::new(),
            nodes: nodes.collect(),
            ports,
            folder,
        };
        for number in 0..SIZE {
            let child = cluster.spawn(&program, number)?;
            cluster.children.push(child);
        }
        cluster.wait().await?;
        Ok(cluster)
    }

    pub(crate) const fn nodes(&self) -> &Vec<String> {
        &self.nodes
    }

    fn spawn(&self, program: &Path, number: usize) -> Result<Process, Failure> {
        let data = self.folder.join(number.to_string());
        fs::create_dir(&data)?;
        let mesh = |node: usize| self.ports[node].address();
        let http = |node: usize| &self.nodes[node];
        let mut command = Command::new(program);
        command
            .args(["serve", "--id", &number.to_string()])
            .args(["--listen", &mesh(number).to_string()])
            .args(["--http", http(number)])
            .arg("--data")
            .arg(&data)
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        for peer in (0..SIZE).filter(|peer| *peer != number) {
            let peer = format!("{peer}={},{}", mesh(peer), http(peer));
            command.args(["--peer", &peer]);
        }
        Ok(Process::try_start(&mut command)?)
    }

    async fn wait(&mut self) -> Result<(), Failure> {
        let end = Instant::now() + PATIENCE;
        let ask = Ask::Put {
            key: "first".to_owned(),
            value: "value".into(),
        };
        loop {
            let mut target = Kv::new(&self.nodes, 0, false);
            let left = end.saturating_duration_since(Instant::now());
            match timeout(left, target.ask(&ask)).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(_)) => sleep(Duration::from_millis(50)).await,
                Err(_) => return Err(format!("no node leads after {PATIENCE:?}").into()),
            }
            for child in &mut self.children {
                if let Some(status) = child.try_wait()? {
                    return Err(format!("a node has ended too early: {status}").into());
                }
            }
        }
    }
}

/// Lets cargo build the example `kv`, in release mode if this program was built so.
async fn build() -> Result<PathBuf, Failure> {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // `cargo run` sets these for this program. They would make cargo build some dependencies again.
    for (variable, _) in std::env::vars_os() {
        let name = variable.to_string_lossy();
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&variable);
        }
    }
    command
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(["build", "--quiet", "--features", "heavy", "--example", "kv"])
        .arg("--message-format=json-render-diagnostics")
        .stderr(Stdio::inherit());
    // This program is target/PROFILE/examples/kv_bench.
    let own = std::env::current_exe().unwrap_or_default();
    let profile = own.ancestors().nth(2);
    if profile.is_some_and(|folder| folder.ends_with("release")) {
        command.arg("--release");
    }
    let built = tokio::process::Command::from(command).output().await;
    let built = built.map_err(|error| format!("cargo cannot build the example kv: {error}"))?;
    let messages = built.stdout.split(|byte| *byte == b'\n');
    let found = messages
        .filter_map(|line| serde_json::from_slice::<Value>(line).ok())
        .filter(|message| message["target"]["name"] == "kv")
        .find_map(|message| Some(message["executable"].as_str()?.into()));
    Ok(found.ok_or("cargo did not build the example kv; use --kv PATH to name its program")?)
}
