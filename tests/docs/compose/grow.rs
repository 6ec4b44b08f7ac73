use std::{error::Error, time::Duration};
use streamraft::{Command, Leadership, NodeHandle, NodeId, transport::MeshHandle};

async fn change_voters(
    node: &NodeHandle,       // from `node.handle()`, after `stop_on`
    leadership: &Leadership, // from `node.leadership()`, before `stop_on`
    mesh: &MeshHandle,       // from `mesh.handle()`
    nodes: Vec<NodeId>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    for id in &nodes {
        mesh.insert_peer(id.clone(), id.as_str());
    }
    node.send(Command::SetNodes(nodes.clone())).await?;
    let change = leadership.wait_for_voters(nodes);
    Ok(tokio::time::timeout(Duration::from_secs(60), change).await??)
}
// end of the snippet

#[tokio::test]
async fn a_cluster_that_forward_drives_grows_to_five_nodes_and_shrinks_to_three() {
    use futures::prelude::*;
    use streamraft::transport::{Adapter, Mesh};
    use streamraft::{Config, TinyRaft, store::MemoryStore};

    let listeners = [(); 5].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let id =
        |it: &std::net::TcpListener| NodeId::new(it.local_addr().unwrap().to_string()).unwrap();
    let all = Vec::from_iter(listeners.iter().map(id));
    let nodes = listeners.map(|listener| {
        let me = id(&listener);
        let (config, peers) = if all[..3].contains(&me) {
            (Config::new(&me, &all[..3]).unwrap(), &all[..3])
        } else {
            (Config::join(me.clone()), &all[..])
        };
        let node = TinyRaft::new(config).unwrap().durable(MemoryStore::new());
        let (leadership, node) = (node.leadership(), node.stop_on(future::pending::<()>()));
        let peers = peers.iter().map(|id| (id.clone(), id.as_str()));
        let mesh = Mesh::builder("", me.clone())
            .listener(listener)
            .peers(peers);
        // The node that gets the request hears the new nodes only thanks to its handle.
        let mesh = if me == all[2] {
            mesh.accept_strangers(0)
        } else {
            mesh
        };
        let mesh = mesh.build().unwrap();
        let handles = (node.handle(), mesh.handle());
        let task = tokio::spawn(async move {
            let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
            let (to_node, from_node) = node.split();
            tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node))
        });
        (leadership, handles, task)
    });
    let story = async {
        let (leadership, (node, mesh), _) = &nodes[2];
        for list in [&all[..3], &all[..], &all[2..]] {
            // On an overloaded host, a leader can fail with the request.
            while change_voters(node, leadership, mesh, list.to_vec())
                .await
                .is_err()
            {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            assert_eq!(leadership.state().voters().len(), list.len());
        }
        // The two removed nodes are switched off, and one that stays fails.
        for at in [0, 1, 4] {
            nodes[at].2.abort();
        }
        node.send(Command::SetPriority(1)).await.unwrap();
        leadership.elected().await;
    };
    let told = tokio::time::timeout(support::PATIENCE, story);
    told.await.expect("two of the three voters have a leader");
}
