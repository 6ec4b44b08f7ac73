use futures::prelude::*;
use std::{error::Error, net::SocketAddr};
use streamraft::{Config, Replica, TinyRaft, transport::Adapter, transport::Mesh};

async fn run(me: SocketAddr, nodes: &[SocketAddr]) -> Result<(), Box<dyn Error>> {
    let node = TinyRaft::new(Config::with_id(me, nodes.to_vec())?)?;
    let node = node.stop_on(Replica::stop_signal()); // SIGTERM or Ctrl-C
    let peers = nodes.iter().map(|&id| (id, id)); // (id, address) pairs
    let mesh = Mesh::builder("orders", me).listen(me).peers(peers);
    let (to_peers, from_peers) = Adapter::new(&node, mesh.build()?).split();
    let (to_node, from_node) = node.split(); // the node's Sink and Stream
    let from_node = from_node.inspect_ok(|item| println!("{item:?}"));
    tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node))?;
    Ok(())
}
// end of the snippet

#[test]
fn two_forwards_over_a_mesh_replace_a_killed_and_a_frozen_leader() {
    let name = "two_forwards_over_a_mesh_replace_a_killed_and_a_frozen_leader";
    super::processes::fail_over(module_path!(), name, || {
        let (me, nodes) = super::processes::addresses();
        tokio::runtime::Runtime::new()?.block_on(run(me, &nodes))
    });
}
