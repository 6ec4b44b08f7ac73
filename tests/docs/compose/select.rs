use futures::{prelude::*, stream::FusedStream};
use std::{error::Error, pin::pin, time::Duration};
use streamraft::transport::{Adapter, Mesh};
use streamraft::{MsgRouter, TinyRaft, store::Durable, store::FileStore};

type Node = Durable<TinyRaft, FileStore>;

async fn serve(mut node: Node, mesh: Mesh, stop: impl Future) -> Result<(), Box<dyn Error>> {
    let mut peers = Adapter::new(&node, mesh);
    let mut stop = pin!(stop.into_stream());
    let mut tick = tokio::time::interval(Duration::from_millis(100));
    loop {
        tokio::select! {
            item = node.try_next() => {
                let Some(item) = item? else { break };
                if let MsgRouter::ToSelf(state) = &item { println!("{state:?}") }
                peers.send(item).await?; // a slow peer cannot block this
            }
            input = peers.next(), if !peers.is_terminated() => match input {
                Some(input) => _ = node.send(input?).await, // fails only if the node has stopped
                None => node.close().await?, // the transport has ended, so stop the node
            },
            Some(_) = stop.next() => node.stop(), // hands over if leader, then ends the stream
            _ = tick.tick() => if node.is_leader() { println!("token {}", node.state().term()) },
        }
    }
    peers.close().await?; // sends the last messages
    Ok(peers.outcome().await?) // an error if the transport has ended
}
// end of the snippet

#[tokio::test]
async fn a_select_loop_leads_until_it_is_stopped_and_then_another_node_leads() {
    let folder = support::folder::Folder::new();
    let [(a, mesh_a), (b, mesh_b), (c, mesh_c)] = super::three_nodes().map(|(node, mesh)| {
        let id = node.node_id().clone();
        let opened = FileStore::open(folder.join(id.as_str()), id, "");
        (node.durable(opened.expect("an empty directory").0), mesh)
    });
    let (first, second) = (a.leadership(), [b.leadership(), c.leadership()]);
    let others = future::try_join(
        serve(b, mesh_b, future::pending::<()>()),
        serve(c, mesh_c, future::pending::<()>()),
    );
    let story = async {
        serve(a, mesh_a, first.elected()).await.expect("a stop");
        future::select_all(second.iter().map(|it| it.elected().boxed_local())).await;
    };
    tokio::select! {
        ended = others => panic!("nobody stops them: {ended:?}"),
        told = tokio::time::timeout(support::PATIENCE, story) => told.expect("two leaders"),
    }
}
