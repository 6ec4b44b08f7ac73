//! One node: its log on its disk, its connections with the others, its machine, and its HTTP interface.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::{FutureExt, StreamExt};
use serde_json::{Value, json};
use streamraft::raft::{DiskLog, LogLimits, Raft, RaftMessage, SessionRequest};
use streamraft::transport::Mesh;
use streamraft::{Config, NodeState, Over, OverError};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::Failure;
use super::admin::{self, Order};
use super::args::Serve;
use super::http::{self, MOST_KEY, Service};
use super::listen;
use super::machine::RULES;
use super::replica::Replica;
use super::snapshots::Snapshots;

/// The maximum size of the rest of an entry, without its key and its value.
const BESIDE: usize = SessionRequest::OVERHEAD + 128;

/// How long a node that was stopped may take to hand over.
const GRACE: Duration = Duration::from_secs(2);

type Node = Raft<DiskLog<u64>, u64>;
type Connections = Mesh<u64, RaftMessage<u64>>;

pub(crate) async fn run(args: Serve) -> Result<(), Failure> {
    let started = Instant::now();
    let limits = LogLimits::default()
        .proposal(args.max_value as usize + MOST_KEY + BESIDE)
        .trailing(args.trailing);
    let mut raft = open(&args, limits)?;
    let listener = TcpListener::bind(args.http).await;
    let listener = listener.map_err(|error| format!("cannot listen on {}: {error}", args.http))?;
    let mesh = connect(&args, limits, listener.local_addr()?)?;
    show_addresses(started, args.id, &listener, &mesh)?;

    let snapshots = Snapshots {
        entries: args.snapshot_after,
        bytes: args.snapshot_bytes,
    };
    let newest = raft.log().snapshot().map_or(0, |it| it.position.index);
    let (client, applied) = (raft.client(), raft.applied_with_rules(0, RULES));
    client.allow_rules(args.rules);
    let (replica, applying) = Replica::new(client, applied, snapshots, newest);

    let (node, orders) = mpsc::channel(16);
    let (leader, known_leader) = watch::channel(None);
    let router = http::router(Service {
        replica,
        others: args.peers.into_iter().map(|it| (it.id, it.http)).collect(),
        leader: known_leader,
        node,
        max_value: args.max_value as usize,
        room: http::room(args.max_value as usize),
        request_timeout: args.request_timeout,
    });
    let (no_more, closed) = oneshot::channel();
    let serving = listen::serve(
        listener,
        router,
        args.max_connections,
        args.request_timeout,
        closed,
    );
    let work = Work {
        started,
        orders,
        leader,
        no_more: Some(no_more),
        applying: tokio::spawn(applying),
        serving: tokio::spawn(serving),
    };
    drive(raft.over(mesh), work).await
}

/// The other parts of the process.
struct Work {
    started: Instant,
    orders: mpsc::Receiver<Order>,
    /// The leader, and where it answers clients.
    leader: watch::Sender<Option<(u64, String)>>,
    /// Closes the HTTP interface when it is dropped.
    no_more: Option<oneshot::Sender<()>>,
    applying: JoinHandle<Result<(), Failure>>,
    serving: JoinHandle<()>,
}

/// Polls the node until it ends. Executes orders and handles the stop signal meanwhile.
async fn drive(mut node: Over<Node, Connections>, mut work: Work) -> Result<(), Failure> {
    let mut applying = work.applying.fuse();
    let mut stop_asked = pin!(streamraft::Replica::stop_signal());
    let mut end = pin!(sleep(Duration::MAX));
    let mut is_stopping = false;
    let mut shown = String::new();
    loop {
        tokio::select! {
            item = node.next() => match item {
                // A stopped node sends its last messages, and then its stream ends.
                None => return Ok(()),
                Some(Ok(state)) => {
                    work.leader.send_replace(leader_of(&node));
                    let line = line(&state);
                    if line != shown {
                        say(work.started, &line)?;
                        shown = line;
                    }
                }
                // A node with a full disk or deleted files logs that, and continues when it can. Any other error of the log is final.
                Some(Err(OverError::Node(error))) if error.is_recoverable() => {}
                Some(Err(OverError::Node(failure))) => return Err(failure.into()),
                Some(Err(error)) => tracing::error!("{error}"),
            },
            Some(order) = work.orders.recv() => obey(node.get_mut(), order),
            // The machine ends with the node, or with an entry that it cannot apply.
            ended = &mut applying => ended??,
            // Stop accepting requests first. After the open ones are answered, the node hands leadership over.
            () = &mut stop_asked, if work.no_more.is_some() => {
                work.no_more = None;
            }
            _ = &mut work.serving, if !is_stopping => {
                is_stopping = true;
                node.get_mut().stop();
                end.set(sleep(GRACE));
            }
            // Do not wait for a peer that does not read.
            () = &mut end => return Ok(()),
        }
    }
}

/// The leader, and its address for clients.
fn leader_of(node: &Over<Node, Connections>) -> Option<(u64, String)> {
    let leader = *node.get_ref().state().leader()?;
    let service = node.transport().service_of(&leader)?;
    Some((leader, service.to_owned()))
}

/// Executes an order. The caller may have gone, so a reply that fails is ignored.
fn obey(node: &mut Node, order: Order) {
    match order {
        Order::Status(reply) => drop(reply.send(status(node))),
        Order::SetNodes(nodes, reply) => drop(reply.send(node.set_nodes(nodes))),
        Order::ForceNodes(nodes, reply) => drop(reply.send(node.force_nodes(nodes))),
    }
}

fn open(args: &Serve, limits: LogLimits) -> Result<Node, Failure> {
    let store = DiskLog::open(&args.data, &args.id, &args.cluster)?;
    let ids = args.peers.iter().map(|peer| peer.id);
    let config = Config::with_id(args.id, ids.chain([args.id]))?
        .cluster(&args.cluster)
        .election_timeout(args.election_timeout)
        .heartbeat_interval(args.heartbeat_interval);
    Ok(Raft::new(config, limits, store)?)
}

fn connect(args: &Serve, limits: LogLimits, http: SocketAddr) -> Result<Connections, Failure> {
    let peers = args.peers.iter();
    let service = match &args.advertise {
        Some(address) => address.clone(),
        // Nobody reaches 0.0.0.0. The others then use the addresses that they were started with.
        None if http.ip().is_unspecified() => String::new(),
        None => http.to_string(),
    };
    let mut mesh = Mesh::builder(&args.cluster, args.id)
        .carrying::<RaftMessage<u64>>()
        .max_frame_len(limits.frame_len())
        .listen(args.listen)
        .service(service)
        .peers(peers.map(|peer| (peer.id, peer.mesh.as_str())));
    if let Ok(secret) = std::env::var("PEERS_SECRET") {
        mesh = mesh.secret(secret);
    }
    Ok(mesh.build()?)
}

fn status(node: &Node) -> Value {
    let (state, log) = (node.state(), node.log());
    let mut status = json!({
        "id": node.node_id(),
        "role": state.node_type().to_string(),
        "term": state.term(),
        "leader": state.leader(),
        "last_term": log.last().term,
        "last": log.last().index,
        "commit": log.commit(),
        "snapshot": log.snapshot().map_or(0, |snapshot| snapshot.position.index),
    });
    status["members"] = admin::members(state, &node.leadership());
    let differing = node
        .differing()
        .map(|(id, entry)| json!({ "id": id, "entry": entry }));
    status["differing"] = differing.collect();
    status
}

fn show_addresses(
    started: Instant,
    id: u64,
    listener: &TcpListener,
    mesh: &Connections,
) -> Result<(), Failure> {
    let (http, mesh) = (listener.local_addr()?, mesh.local_addr());
    let mesh = mesh.map_or_else(|| "-".to_owned(), |address| address.to_string());
    say(started, &format!("serves id={id} http={http} mesh={mesh}"))?;
    Ok(())
}

fn line(state: &NodeState<u64>) -> String {
    let (kind, term) = (state.node_type(), state.term());
    let leader = state
        .leader()
        .map_or_else(|| "-".to_owned(), u64::to_string);
    format!("{kind} term={term} leader={leader}")
}

fn say(started: Instant, what: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    let seconds = started.elapsed().as_secs_f64();
    writeln!(out, "{seconds:.3}s {what}")?;
    out.flush()
}
