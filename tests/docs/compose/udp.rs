use bytes::BytesMut;
use futures::prelude::*;
use std::{error::Error, net::SocketAddr};
use streamraft::codec::{CodecError, MessageCodec};
use streamraft::transport::{Adapter, Both, sink_fn};
use streamraft::{Config, Message, Replica, TinyRaft};
use tokio_util::{codec::Encoder, udp::UdpFramed};

async fn run(me: SocketAddr, nodes: &[SocketAddr]) -> Result<(), Box<dyn Error + Send + Sync>> {
    let node = TinyRaft::new(Config::with_id(me, nodes.to_vec())?.cluster("orders"))?;
    let node = node.stop_on(Replica::stop_signal());
    let socket = &tokio::net::UdpSocket::bind(me).await?;
    let received = UdpFramed::new(socket, MessageCodec::new());
    let received = received.map_ok(|(message, from)| (from, message));
    let send = sink_fn(async |(to, message): (SocketAddr, Message<SocketAddr>)| {
        let mut datagram = BytesMut::new();
        MessageCodec::new().encode(message, &mut datagram)?;
        socket.send_to(&datagram, to).await?;
        Ok::<_, CodecError>(())
    });
    let peers = Adapter::new(&node, Both::new(received, send));
    let (outcome, (to_peers, from_peers)) = (peers.outcome(), peers.split());
    let (to_node, from_node) = node.split();
    let from_node = from_node.inspect_ok(|item| println!("{item:?}"));
    tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node))?;
    Ok(outcome.await?) // an error if the transport has ended
}
// end of the snippet

/// Each process also sends garbage to all three nodes, for as long as it runs.
#[test]
fn nodes_over_udp_replace_a_killed_and_a_frozen_leader_under_garbage() {
    let name = "nodes_over_udp_replace_a_killed_and_a_frozen_leader_under_garbage";
    super::processes::fail_over(module_path!(), name, || {
        let (me, nodes) = super::processes::addresses();
        let (probe, targets) = (std::net::UdpSocket::bind("127.0.0.1:0")?, nodes.clone());
        let garbage: [&[u8]; 4] = [b"ping\n", b"", &[0, 0, 0, 9, 1], &[0, 0, 0, 1, 0x10]];
        std::thread::spawn(move || {
            for datagram in garbage.iter().cycle().take(60_000) {
                for target in &targets {
                    let _ = probe.send_to(datagram, target);
                }
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
        });
        super::run_in_a_task(async move { run(me, &nodes).await })
    });
}
