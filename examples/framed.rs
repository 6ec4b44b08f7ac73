//! Two nodes elect a leader over one framed TCP socket. Run it with `cargo run --example framed`.

use futures::prelude::*;
use std::error::Error;
use streamraft::codec::{FrameCodec, MessageCodec};
use streamraft::transport::{Adapter, Router};
use streamraft::{Config, TinyRaft};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::{codec::Framed, sync::CancellationToken};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

async fn run(me: u64, peer: u64, socket: TcpStream, stop: &CancellationToken) -> Result<()> {
    let node = TinyRaft::new(Config::with_id(me, [me, peer])?)?;
    let job = node.leadership().each(async |term| {
        println!("node {me} leads, with token {}", term.token());
        stop.cancel(); // this example ends with its first leader
    });
    let node = node.stop_on(stop.cancelled());
    let framed = Framed::new(socket, FrameCodec::new(MessageCodec::new()));
    let transport = Router::from_connections(stream::iter([(peer, framed)]));
    let peers = Adapter::new(&node, transport);
    let (outcome, (to_peer, from_peer)) = (peers.outcome(), peers.split());
    let (to_node, from_node) = node.split();
    let (sending, receiving) = (from_node.forward(to_peer), from_peer.forward(to_node));
    tokio::try_join!(sending, receiving, job.map(Ok))?;
    // Both nodes stop at once here, so the peer may close the connection first.
    if !stop.is_cancelled() {
        outcome.await?; // an error if the connection was lost
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let dialed = TcpStream::connect(listener.local_addr()?).await?;
    let (accepted, _) = listener.accept().await?;
    let stop = CancellationToken::new();
    tokio::try_join!(run(1, 2, dialed, &stop), run(2, 1, accepted, &stop))?;
    Ok(())
}

#[test]
fn two_nodes_elect_a_leader_and_stop() {
    main().unwrap();
}
