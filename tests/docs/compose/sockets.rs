use futures::{channel::mpsc, future::ready, prelude::*};
use std::{env, error::Error, net::SocketAddr, time::Duration};
use streamraft::transport::{Adapter, Router};
use streamraft::{Config, TinyRaft, codec::FrameCodec, codec::Hello, store::FileStore};
use tokio::{net::TcpListener, net::TcpStream, time::sleep, time::timeout};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (me, nodes): (SocketAddr, _) = (env::var("ME")?.parse()?, env::var("NODES")?);
    let nodes: Vec<_> = nodes.split(',').map(str::parse).collect::<Result<_, _>>()?;
    let (store, saved) = FileStore::open(format!("{}.vote", me.port()), me, "orders")?;
    let config = Config::with_id(me, nodes.clone())?.cluster("orders");
    let node = TinyRaft::new(config.restore(saved))?.durable(store);
    let (hello, limit) = (Hello::new("orders", me), Duration::from_secs(1));
    let greet = async |socket: TcpStream| {
        socket.set_nodelay(true).ok()?;
        let (peer, framed) = timeout(limit, hello.handshake(socket)).await.ok()?.ok()?;
        let framed = framed.map_codec(FrameCodec::new); // adds keep-alive frames
        nodes.contains(&peer).then_some((peer, framed))
    };
    let dial = async |peer| loop {
        sleep(Duration::from_millis(100)).await;
        if let Ok(Ok(socket)) = timeout(limit, TcpStream::connect(peer)).await
            && let Some(connection) = greet(socket).await
        {
            return connection;
        }
    };
    let (mut redial, lost) = mpsc::channel(nodes.len());
    let wanted = stream::iter(nodes.clone()).chain(lost);
    let dials = wanted.filter(|peer| ready(*peer > me)).map(dial); // dial only larger ids
    let listener = TcpListener::bind(me).await?;
    let accepts = stream::poll_fn(|cx| listener.poll_accept(cx).map(Some));
    let accepts = accepts.map(async |it| greet(it.ok()?.0).await);
    let accepted = accepts.buffer_unordered(16).filter_map(ready);
    let connections = stream::select(accepted, dials.buffer_unordered(nodes.len()));
    let transport = Router::from_connections(connections);
    let transport = transport.inspect_err(|lost| _ = redial.try_send(*lost.peer()));
    let (to_peers, from_peers) = Adapter::new(&node, transport).split();
    let (to_node, from_node) = node.split();
    let from_node = from_node.inspect_ok(|item| println!("{item:?}"));
    let incoming = from_peers.forward(to_node);
    let _ = tokio::try_join!(from_node.forward(to_peers), incoming.map(Ok))?;
    Ok(())
}
// end of the snippet

#[cfg(unix)]
#[test]
fn two_forwards_over_own_sockets_replace_a_killed_and_a_frozen_leader() {
    let name = "two_forwards_over_own_sockets_replace_a_killed_and_a_frozen_leader";
    super::processes::fail_over(module_path!(), name, main);
}
