//! Every sink counts the messages that overflow a queue, and warns unless they are retransmitted.

use std::fmt::Debug;
use std::time::Duration;

use futures::{channel::mpsc, prelude::*};
use serde::{Deserialize, Serialize};
use streamraft::MsgRouter;
use streamraft::codec::{CodecError, Frame, Reader, Wire, Writer};
use streamraft::raft::RaftMessage;
use streamraft::transport::{Both, Lossy, MemoryNetwork, Mesh, Payload, Queueing, Router};
use support::{closed_port::ClosedPort, traces::listen};
use tokio::time::advance;
use tracing::Level;

const BURST: u64 = 3_000;
const LIMIT: u64 = 1_024;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Packet {
    Chat(u64),
    Mebibyte,
    Load(u64),
    Disconnected { exited: bool },
}

impl Payload for Packet {
    type Key = ();

    fn queueing(&self) -> Queueing<()> {
        match self {
            Self::Chat(_) => Queueing::InOrder { bytes: 8 },
            Self::Mebibyte => Queueing::InOrder { bytes: 1 << 20 },
            Self::Load(_) | Self::Disconnected { .. } => Queueing::Latest(()),
        }
    }
}

impl Wire for Packet {
    const NAME: &'static str = "packets";

    fn disconnected(&self, exited: bool) -> Option<Self> {
        Some(Self::Disconnected { exited })
    }

    fn encode(&self, to: &mut Writer<'_>) -> Result<(), CodecError> {
        to.value(self)
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        from.value()
    }
}

fn to<M>(peer: u64, message: M) -> MsgRouter<u64, M> {
    MsgRouter::ToNode(peer, message)
}

/// Sends a burst to peer 7, which does not read, and checks the log.
async fn burst<T: Clone>(sink: &mut (impl Sink<T, Error: Debug> + Unpin), item: T, warns: bool) {
    let (log, _guard) = listen(Level::WARN);
    for _ in 0..BURST {
        let sent = sink.send(item.clone()).now_or_never();
        sent.expect("never waits").unwrap();
    }
    let warning = "peer 7 has reached the limit of 1024 messages or 8 MiB; send more slowly";
    assert_eq!(log.count(warning), usize::from(warns));
    advance(Duration::from_secs(61)).await;
    sink.flush().await.unwrap();
    assert_eq!(log.count("ended: dropping messages"), usize::from(warns));
    assert_eq!(log.lines().len(), 2 * usize::from(warns));
}

/// `room` is how many of these messages a queue takes. Each channel takes one more.
async fn check_every_sink<M: Wire + Clone>(message: M, room: u64, warns: bool) {
    let lost = |buffered| BURST.saturating_sub(room + buffered);

    let (socket, _peer) = mpsc::channel(0);
    let mut lossy = Lossy::new(socket);
    burst(&mut lossy, to(7, message.clone()), warns).await;
    assert_eq!(lossy.overflowed(), lost(1));

    let (socket, _peer) = mpsc::channel(0);
    let mut router = Router::from_iter([(7_u64, socket)]);
    burst(&mut router, to(7, Frame::Message(message.clone())), warns).await;
    router.remove(&7);
    assert_eq!((router.overflowed(), router.unroutable()), (lost(1), 0));

    let (socket, _peer) = mpsc::channel::<Frame<M>>(0);
    let socket = Both::new(stream::pending(), socket);
    let mut connections = Router::from_connections(stream::iter([(7_u64, socket)]));
    assert!(connections.next().now_or_never().is_none());
    burst(&mut connections, (7, message.clone()), warns).await;
    connections.close().await.unwrap();
    assert_eq!(connections.overflowed(), lost(1));

    let port = ClosedPort::take();
    let mut mesh = Mesh::builder("", 1_u64).carrying::<M>().build().unwrap();
    mesh.insert_peer(7, port.address());
    burst(&mut mesh, (7, message.clone()), warns).await;
    let stats = mesh.stats();
    assert_eq!((stats.overflowed, stats.unroutable), (lost(0), 0));

    let network = MemoryNetwork::new();
    let _peer = network.connect(7_u64);
    burst(&mut network.connect(1), (7, message), warns).await;
    assert_eq!(network.overflowed(), lost(LIMIT));
}

#[tokio::test(start_paused = true)]
async fn too_many_messages_or_bytes_are_counted_and_logged() {
    check_every_sink(Packet::Chat(0), LIMIT, true).await;
    check_every_sink(Packet::Mebibyte, 8, true).await;
}

#[tokio::test(start_paused = true)]
async fn the_messages_of_a_log_are_only_counted() {
    check_every_sink(RaftMessage::<u64>::Unknown, LIMIT, false).await;
}

#[tokio::test(start_paused = true)]
async fn a_replaced_message_is_no_overflow() {
    check_every_sink(Packet::Load(0), BURST, false).await;
}

#[tokio::test(start_paused = true)]
async fn an_hour_of_overflows_to_changing_peers_takes_a_few_lines() {
    let (log, _guard) = listen(Level::WARN);
    let mut router = Router::new();
    for peer in 0..360 {
        let (socket, _peer) = mpsc::channel(0);
        router.insert(peer, socket);
        for _ in 0..10 {
            router.send(to(peer, Packet::Mebibyte)).await.unwrap();
        }
        router.remove(&peer);
        advance(Duration::from_secs(10)).await;
    }
    assert_eq!(router.overflowed(), 360);
    assert!((5..15).contains(&log.lines().len()), "{:#?}", log.lines());
}
