//! Three nodes over TCP, each driven by two calls to `forward`. The leader crashes and then rejoins. Run it with
//! `cargo run --example forward`.
//!
//! One `forward` carries the node's messages to its peers. The other one carries their messages, and the stop command, to the node.

mod three_nodes;

use futures::prelude::*;
use streamraft::transport::{Adapter, Mesh};
use streamraft::{Command, MsgRouter};

use three_nodes::{CLUSTER, Failure, Setup};

/// Runs one node until it is stopped.
async fn run(setup: Setup) -> Result<(), Failure> {
    let Setup {
        me,
        addresses,
        node,
        states,
        stop,
    } = setup;
    // The mesh listens, dials, and dials again when a connection breaks.
    let mesh = Mesh::builder(CLUSTER, me.clone()).listen(addresses[&me]);
    let (to_peers, from_peers) = Adapter::new(&node, mesh.peers(addresses).build()?).split();
    let (to_node, from_node) = node.split();

    let outgoing = from_node
        .inspect_ok(|item| {
            if let MsgRouter::ToSelf(state) = item {
                states.send_replace(state.clone());
            }
        })
        .forward(to_peers);

    let stop = stop.into_stream().map(|_| Ok(Command::Stop.into()));
    let incoming = stream::select(from_peers, stop).forward(to_node);

    // `incoming` fails if a message reaches the stopped node. Ignoring that error lets `outgoing` send the handover.
    let _ = tokio::try_join!(outgoing, incoming.map(Ok))?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    three_nodes::play(run).await
}
