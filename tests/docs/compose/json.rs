use futures::{future::ready, prelude::*};
use std::{error::Error, net::SocketAddr};
use streamraft::transport::{Acceptor, Adapter, Dialer, Router};
use streamraft::{Config, TinyRaft, store::FileStore};
use tokio::net::TcpListener;

async fn run(me: SocketAddr, nodes: &[SocketAddr]) -> Result<(), Box<dyn Error + Send + Sync>> {
    let (store, saved) = FileStore::open(format!("{}.vote", me.port()), me, "orders")?;
    let config = Config::with_id(me, nodes.to_vec())?.cluster("orders");
    let node = TinyRaft::new(config.restore(saved))?.durable(store);
    use std::io;
    use streamraft::{Message, codec::Frame, transport::PeerSocket};
    use tokio_util::codec::{Framed, LinesCodec, LinesCodecError};

    fn decode(line: &str) -> Result<Frame<Message<SocketAddr>>, LinesCodecError> {
        Ok(serde_json::from_str(line).map_err(io::Error::from)?)
    }

    fn encode(frame: &Frame<Message<SocketAddr>>) -> Result<String, LinesCodecError> {
        Ok(serde_json::to_string(frame).map_err(io::Error::from)?)
    }

    let greet = async |socket: PeerSocket| {
        let mut lines = Framed::new(socket, LinesCodec::new_with_max_length(65_536));
        lines.send(me.to_string()).await?; // the first line is the sender's id
        let peer = lines.try_next().await?.unwrap_or_default();
        let peer: SocketAddr = peer.parse().map_err(io::Error::other)?;
        let frames = lines.and_then(|line| ready(decode(&line)));
        Ok::<_, LinesCodecError>((peer, frames.with(|frame| ready(encode(&frame)))))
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
fn nodes_over_json_lines_replace_a_killed_and_a_frozen_leader() {
    let name = "nodes_over_json_lines_replace_a_killed_and_a_frozen_leader";
    super::processes::fail_over(module_path!(), name, || {
        let (me, nodes) = super::processes::addresses();
        super::run_in_a_task(async move { run(me, &nodes).await })
    });
}
