//! Two live clusters in your browser, with buttons to break them: five processes with a static peer list, and three
//! that share only a register.
//!
//! ```text
//! cargo run --example dashboard
//! ```
//!
//! Then open the address that it prints. Kill the leader, pause it, or cut its links, and watch which node takes over.
//! The page switches between the two clusters. Ctrl-C stops all processes.
//!
//! The page also plays recorded runs of the simulator, such as a failed one: choose a file with the output of `Failure::replay`.
//!
//! `node.rs` is a node with a static peer list, `replica.rs` is a replica that uses the register in `register.rs`, and
//! `page.html` is the page. `replay.js` plays recorded runs, such as the one from `simulated.rs`. This file starts the
//! processes and connects them to the page. It requires Unix for signals and sockets.

#[cfg(unix)]
mod node;
mod register;
mod replica;
mod simulated;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::env;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::response::sse::{Event, Sse};
use axum::response::{Html, IntoResponse};
use axum::routing::{get, post};
use example_support::folder::Folder;
use example_support::process::signal;
use futures::{Stream, StreamExt, stream};
use serde::Deserialize;
use serde_json::{Value, json};
use streamraft::Replica;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::{Mutex, broadcast};
use tokio::task;
use tokio::time::{sleep, timeout};

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// How often a process reports its state.
const REPORT: Duration = Duration::from_millis(100);

/// How long the button "Remove" waits for the cluster.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// For so long, the page shows a replica that has ended.
const FAREWELL: Duration = Duration::from_secs(2);

/// The processes, and what they report.
struct Cluster {
    folder: PathBuf,
    /// The processes share a register. Otherwise, each has a list of all.
    has_register: bool,
    reports: broadcast::Sender<String>,
    /// `None`: the process has ended.
    nodes: Mutex<BTreeMap<u64, Option<Process>>>,
}

struct Process {
    child: Child,
    /// Only nodes with a list take commands.
    commands: Option<ChildStdin>,
    is_paused: bool,
}

/// A request from a button on the page.
#[derive(Deserialize)]
struct Act {
    r#do: String,
    id: Option<u64>,
    to: Option<u64>,
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match &arguments[..] {
        _ if !cfg!(unix) => Err("the dashboard needs Unix, for signals and sockets".into()),
        #[cfg(unix)]
        [node, folder, id, ids @ ..] if node == "node" => {
            let ids: Result<Vec<u64>, _> = ids.iter().map(|id| id.parse()).collect();
            node::run(id.parse()?, ids?, folder.as_ref()).await
        }
        [replica, folder, id] if replica == "replica" => {
            replica::run(id.parse()?, register::open(folder.as_ref())?).await
        }
        [] => serve("127.0.0.1:7400").await,
        [address] if address != "--help" => serve(address).await,
        _ => Err("usage: dashboard [ADDRESS]".into()),
    }
}

/// Runs both clusters and the page.
async fn serve(address: &str) -> Result<(), Failure> {
    let listener = TcpListener::bind(address).await;
    let listener = listener.map_err(|error| format!("cannot listen on {address}: {error}"))?;
    let folder = Folder::inside(env::temp_dir(), "dashboard")?;
    let listed = Cluster::start(folder.join("list"), 5, false).await?;
    let sharing = Cluster::start(folder.join("shared"), 3, true).await?;
    let router = Router::new()
        .route("/replay.js", get(replay))
        .route("/run.jsonl", get(run))
        .merge(listed.routes())
        .nest("/register", sharing.routes());
    println!("open http://{}", listener.local_addr()?);
    tokio::select! {
        served = axum::serve(listener, router) => served?,
        () = Replica::stop_signal() => {}
    }
    for cluster in [listed, sharing] {
        for process in cluster.nodes.lock().await.values_mut().flatten() {
            // Ctrl-C may have ended it already.
            let _ = process.child.kill().await;
        }
    }
    Ok(())
}

/// Prints a report as a line of JSON.
fn print(report: &Value) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{report}")?;
    out.flush()
}

async fn replay() -> impl IntoResponse {
    let kind = [("content-type", "text/javascript")];
    (kind, include_str!("replay.js"))
}

async fn run() -> Result<String, &'static str> {
    let simulated = task::spawn_blocking(simulated::run).await;
    simulated.ok().flatten().ok_or("no run breaks the rule")
}

/// All reports from now on, as server-sent events. The first ones are about processes that cannot report.
async fn events(
    State(cluster): State<Arc<Cluster>>,
) -> Sse<impl Stream<Item = Result<Event, Infallible>>> {
    let reports = cluster.reports.subscribe();
    let silent = cluster.silent().await.into_iter();
    let silent = silent.map(|report| Ok(Event::default().data(report.to_string())));
    Sse::new(
        stream::iter(silent).chain(stream::unfold(reports, async |mut reports| {
            loop {
                match reports.recv().await {
                    Ok(report) => return Some((Ok(Event::default().data(report)), reports)),
                    // A slow browser misses some. Each report has the whole state of its node.
                    Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => return None,
                }
            }
        })),
    )
}

async fn act(State(cluster): State<Arc<Cluster>>, body: Bytes) -> impl IntoResponse {
    let acted = async { cluster.act(serde_json::from_slice(&body)?).await };
    acted.await.map_err(|error| error.to_string())
}

impl Cluster {
    async fn start(folder: PathBuf, size: u64, has_register: bool) -> Result<Arc<Self>, Failure> {
        std::fs::create_dir_all(&folder)?;
        let cluster = Arc::new(Self {
            folder,
            has_register,
            reports: broadcast::channel(4_096).0,
            nodes: Mutex::new((1..=size).map(|id| (id, None)).collect()),
        });
        if has_register {
            register::create(&cluster.folder).await?;
            let (register, cluster) = (register::open(&cluster.folder)?, Arc::clone(&cluster));
            tokio::spawn(register::watch(register, move |said| cluster.report(said)));
        }
        for id in 1..=size {
            let start = Act {
                r#do: "start".into(),
                id: Some(id),
                to: None,
            };
            cluster.act(start).await?;
        }
        Ok(cluster)
    }

    fn routes(self: &Arc<Self>) -> Router {
        Router::new()
            .route("/", get(async || Html(include_str!("page.html"))))
            .route("/events", get(events))
            .route("/act", post(act))
            .with_state(Arc::clone(self))
    }

    async fn act(self: &Arc<Self>, act: Act) -> Result<(), Failure> {
        let mut nodes = self.nodes.lock().await;
        let id = match act.id {
            Some(id) => id,
            None => nodes.keys().max().map_or(1, |id| id + 1),
        };
        match &*act.r#do {
            "start" => {
                let process = self.spawn(id, nodes.keys())?;
                nodes.insert(id, Some(process));
            }
            "add" => {
                nodes.insert(id, None);
                let process = self.spawn(id, nodes.keys())?;
                nodes.insert(id, Some(process));
                let voters: Vec<u64> = nodes.keys().copied().collect();
                self.request_voters(&mut nodes, &voters).await?;
            }
            "remove" => {
                let voters: Vec<u64> = nodes.keys().copied().filter(|it| *it != id).collect();
                self.request_voters(&mut nodes, &voters).await?;
                // The other nodes may need the vote of a running node until one of them has confirmed its removal.
                if !self.has_register && matches!(nodes.get(&id), Some(Some(_))) {
                    let confirmed = timeout(REMOVAL_TIMEOUT, self.wait_for_voters(&voters)).await;
                    confirmed.map_err(|_| "the removal is not confirmed, so the node keeps running: restore the majority, and try again")?;
                }
                if let Some(mut process) = nodes.remove(&id).flatten() {
                    process.child.kill().await?;
                }
                self.report(&json!({ "id": id, "gone": true }));
            }
            "kill" => {
                if let Some(mut process) = nodes.insert(id, None).flatten() {
                    process.child.kill().await?;
                }
                self.report(&json!({ "id": id, "role": "dead" }));
            }
            "register" => register::toggle(&self.folder)?,
            "transfer" => tell_all(&mut nodes, &format!("transfer {id}")).await?,
            what => {
                let Some(Some(process)) = nodes.get_mut(&id) else {
                    return Err(format!("node {id} does not run").into());
                };
                if what == "stop" {
                    process.signal("TERM")?;
                } else if what == "pause" {
                    process.is_paused = !process.is_paused;
                    process.signal(if process.is_paused { "STOP" } else { "CONT" })?;
                    if process.is_paused {
                        self.report(&json!({ "id": id, "role": "paused" }));
                    }
                } else {
                    let to = act.to.map_or_else(String::new, |to| format!(" {to}"));
                    process.tell(&format!("{what}{to}")).await?;
                }
            }
        }
        Ok(())
    }

    fn report(&self, report: &Value) {
        // Without a browser, nobody listens.
        let _ = self.reports.send(report.to_string());
    }

    /// The states of the processes that cannot report, because they were killed or are paused.
    async fn silent(&self) -> Vec<Value> {
        let nodes = self.nodes.lock().await;
        let roles = nodes.iter().filter_map(|(id, process)| match process {
            None => (!self.has_register).then_some((id, "dead")),
            Some(process) => process.is_paused.then_some((id, "paused")),
        });
        let reports = roles.map(|(id, role)| json!({ "id": id, "role": role }));
        reports.collect()
    }

    /// A replica without a list never comes back, because each start makes a new one. So it leaves the page.
    async fn forget(&self, id: u64) {
        let process = self.nodes.lock().await.insert(id, None).flatten();
        let has_stopped = match process {
            Some(mut process) => process.child.wait().await.is_ok_and(|it| it.success()),
            None => false,
        };
        let role = if has_stopped { "stopped" } else { "dead" };
        self.report(&json!({ "id": id, "role": role }));
        sleep(FAREWELL).await;
        self.report(&json!({ "id": id, "gone": true }));
    }

    /// Sends the new list of voters to all nodes. The leader changes one voter at a time.
    async fn request_voters(
        &self,
        nodes: &mut BTreeMap<u64, Option<Process>>,
        voters: &[u64],
    ) -> Result<(), Failure> {
        if self.has_register {
            return Ok(());
        }
        let ids: Vec<String> = voters.iter().map(u64::to_string).collect();
        tell_all(nodes, &format!("nodes {}", ids.join(" "))).await
    }

    /// Waits until `Leadership::wait_for_voters` has succeeded with this list on any node.
    async fn wait_for_voters(&self, voters: &[u64]) {
        let mut reports = self.reports.subscribe();
        loop {
            // A missed report does not matter, because the nodes repeat theirs.
            let line = reports.recv().await.unwrap_or_default();
            let report: Value = serde_json::from_str(&line).unwrap_or_default();
            if report["confirmed"] == true && report["voters"] == json!(voters) {
                return;
            }
        }
    }

    /// Starts the process of a node. Its reports go to all browsers.
    fn spawn<'a>(
        self: &Arc<Self>,
        id: u64,
        ids: impl Iterator<Item = &'a u64>,
    ) -> Result<Process, Failure> {
        let mut command = Command::new(env::current_exe()?);
        if self.has_register {
            let replica = command.arg("replica").arg(&self.folder);
            replica.arg(id.to_string()).stdin(Stdio::null());
        } else {
            let node = command.arg("node").arg(&self.folder).arg(id.to_string());
            node.args(ids.map(u64::to_string)).stdin(Stdio::piped());
        }
        let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let out = child.stdout.take().ok_or("the process has no output")?;
        let cluster = Arc::clone(self);
        tokio::spawn(async move {
            let mut lines = BufReader::new(out).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                let _ = cluster.reports.send(line);
            }
            if cluster.has_register {
                cluster.forget(id).await;
            }
        });
        Ok(Process {
            commands: child.stdin.take(),
            child,
            is_paused: false,
        })
    }
}

async fn tell_all(
    nodes: &mut BTreeMap<u64, Option<Process>>,
    command: &str,
) -> Result<(), Failure> {
    for process in nodes.values_mut().flatten() {
        process.tell(command).await?;
    }
    Ok(())
}

impl Process {
    async fn tell(&mut self, command: &str) -> Result<(), Failure> {
        let commands = self.commands.as_mut();
        let commands = commands.ok_or("a replica with a register takes no commands")?;
        commands
            .write_all(format!("{command}\n").as_bytes())
            .await?;
        Ok(commands.flush().await?)
    }

    fn signal(&self, name: &str) -> Result<(), Failure> {
        let id = self.child.id().ok_or("the process has ended")?;
        Ok(signal(id, name)?)
    }
}
