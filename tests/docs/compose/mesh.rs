use futures::prelude::*;
use std::{error::Error, net::SocketAddr};
use streamraft::{Config, TinyRaft, transport::Adapter, transport::Mesh};

async fn run(me: SocketAddr, nodes: &[SocketAddr]) -> Result<(), Box<dyn Error>> {
    let node = TinyRaft::new(Config::with_id(me, nodes.to_vec())?)?;
    let peers = nodes.iter().map(|&id| (id, id)); // (id, address) pairs
    let mesh = Mesh::builder("orders", me).listen(me).peers(peers);
    let (to_peers, from_peers) = Adapter::new(&node, mesh.build()?).split();
    let (to_node, from_node) = node.split(); // the node's Sink and Stream
    let from_node = from_node.inspect(|item| println!("{item:?}"));
    let outgoing = from_node.map(Ok).forward(to_peers);
    let _ = tokio::try_join!(outgoing, from_peers.forward(to_node).map(Ok))?;
    Ok(())
}
// end of the snippet

#[cfg(unix)]
#[test]
fn two_forwards_over_a_mesh_replace_a_killed_and_a_frozen_leader() {
    let name = "two_forwards_over_a_mesh_replace_a_killed_and_a_frozen_leader";
    super::processes::fail_over(module_path!(), name, || {
        let (me, nodes) = super::processes::addresses();
        tokio::runtime::Runtime::new()?.block_on(run(me, &nodes))
    });
}
