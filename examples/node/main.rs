//! Runs one node of a cluster. Start it once on each machine, or three times on this one:
//!
//! ```text
//! cargo run --features heavy --example node -- --id a --listen 127.0.0.1:7001 --peer b=127.0.0.1:7002 --peer c=127.0.0.1:7003
//! cargo run --features heavy --example node -- --id b --listen 127.0.0.1:7002 --peer a=127.0.0.1:7001 --peer c=127.0.0.1:7003
//! cargo run --features heavy --example node -- --id c --listen 127.0.0.1:7003 --peer a=127.0.0.1:7001 --peer b=127.0.0.1:7002
//! ```
//!
//! Standard output has one line for every change of the node's state, and one for each `state` command:
//!
//! ```text
//! 12.345s leader term=904332902417 leader=a nodes=a,b,c learners=- followers=b,c lease=430ms listen=127.0.0.1:7001
//! ```
//!
//! The line has the seconds since the start, the node's type, and then `key=value`, with `-` for nothing. `listen` has the
//! real port if `--listen` has port 0. During a change there are also `target=..`, `waiting_for=..` and
//! `transferring_to=..`. Programs should look for the keys, because later versions may add some. Errors and warnings go to
//! standard error; `RUST_LOG=debug` shows more.
//!
//! Standard input takes the commands that `help` lists. The node keeps running after the end of its input. Ctrl-C and SIGTERM
//! stop the node, and a leader first hands leadership over.
//!
//! With `--data DIR`, the node keeps its term, its vote and the list of voters in `DIR/ID.vote`, and continues from there after
//! a restart. It saves a change before it sends any message that depends on it. The directory must exist. The node exits with a
//! message and status 1 if it cannot write there, if another process has the file open, or if the file is damaged or belongs to
//! another node or cluster.
//!
//! **Without `--data` nothing is saved**, and every start counts as a start with an empty disk:
//!
//! - The vote of a restarted node does not count until the node has caught up with a leader.
//! - If a majority restarts at once, there is no leader. Stop all nodes and start them again: this creates a new cluster, with greater
//!   tokens.
//!
//! With `--tls DIR` every connection is encrypted, and both sides show a certificate: `DIR/ca.pem` is the certificate authority
//! of the cluster, `DIR/ID.pem` and `DIR/ID.key` belong to the node. The example `certs` makes such a directory. A peer without a
//! valid certificate for its id is refused, and standard error names it. **Without `--tls`** a node that listens beyond
//! loopback needs the variable `PEERS_SECRET`: a shared secret, or `none` in a trusted network.

mod connections;
mod order;
mod votes;

use std::io::{self, BufRead, Write};
use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use futures::{SinkExt, StreamExt};
use streamraft::store::Durable;
use streamraft::transport::Mesh;
use streamraft::{Config, HardState, NodeId, NodeState, Over, OverError, TinyRaft};
use tokio::sync::mpsc;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::debug_fn;
use tracing_subscriber::prelude::*;

use order::{Address, HELP, Order};
use votes::Votes;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The default for `RUST_LOG`: problems, elections, and peers that connect or are refused.
const SHOWN: &str = "warn,node=info,streamraft::election=info,streamraft::transport::mesh=info,streamraft::transport::mesh::accept=debug";

/// One node of a cluster that elects a leader.
#[derive(Parser)]
struct Args {
    /// The node's name, unique in the cluster: 1 to 63 bytes without white space
    #[arg(long)]
    id: NodeId,
    /// The address on which this node listens; port 0 for any free port
    #[arg(long, value_name = "HOST:PORT")]
    listen: String,
    /// Another node and its address; repeat it for each node
    #[arg(long = "peer", value_name = "ID=HOST:PORT")]
    peers: Vec<Address>,
    /// Start outside the cluster, and wait until the command `nodes` on another node adds this one
    #[arg(long)]
    join: bool,
    /// Save the vote in DIR/ID.vote, for restarts; the folder must exist
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Encrypt, and refuse peers without a certificate: DIR/ca.pem, DIR/ID.pem, DIR/ID.key
    #[arg(long, value_name = "DIR")]
    tls: Option<PathBuf>,
    /// The cluster's name, the same on every node
    #[arg(long, value_name = "NAME", default_value = "")]
    cluster: String,
    /// How long a leader may be silent before the others replace it; the same on every node
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = humantime::parse_duration)]
    election_timeout: Duration,
    /// How often the leader sends a heartbeat
    #[arg(long, value_name = "DURATION", default_value = "100ms", value_parser = humantime::parse_duration)]
    heartbeat_interval: Duration,
    /// How long no other node can lead after this leader's last heartbeat; by default half the election timeout, or five
    /// heartbeat intervals if that is longer
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    lease_duration: Option<Duration>,
    /// Vouch that no proxy is between the nodes; a killed leader is then replaced within milliseconds
    #[arg(long)]
    no_proxies: bool,
    /// Only vote, and never lead: a third vote for two replicas, on a small machine
    #[arg(long)]
    witness: bool,
    /// The node with the highest priority leads, if it can
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    priority: u64,
}

impl Args {
    fn config(&self, saved: Option<HardState>) -> Result<Config, Failure> {
        let mut config = if self.join {
            Config::join(self.id.clone())
        } else {
            let peers = self.peers.iter().map(|peer| peer.id.clone());
            Config::with_id(self.id.clone(), peers.chain([self.id.clone()]))?
        };
        if let Some(duration) = self.lease_duration {
            config = config.lease_duration(duration);
        }
        Ok(config
            .restore(saved)
            .cluster(&self.cluster)
            .election_timeout(self.election_timeout)
            .heartbeat_interval(self.heartbeat_interval)
            .can_lead(!self.witness)
            .leader_priority(self.priority))
    }
}

/// The node, its vote and its connections.
type Node = Over<Durable<TinyRaft, Votes>, Mesh>;

/// The program's only task.
async fn run(args: &Args) -> Result<(), Failure> {
    let started = Instant::now();
    let (votes, saved) = Votes::open(args.data.as_deref(), &args.id, &args.cluster)?;
    let node = TinyRaft::new(args.config(saved)?)?;
    let mesh = connections::open(args).await?;
    tracing::info!("{} saves its vote {votes}", args.id);
    let mut shown = node.state().clone();
    let mut node = node.durable(votes).over(mesh);
    show(started, &node, &shown)?;

    let mut lines = lines_of_stdin();
    let mut stop_asked = pin!(streamraft::Replica::stop_signal());
    let mut stopping = false;
    loop {
        tokio::select! {
            item = node.next() => match item {
                // A stopped node sends its last messages, and then its stream ends.
                None => break,
                Some(Ok(state)) if state == shown => {}
                Some(Ok(state)) => {
                    show(started, &node, &state)?;
                    shown = state;
                }
                // The vote could not be saved, so no message that depends on it may be sent.
                Some(Err(OverError::Node(error))) => return Err(error.into()),
                Some(Err(error)) => tracing::warn!("{error}"),
            },
            Some(line) = lines.recv() => {
                let order = line.parse();
                if let Err(error) = order.and_then(|order| obey(order, &mut node, started)) {
                    eprintln!("{error}");
                }
            }
            () = &mut stop_asked, if !stopping => {
                stopping = true;
                node.get_mut().get_mut().stop();
            }
        }
    }
    // This takes at most 2 s, even if a peer does not read.
    let Ok(()) = node.transport_mut().close().await;
    Ok(())
}

/// Executes an order. Even a refused list of nodes sets the addresses in it.
fn obey(order: Order, node: &mut Node, started: Instant) -> Result<(), Failure> {
    if let Order::Nodes(_, addresses) = &order {
        for Address { id, at } in addresses {
            node.transport_mut().insert_peer(id.clone(), at.as_str());
        }
    }
    let durable = node.get_mut();
    match order {
        Order::Nodes(nodes, _) => {
            durable.get_mut().set_nodes(nodes.clone())?;
            let confirmed = durable.leadership().wait_for_voters(nodes.clone());
            tokio::spawn(async move {
                match confirmed.await {
                    Ok(()) => eprintln!(
                        "the voters {nodes:?} are confirmed, so you may stop the removed nodes"
                    ),
                    Err(error) => eprintln!("the voters {nodes:?} are not confirmed: {error}"),
                }
            });
        }
        Order::Transfer(to) => durable.get_mut().transfer(to)?,
        Order::Resign => durable.get_mut().resign(),
        Order::Priority(priority) => durable.get_mut().set_priority(priority),
        Order::State => show(started, node, node.get_ref().state())?,
        Order::Stop => durable.get_mut().stop(),
        Order::Panic => panic!("the command `panic` was given"),
        Order::Help => eprintln!("{HELP}"),
    }
    Ok(())
}

/// Prints the line that the documentation of this program describes.
fn show(started: Instant, node: &Node, state: &NodeState) -> io::Result<()> {
    let mut fields = vec![
        ("term", state.term().to_string()),
        ("leader", or_dash(state.leader())),
        ("nodes", list(state.voters())),
        ("learners", list(state.learners())),
        ("followers", list(state.followers())),
        ("lease", or_dash(state.lease().map(time_left))),
        ("listen", or_dash(node.transport().local_addr())),
    ];
    if state.target() != state.voters() {
        fields.push(("target", list(state.target())));
    }
    if !state.waiting_for().is_empty() {
        fields.push(("waiting_for", list(state.waiting_for())));
    }
    if let Some(to) = state.transferring_to() {
        fields.push(("transferring_to", to.to_string()));
    }
    let mut out = io::stdout().lock();
    let seconds = started.elapsed().as_secs_f64();
    write!(out, "{seconds:.3}s {}", state.node_type())?;
    for (key, value) in fields {
        write!(out, " {key}={value}")?;
    }
    writeln!(out)?;
    out.flush()
}

fn list(ids: &[NodeId]) -> String {
    let ids: Vec<_> = ids.iter().map(NodeId::as_str).collect();
    or_dash((!ids.is_empty()).then(|| ids.join(",")))
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn time_left(end: Instant) -> String {
    let left = end.saturating_duration_since(Instant::now());
    format!("{}ms", left.as_millis())
}

/// The lines of standard input. They come from another thread, because a read from a terminal cannot be cancelled. With
/// tokio's standard input, the process would not end until somebody pressed Enter.
fn lines_of_stdin() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(8);
    std::thread::spawn(move || {
        for line in io::stdin().lock().lines().map_while(Result::ok) {
            if !line.trim().is_empty() && sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    lines
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let args = Args::parse();
    // Print events as `message: error`, like the errors that end this program.
    let fields = debug_fn(|out, field, value| match field.name() {
        "message" | "error" => write!(out, "{value:?}"),
        name => write!(out, "{name}={value:?}"),
    });
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(io::stderr)
        .without_time()
        .with_target(false)
        .fmt_fields(fields.delimited(": "))
        .finish()
        .with(example_support::log::filter(SHOWN))
        .init();
    match run(&args).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("node: {error}");
            ExitCode::FAILURE
        }
    }
}
