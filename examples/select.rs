//! Three nodes over TCP, each in one `select!` loop with tokio-stream. The leader crashes and then rejoins. Run it with
//! `cargo run --example select`.
//!
//! This program manages its sockets itself: a `StreamMap` reads them, `timeout` finds dead ones, and a `Router` writes to them.
//! `Router::from_connections` does the same for you, and the guide's chapter "Drive a node" has that shorter program.

mod three_nodes;

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt, SinkExt};
use streamraft::codec::{Frame, FrameCodec, Hello};
use streamraft::transport::Router;
use streamraft::{Message, MsgRouter, NodeId};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{interval, sleep, timeout};
use tokio_stream::wrappers::IntervalStream;
use tokio_stream::{Stream, StreamExt, StreamMap, StreamNotifyClose};
use tokio_util::codec::Framed;

use three_nodes::{CLUSTER, Failure, Setup};

/// How long a peer may be silent.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

type Connection = (NodeId, Framed<TcpStream, FrameCodec>);

/// The events of this program beside those of the node and the sockets.
enum Chore {
    KeepAlive,
    Stop,
}

/// Runs one node until it is stopped.
async fn run(setup: Setup) -> Result<(), Failure> {
    let Setup {
        me,
        addresses,
        mut node,
        states,
        stop,
    } = setup;
    let hello = Hello::new(CLUSTER, me.clone());
    let mut accepted = pin!(accept(&hello, TcpListener::bind(addresses[&me]).await?));
    // Of each pair of nodes, the one with the smaller id dials.
    let greater = addresses.iter().filter(|(peer, _)| **peer > me);
    let mut dials: FuturesUnordered<_> = greater.map(|(_, at)| dial(&hello, *at)).collect();
    let (mut readers, mut writers) = (StreamMap::new(), Router::new());
    let ticks = IntervalStream::new(interval(IDLE_TIMEOUT / 3)).map(|_| Chore::KeepAlive);
    let mut chores = ticks.merge(stop.into_stream().map(|_| Chore::Stop));
    loop {
        let mut connected = None;
        tokio::select! {
            item = node.next() => match item.transpose()? {
                Some(MsgRouter::ToSelf(state)) => drop(states.send_replace(state)),
                // A router never waits, so a slow peer delays nobody.
                Some(MsgRouter::ToNode(to, message)) => writers.send(MsgRouter::ToNode(to, Frame::Message(message))).await?,
                Some(_) => {}
                None => break,
            },
            Some((peer, frame)) = readers.next() => match frame {
                Some(Ok(Ok(Frame::Message(message)))) => node.get_mut().on_receive(peer, message),
                Some(Ok(Ok(_keep_alive))) => {}
                // The connection was closed, has timed out, or has failed.
                None | Some(Err(_) | Ok(Err(_))) => {
                    println!("  {me} has lost {peer}");
                    readers.remove(&peer);
                    writers.remove(&peer);
                    if peer > me {
                        dials.push(dial(&hello, addresses[&peer]));
                    }
                    node.get_mut().on_receive(peer, Message::disconnected(false));
                }
            },
            Some(chore) = chores.next() => match chore {
                // Two followers have no messages for each other. Without keep-alives, their healthy connection would time out.
                Chore::KeepAlive => for peer in readers.keys().cloned().collect::<Vec<_>>() {
                    writers.send(MsgRouter::ToNode(peer, Frame::KeepAlive)).await?;
                },
                Chore::Stop => node.get_mut().stop(),
            },
            // Sends what a full socket did not take. The reader of a failed socket notices the failure, too.
            _ = writers.failed() => {}
            Some(connection) = accepted.next() => connected = Some(connection),
            Some(connection) = dials.next() => connected = Some(connection),
        }
        // A hello is only a claim. Outside a trusted network, take the id from a TLS certificate.
        if let Some((peer, socket)) = connected.filter(|(peer, _)| addresses.contains_key(peer)) {
            let (writer, reader) = futures::StreamExt::split(socket);
            writers.insert(peer.clone(), writer);
            readers.insert(
                peer,
                Box::pin(StreamNotifyClose::new(reader.timeout(IDLE_TIMEOUT))),
            );
        }
    }
    // Sends the handover if it still waits.
    let _ = timeout(IDLE_TIMEOUT, writers.close()).await;
    Ok(())
}

/// Exchanges hellos. `None`: the other side is no node of this cluster, or is too slow.
async fn greet(hello: &Hello, socket: TcpStream) -> Option<Connection> {
    socket.set_nodelay(true).ok()?;
    let greeted = timeout(IDLE_TIMEOUT, hello.handshake(socket)).await;
    let (peer, framed) = greeted.ok()?.ok()?;
    Some((peer, framed.map_codec(FrameCodec::new)))
}

/// Tries until the peer answers.
async fn dial(hello: &Hello, address: SocketAddr) -> Connection {
    loop {
        if let Ok(Ok(socket)) = timeout(IDLE_TIMEOUT, TcpStream::connect(address)).await
            && let Some(connection) = greet(hello, socket).await
        {
            return connection;
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// The connections that other nodes dial. Several handshakes run at a time, so a silent client delays nobody.
fn accept(hello: &Hello, listener: TcpListener) -> impl Stream<Item = Connection> {
    let sockets = stream::poll_fn(move |cx| listener.poll_accept(cx).map(Some));
    let greetings = sockets.map(move |socket| async move { greet(hello, socket.ok()?.0).await });
    futures::StreamExt::buffer_unordered(greetings, 16).filter_map(|greeted| greeted)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    three_nodes::play(run).await
}
