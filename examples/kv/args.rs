//! The command line.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use humantime::parse_duration;

use super::client::Cluster;
use super::machine::RULES;
use super::values::Condition;

/// A replicated, durable key-value store with an HTTP interface. Without arguments: a demonstration with three processes.
#[derive(Parser)]
#[command(name = "kv")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Run one node
    Serve(Serve),
    /// Write a value
    Put(Put),
    /// Read a value, including all writes that were acknowledged before
    Get(Get),
    /// Remove a key
    Delete(Delete),
    /// Show the state of each node
    Status(Nodes),
    /// Show the members, or add, remove or replace one
    Members(Members),
    /// After a lost majority: make a cluster of the survivors
    Recover(Recover),
    /// Write all keys and values into a file
    Backup(File),
    /// Write the keys and values of a backup into an empty cluster
    Restore(File),
    /// Start three nodes, kill each in turn while clients write, and check that nothing is lost
    Story,
}

#[derive(Args)]
pub(crate) struct Serve {
    /// This node's id
    #[arg(long, value_name = "NUMBER")]
    pub(crate) id: u64,
    /// The address for the other nodes; port 0 for any free port
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) listen: SocketAddr,
    /// The address for clients; port 0 for any free port
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) http: SocketAddr,
    /// The address for clients on other machines, if it is not --http
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    pub(crate) advertise: Option<String>,
    /// Another node: its address for nodes, then its address for clients; repeat it for each node
    #[arg(long = "peer", value_name = "ID=HOST:PORT,HOST:PORT")]
    pub(crate) peers: Vec<Peer>,
    /// The folder of this node's log; it must exist
    #[arg(long, value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// The cluster's name, the same on every node
    #[arg(long, value_name = "NAME", default_value = "kv")]
    pub(crate) cluster: String,
    /// Allow the rules up to this number. They begin when all nodes allow them; then older releases can no longer run
    #[arg(long, value_name = "NUMBER", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=i64::from(RULES)))]
    pub(crate) rules: u32,
    /// How long a leader may be silent before the others replace it; the same on every node
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_duration)]
    pub(crate) election_timeout: Duration,
    /// How often the leader sends a heartbeat
    #[arg(long, value_name = "DURATION", default_value = "100ms", value_parser = parse_duration)]
    pub(crate) heartbeat_interval: Duration,
    /// Take a snapshot after this many entries [default: 10000, if that frees enough]
    #[arg(long, value_name = "ENTRIES", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) snapshot_after: Option<u64>,
    /// Take a snapshot after this many bytes of entries [default: 64 MiB, if that frees enough]
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) snapshot_bytes: Option<u64>,
    /// How many bytes of older entries stay in the log after a snapshot, for nodes that are a little behind
    #[arg(long, value_name = "BYTES", default_value_t = 32 << 20)]
    pub(crate) trailing: u64,
    /// The maximum size of a value; the same on every node
    #[arg(long, value_name = "BYTES", default_value_t = 1 << 20, value_parser = clap::value_parser!(u32).range(..=MOST_VALUE))]
    pub(crate) max_value: u32,
    /// How long a request may take
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    pub(crate) request_timeout: Duration,
    /// The maximum number of client connections
    #[arg(long, value_name = "COUNT", default_value_t = 1_024, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) max_connections: u32,
}

/// 256 MiB: a value travels in one message.
const MOST_VALUE: i64 = 256 << 20;

/// Another node: where nodes reach it, and where clients do.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) id: u64,
    pub(crate) mesh: String,
    pub(crate) http: String,
}

impl FromStr for Peer {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('=').and_then(|(id, addresses)| {
            let (mesh, http) = addresses.split_once(',')?;
            Some((id, mesh, http))
        });
        let (id, mesh, http) = parts.ok_or("it is not of the form ID=HOST:PORT,HOST:PORT")?;
        let id = id
            .parse()
            .map_err(|error| format!("the id {id:?}: {error}"))?;
        let (mesh, http) = (host_and_port(mesh)?, host_and_port(http)?);
        Ok(Self { id, mesh, http })
    }
}

/// Checks that the text is `HOST:PORT`. The host is looked up later.
pub(crate) fn host_and_port(text: &str) -> Result<String, String> {
    let is_one = text
        .parse::<axum::http::uri::Authority>()
        .is_ok_and(|it| !it.host().is_empty() && it.port_u16().is_some() && !text.contains('@'));
    if !is_one {
        return Err(format!("{text:?} is not of the form HOST:PORT"));
    }
    Ok(text.to_owned())
}

/// The nodes that a client asks.
#[derive(Args)]
pub(crate) struct Nodes {
    /// The addresses of some or all nodes
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT,..",
        value_delimiter = ',',
        default_value = "127.0.0.1:8101,127.0.0.1:8102,127.0.0.1:8103",
        value_parser = host_and_port
    )]
    pub(crate) at: Vec<String>,
    /// How long to retry
    #[arg(long, global = true, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
}

impl Nodes {
    pub(crate) fn cluster(self) -> Cluster {
        Cluster::new(self.at, self.timeout)
    }
}

#[derive(Args)]
pub(crate) struct Members {
    #[command(subcommand)]
    pub(crate) change: Option<Change>,
    #[command(flatten)]
    pub(crate) nodes: Nodes,
}

#[derive(Clone, Copy, Subcommand)]
pub(crate) enum Change {
    /// Add a new node; start it first, with an empty folder
    Add { id: u64 },
    /// Remove a node, even if it is dead
    Remove { id: u64 },
    /// Replace an old node with a new one
    Replace { old: u64, new: u64 },
}

#[derive(Args)]
pub(crate) struct Recover {
    /// The ids of all nodes that are left. The lost ones must never run again
    #[arg(required = true, value_name = "ID")]
    pub(crate) survivors: Vec<u64>,
    /// The survivor with the newest log: the highest `last_term` in `kv status`, then the highest `last`. Its address for clients
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    pub(crate) at: String,
}

#[derive(Args)]
pub(crate) struct File {
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) nodes: Nodes,
}

#[derive(Args)]
pub(crate) struct Put {
    pub(crate) key: String,
    pub(crate) value: String,
    /// Only if this entry of the log has written the current value
    #[arg(long, value_name = "INDEX", conflicts_with = "if_missing")]
    if_index: Option<u64>,
    /// Only if there is no such key
    #[arg(long)]
    if_missing: bool,
    #[command(flatten)]
    pub(crate) nodes: Nodes,
}

impl Put {
    pub(crate) fn condition(&self) -> Condition {
        match self.if_index {
            Some(index) => Condition::Index(index),
            None if self.if_missing => Condition::Missing,
            None => Condition::Always,
        }
    }
}

#[derive(Args)]
pub(crate) struct Get {
    pub(crate) key: String,
    /// Read from the first node that answers; the value may be outdated
    #[arg(long)]
    pub(crate) stale: bool,
    #[command(flatten)]
    pub(crate) nodes: Nodes,
}

#[derive(Args)]
pub(crate) struct Delete {
    pub(crate) key: String,
    /// Only if this entry of the log has written the current value
    #[arg(long, value_name = "INDEX")]
    if_index: Option<u64>,
    #[command(flatten)]
    pub(crate) nodes: Nodes,
}

impl Delete {
    pub(crate) fn condition(&self) -> Condition {
        self.if_index.map_or(Condition::Always, Condition::Index)
    }
}
