//! One node as a process: its state on standard output, commands on standard input.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::str::FromStr;
use std::task::{Context, Poll};
use std::time::Instant;

use futures::{FutureExt, Sink, Stream, StreamExt};
use serde_json::json;
use streamraft::store::{Durable, FileStore};
use streamraft::transport::{Mesh, MeshError};
use streamraft::{Config, Message, MessageKind, Over, TinyRaft};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::time::interval;

use super::{Failure, REPORT, print};

/// A mesh that discards messages to some peers. It also records to which peers a heartbeat went.
struct Cut {
    mesh: Mesh<u64>,
    peers: BTreeSet<u64>,
    beats: Vec<u64>,
}

impl Stream for Cut {
    type Item = Result<(u64, Message<u64>), MeshError<u64>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.mesh.poll_next_unpin(cx)
    }
}

impl Sink<(u64, Message<u64>)> for Cut {
    type Error = Infallible;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Pin::new(&mut self.mesh).poll_ready(cx)
    }

    fn start_send(mut self: Pin<&mut Self>, item: (u64, Message<u64>)) -> Result<(), Self::Error> {
        let (to, message) = &item;
        if self.peers.contains(to) {
            return Ok(());
        }
        if let MessageKind::Heartbeat { .. } = message.kind {
            let to = *to;
            self.beats.push(to);
        }
        Pin::new(&mut self.mesh).start_send(item)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Pin::new(&mut self.mesh).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Pin::new(&mut self.mesh).poll_close(cx)
    }
}

type Node = Over<Durable<TinyRaft<u64>, FileStore<u64>>, Cut>;

/// Runs node `id` of the cluster `ids`. Its vote and its socket are in `folder`.
pub(crate) async fn run(id: u64, ids: Vec<u64>, folder: &Path) -> Result<(), Failure> {
    let socket = |id: u64| folder.join(format!("{id}.sock"));
    let (store, saved) = FileStore::open(folder.join(format!("{id}.vote")), id, "dashboard")?;
    let config = Config::with_id(id, ids.iter().copied())?.cluster("dashboard");
    let mesh = Mesh::builder("dashboard", id).listen(socket(id)).peers(
        ids.into_iter()
            .filter(|other| *other != id)
            .map(|other| (other, socket(other))),
    );
    let cut = Cut {
        mesh: mesh.build()?,
        peers: BTreeSet::new(),
        beats: Vec::new(),
    };
    // Small terms are easier to read. A service would keep the default.
    let raft = TinyRaft::new(config.first_term(1).restore(saved))?;
    let mut node = raft.durable(store).over(cut);
    let (mut lines, mut ticks) = (BufReader::new(stdin()).lines(), interval(REPORT));
    let mut is_fit = true;
    loop {
        tokio::select! {
            // After an error, the mesh dials again.
            state = node.next() => if state.is_none() {
                return Ok(());
            },
            line = lines.next_line() => match line? {
                None => return Ok(()),
                Some(line) => obey(&mut node, &line, &mut is_fit),
            },
            _ = ticks.tick() => {}
        }
        report(&mut node, id, is_fit)?;
    }
}

/// Prints the state as a line of JSON.
fn report(node: &mut Node, id: u64, is_fit: bool) -> io::Result<()> {
    let beats = std::mem::take(&mut node.transport_mut().beats);
    let state = node.get_ref().state();
    let lease = state
        .lease()
        .map(|end| end.saturating_duration_since(Instant::now()));
    let view = node.get_ref().leadership();
    let confirmed = view.wait_for_voters(state.voters().to_vec());
    print(&json!({
        "id": id,
        "role": state.node_type().to_string(),
        "term": state.term(),
        "voters": state.voters(),
        "confirmed": confirmed.now_or_never() == Some(Ok(())),
        "lease": lease.map(|left| left.as_millis() as u64),
        "fit": is_fit,
        "cut": node.transport().peers,
        "beats": beats,
    }))
}

/// A refused command changes nothing, and the page shows that.
fn obey(node: &mut Node, line: &str, is_fit: &mut bool) {
    let (what, ids) = line.split_once(' ').unwrap_or((line, ""));
    let ids: Vec<u64> = ids
        .split(' ')
        .filter_map(|id| u64::from_str(id).ok())
        .collect();
    match (what, &ids[..]) {
        ("cut", [to]) => {
            let peers = &mut node.transport_mut().peers;
            if !peers.remove(to) {
                peers.insert(*to);
            }
        }
        ("fit", _) => {
            *is_fit = !*is_fit;
            node.get_mut().get_mut().set_fit(*is_fit);
        }
        ("transfer", [to]) => drop(node.get_mut().get_mut().transfer(*to)),
        ("nodes", _) => drop(node.get_mut().get_mut().set_nodes(ids)),
        _ => eprintln!("no such command: {line}"),
    }
}
