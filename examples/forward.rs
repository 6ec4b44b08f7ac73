//! Three nodes over TCP, each driven by two calls to `forward`. The leader crashes and then rejoins. Run it with
//! `cargo run --example forward`.
//!
//! One `forward` carries the node's messages to its peers. The other one carries their messages to the node.

mod three_nodes;

use futures::prelude::*;
use streamraft::MsgRouter;
use streamraft::transport::{Adapter, Mesh};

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
    let node = node.stop_on(stop);
    // The mesh listens, dials, and dials again when a connection breaks.
    let mesh = Mesh::builder(CLUSTER, me.clone()).listen(addresses[&me]);
    let (to_peers, from_peers) = Adapter::new(&node, mesh.peers(addresses).build()?).split();
    let (to_node, from_node) = node.split();
    let from_node = from_node.inspect_ok(|item| {
        if let MsgRouter::ToSelf(state) = item {
            states.send_replace(state.clone());
        }
    });
    tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node))?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    three_nodes::play(run).await
}
