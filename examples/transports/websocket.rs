//! Three nodes over `WebSocket`s, which work through proxies and can share a port with a web service.
//! `cargo run --features heavy --example websocket`.
//!
//! - Each peer has one connection, and each binary frame carries one message. The first frame is a `Hello` with the sender's id
//!   and cluster. Nothing proves that id. So let the web server authenticate the request, or use TLS with client certificates.
//! - Pings keep proxies from closing idle connections, such as those between two followers. They also reveal a dead connection.
//! - No task is spawned: a connection is a stream that also writes when it is read.

#[path = "bytes.rs"]
mod bytes;
#[path = "peers.rs"]
mod peers;
#[path = "story.rs"]
mod story;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use ::bytes::{Bytes, BytesMut};
use futures::channel::mpsc;
use futures::{FutureExt, SinkExt, StreamExt, TryStreamExt, stream};
use streamraft::NodeId;
use streamraft::codec::{Hello, HelloCodec};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{interval, sleep, timeout};
use tokio_stream::wrappers::IntervalStream;
use tokio_tungstenite::tungstenite::Message as Frame;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{WebSocketStream, accept_async_with_config, client_async_with_config};
use tokio_util::codec::{Decoder, Encoder};

use example_support::reserved_port::ReservedPort;
use peers::{Connection, Dial, GREETING_LIMIT, Greeted, MOST_GREETINGS, Peers};
use story::{CLUSTER, Failure, Story, exit_code, nodes};

/// The transport under a `WebSocket`: TCP here. TLS or an upgraded connection of a web server works too.
trait Io: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Io for T {}

/// How often to send a ping, and how long a peer may be silent before its connection is closed.
const PING: Duration = Duration::from_secs(1);
const SILENCE: Duration = Duration::from_secs(3);

/// Limits the memory of a connection. Without these limits, a peer could make this node buffer 64 MiB. A peer that does not read
/// could make it buffer any amount.
fn limits() -> WebSocketConfig {
    WebSocketConfig::default()
        .read_buffer_size(4096)
        .write_buffer_size(0)
        .max_write_buffer_size(4 * bytes::LIMIT)
        .max_message_size(Some(bytes::LIMIT))
        .max_frame_size(Some(bytes::LIMIT))
}

async fn dial(address: SocketAddr, hello: Hello) -> Greeted {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let url = format!("ws://{address}/raft");
    let (socket, _) = client_async_with_config(url, socket, Some(limits())).await?;
    greet(socket, hello).await
}

async fn accept(socket: TcpStream, hello: Hello) -> Greeted {
    socket.set_nodelay(true)?;
    greet(
        accept_async_with_config(socket, Some(limits())).await?,
        hello,
    )
    .await
}

/// Exchanges hellos with the peer, and checks that both belong to the same cluster.
async fn greet(mut socket: WebSocketStream<impl Io>, mine: Hello) -> Greeted {
    let mut bytes = BytesMut::new();
    HelloCodec::new().encode(mine.clone(), &mut bytes)?;
    socket.send(Frame::Binary(bytes.freeze())).await?;
    let first = socket.next().await.ok_or("no hello from the peer")??;
    let mut bytes = BytesMut::from(first.into_data());
    let hello: Option<Hello> = HelloCodec::new().decode_eof(&mut bytes)?;
    let peer = mine.check(hello.ok_or("incomplete hello from the peer")?)?;
    Ok(connection(peer, socket))
}

fn connection(peer: NodeId, socket: WebSocketStream<impl Io>) -> Connection {
    let (to_socket, from_socket) = socket.split();

    let (to_peer, messages) = mpsc::channel(0);
    let pings = IntervalStream::new(interval(PING)).map(|_| Frame::Ping(Bytes::new()));
    let writing = stream::select(messages, pings).map(Ok).forward(to_socket);
    let to_peer = to_peer
        .sink_err_into::<Failure>()
        .with(async |message| Ok(Frame::Binary(bytes::encode(message)?)));

    let reading = tokio_stream::StreamExt::timeout(from_socket, SILENCE)
        .map(|frame| Ok(frame.map_err(|_| format!("silent for {SILENCE:?}"))??))
        .try_filter_map(async |frame| match frame {
            Frame::Binary(bytes) => Ok(bytes::decode(bytes)?),
            Frame::Close(why) => Err(format!("closed: {why:?}").into()),
            _ => Ok(None), // tungstenite answers pings itself
        });
    let written = writing.into_stream();
    let from_peer = stream::select(
        reading,
        written.map(|end| Err(end.err().map_or("closed".into(), Failure::from))),
    );
    Connection {
        peer,
        to_peer: Box::pin(to_peer),
        from_peer: from_peer.boxed(),
    }
}

/// Accepts connections from a listener. At most `MOST_GREETINGS` of them may be without a hello at a time.
fn accepted(listener: TcpListener, hello: Hello) -> impl futures::Stream<Item = Greeted> + Send {
    let sockets = stream::unfold(listener, async |listener| {
        let socket = listener.accept().await;
        if socket.is_err() {
            sleep(PING).await; // most likely out of file descriptors, so an immediate retry would fail too
        }
        Some((socket, listener))
    });
    sockets
        .map(move |socket| {
            let hello = hello.clone();
            async move {
                let (socket, _) = socket?;
                timeout(GREETING_LIMIT, accept(socket, hello)).await?
            }
        })
        .buffer_unordered(MOST_GREETINGS)
}

async fn run() -> Result<(), Failure> {
    // Reserve the ports until the end, since a killed node restarts at its old address.
    let ports = [
        ReservedPort::new()?,
        ReservedPort::new()?,
        ReservedPort::new()?,
    ];
    let addresses = ports.each_ref().map(ReservedPort::address);
    let addresses: BTreeMap<_, _> = nodes()?.into_iter().zip(addresses).collect();
    let at = addresses.clone();
    let mut story = Story::new(async |me: &NodeId| {
        let hello = Hello::new(CLUSTER, me.clone());
        let listener = TcpListener::bind(at[me]).await?;
        let (addresses, mine) = (at.clone(), hello.clone());
        let dial: Dial = Box::new(move |peer| dial(addresses[&peer], mine.clone()).boxed());
        let peers = at.keys().cloned();
        Ok(Peers::new(
            me,
            peers,
            dial,
            accepted(listener, hello).boxed(),
        ))
    });

    story.tell().await?;

    let mistaken = Hello::new("bills", NodeId::new("a")?);
    let [_, b, _] = nodes()?;
    let refused = async {
        match dial(addresses[&b], mistaken).await {
            Ok(_) => Err("b accepted a node of another cluster".into()),
            Err(refusal) => Ok(format!("refused: {refusal}")),
        }
    };
    let what = "a node of another cluster dials b by mistake";
    story.meanwhile(what, refused).await?;
    story.summary();
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    exit_code("websocket", run().await)
}

#[cfg(test)]
#[path = "websocket_tests.rs"]
mod tests;
