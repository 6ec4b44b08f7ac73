use futures::{future::ready, prelude::*};
use std::{error::Error, net::SocketAddr};
use streamraft::transport::{Acceptor, Adapter, Dialer, Router};
use streamraft::{Config, TinyRaft, codec::FrameCodec, codec::Hello, store::FileStore};
use tokio::net::TcpListener;

async fn run(me: SocketAddr, nodes: &[SocketAddr]) -> Result<(), Box<dyn Error + Send + Sync>> {
    let (store, saved) = FileStore::open(format!("{}.vote", me.port()), me, "orders")?;
    let config = Config::with_id(me, nodes.to_vec())?.cluster("orders");
    let node = TinyRaft::new(config.restore(saved))?.durable(store);
    let greet = async |socket| {
        let greeted = Hello::new("orders", me).handshake(socket).await;
        greeted.map(|(peer, framed)| (peer, framed.map_codec(FrameCodec::new)))
    };
    let accepted = Acceptor::new(TcpListener::bind(me).await?, greet);
    let accepted = accepted.filter(|(peer, _)| ready(nodes.contains(peer)));
    let peers = nodes.iter().filter(|&&id| id != me).map(|&id| (id, id)); // (id, address) pairs
    let dialed = Dialer::new(|_, socket| greet(socket)).peers(peers);
    let transport = Router::from_connections(stream::select(accepted, dialed));
    let node = node.stop_on(streamraft::Replica::stop_signal());
    let peers = Adapter::new(&node, transport);
    let (outcome, (to_peers, from_peers)) = (peers.outcome(), peers.split());
    let (to_node, from_node) = node.split();
    let from_node = from_node.inspect_ok(|item| println!("{item:?}"));
    tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node))?;
    Ok(outcome.await?) // an error if the transport has ended
}
// end of the snippet

#[test]
fn two_forwards_over_own_sockets_replace_a_killed_and_a_frozen_leader() {
    let name = "two_forwards_over_own_sockets_replace_a_killed_and_a_frozen_leader";
    super::processes::fail_over(module_path!(), name, || {
        let (me, nodes) = super::processes::addresses();
        super::run_in_a_task(async move { run(me, &nodes).await })
    });
}
