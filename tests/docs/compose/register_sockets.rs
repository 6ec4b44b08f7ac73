use futures::{future::ready, prelude::*};
use std::{cell::RefCell, collections::BTreeSet, env, error::Error, time::Duration};
use streamraft::codec::{FrameCodec, Hello};
use streamraft::transport::{Adapter, Router};
use streamraft::{MsgRouter, RegisterMessage, RegisterNode, ReplicaConfig, register};
use tokio::{net::TcpListener, net::TcpStream, time::interval, time::timeout};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let config = ReplicaConfig::named("orders").address(listener.local_addr()?.to_string());
    let register = register::open(&env::var("ORDERS_REGISTER")?, "orders")?;
    let node = RegisterNode::new(&config, register)?;
    let job = node.leadership().each(async |mut term| {
        println!("your job, with fencing token {}", term.token());
        term.ending().await;
    });
    let hello = Hello::new("orders", node.node_id().clone());
    let limit = Duration::from_secs(1);
    let greet = async |socket: TcpStream| {
        socket.set_nodelay(true).ok()?;
        let handshake = timeout(limit, hello.handshake_carrying(socket));
        let (peer, framed) = handshake.await.ok()?.ok()?; // authenticate the peer here
        Some((peer, framed.map_codec(FrameCodec::new)))
    };
    // The node's latest contacts, and the peers that we are dialing or connected to.
    let (contacts, dialed) = (RefCell::new(Vec::new()), RefCell::new(BTreeSet::new()));
    let dial = async |(peer, address): (_, std::sync::Arc<str>)| {
        if let Ok(Ok(socket)) = timeout(limit, TcpStream::connect(&*address)).await
            && let Some(connection) = greet(socket).await.filter(|(id, _)| *id == peer)
        {
            return Some(connection);
        }
        dialed.borrow_mut().remove(&peer);
        None
    };
    let mut tick = interval(Duration::from_millis(50));
    let dials = stream::poll_fn(|cx| tick.poll_tick(cx).map(Some))
        .flat_map(|_| stream::iter(contacts.borrow().clone()))
        .filter(|(peer, _)| ready(dialed.borrow_mut().insert(Clone::clone(peer))))
        .map(dial);
    let accepts = stream::poll_fn(|cx| listener.poll_accept(cx).map(Some));
    let accepts = accepts.map(async |it| greet(it.ok()?.0).await);
    let connections = stream::select(accepts.buffer_unordered(16), dials.buffer_unordered(16));
    let transport = Router::from_connections(connections.filter_map(ready));
    let transport = transport.inspect_err(|lost| _ = dialed.borrow_mut().remove(lost.peer()));
    let (to_peers, from_peers) = Adapter::new(&node, transport).split();
    let (to_node, from_node) = node.split();
    let from_node = from_node.inspect(|item| {
        if let MsgRouter::ToNode(_, RegisterMessage::Contacts(new)) = item {
            contacts.replace(new.peers.clone());
        }
    });
    let outgoing = from_node.map(Ok).forward(to_peers);
    Ok(tokio::join!(outgoing, from_peers.forward(to_node), job).0?)
}
// end of the snippet

pub(super) fn run() -> Result<(), Box<dyn Error>> {
    main()
}
