use futures::prelude::*;
use std::error::Error;
use streamraft::codec::{FrameCodec, Hello};
use streamraft::transport::{Acceptor, Adapter, Dialer, Router};
use streamraft::{MsgRouter, RegisterMessage, RegisterNode, Replica, ReplicaConfig, register};

async fn run(register_url: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let config = ReplicaConfig::named("orders").address(listener.local_addr()?.to_string());
    let node = RegisterNode::new(&config, register::open(register_url, "orders")?)?;
    let job = node.leadership().each(async |mut term| {
        println!("your job, with fencing token {}", term.token());
        term.ending().await;
    });
    let hello = Hello::new("orders", node.node_id().clone());
    let greet = async |socket| {
        let greeted = hello.handshake_carrying(socket).await; // authenticate the peer here
        greeted.map(|(peer, framed)| (peer, framed.map_codec(FrameCodec::new)))
    };
    let dialed = Dialer::new(|_, socket| greet(socket));
    let dialer = dialed.handle();
    let connections = stream::select(Acceptor::new(listener, greet), dialed);
    let node = node.stop_on(Replica::stop_signal());
    let peers = Adapter::new(&node, Router::from_connections(connections));
    let outcome = peers.outcome();
    let ((to_peers, from_peers), (to_node, from_node)) = (peers.split(), node.split());
    let from_node = from_node.inspect_ok(|item| {
        if let MsgRouter::ToNode(_, RegisterMessage::Contacts(contacts)) = item {
            dialer.set_peers(contacts.peers.clone());
        }
    });
    let (outgoing, incoming) = (from_node.forward(to_peers), from_peers.forward(to_node));
    tokio::try_join!(outgoing, incoming, job.map(Ok))?;
    Ok(outcome.await?) // an error if the transport has ended
}
// end of the snippet

pub(super) fn run_in_a_task() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("ORDERS_REGISTER")?;
    super::run_in_a_task(async move { run(&url).await })
}
