use std::net::SocketAddr;
use streamraft::{Command, Error, NodeHandle, transport::MeshHandle};

async fn set_nodes(
    node: &NodeHandle<Command<SocketAddr>>,
    mesh: &MeshHandle<SocketAddr>,
    nodes: Vec<SocketAddr>,
) -> Result<(), Error> {
    nodes.iter().for_each(|&id| mesh.insert_peer(id, id));
    node.send(Command::SetNodes(nodes)).await
}
// end of the snippet

#[tokio::test]
async fn a_cluster_that_forward_drives_grows_from_three_nodes_to_four() {
    use futures::prelude::*;
    use streamraft::transport::{Adapter, Mesh};
    use streamraft::{Config, TinyRaft};

    let listeners = [(); 4].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let all = Vec::from_iter(listeners.iter().map(|it| it.local_addr().unwrap()));
    let nodes = listeners.map(|listener| {
        let me = listener.local_addr().unwrap();
        let (config, peers) = if me == all[3] {
            (Config::join(me).leader_priority(1), &all[..])
        } else {
            (Config::with_id(me, all[..3].to_vec()).unwrap(), &all[..3])
        };
        let node = TinyRaft::new(config).unwrap();
        let (leadership, node) = (node.leadership(), node.stop_on(future::pending::<()>()));
        // Otherwise the old nodes would talk to the new one without the handle, because it dials them.
        let mesh = Mesh::builder("", me).listener(listener).accept_strangers(0);
        let mesh = mesh.peers(peers.iter().map(|&id| (id, id))).build();
        let mesh = mesh.unwrap();
        let handles = (node.handle(), mesh.handle());
        tokio::spawn(async move {
            let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
            let (to_node, from_node) = node.split();
            tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node))
        });
        (leadership, handles)
    });
    let story = async {
        future::select_all(nodes.iter().map(|(it, _)| it.elected().boxed())).await;
        for (_, (node, mesh)) in &nodes[..3] {
            set_nodes(node, mesh, all.clone()).await.unwrap();
        }
        nodes[3].0.elected().await;
        assert_eq!(nodes[3].0.state().voters().len(), 4);
    };
    let told = tokio::time::timeout(support::PATIENCE, story);
    told.await.expect("the new node leads, by its priority");
}
