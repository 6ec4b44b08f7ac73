//! A stream of connections as a transport: replacement, keep-alives, reports of lost peers, slow peers, limits and closing.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::stream::FusedStream;
use futures::{FutureExt, Sink, SinkExt, StreamExt, future, stream};
use futures_test::task::new_count_waker;
use streamraft::codec::{CodecError, Frame, FrameCodec, Hello, MessageCodec};
use streamraft::transport::{Both, ConnectionError, Connections, Mesh, Router};
use streamraft::{Config, MembershipVersion, MessageKind, TinyRaft};
use support::PATIENCE;
use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
use tokio::net::TcpStream;
use tokio::task::coop;
use tokio::time::{Instant, advance, timeout};
use tokio_util::codec::{Decoder, Encoder, Framed, LengthDelimitedCodec};

type Message = streamraft::Message<u64>;
type Socket = Framed<DuplexStream, FrameCodec<Message>>;
type Transport = Connections<UnboundedReceiver<(u64, Socket)>, u64, Socket>;
type Item = Result<(u64, Message), ConnectionError<u64>>;

/// The default.
const IDLE: Duration = Duration::from_secs(5);

/// Gives a transport its connections.
struct Dialler(UnboundedSender<(u64, Socket)>);

impl Dialler {
    /// Adds a connection with this peer, and returns the peer's end.
    fn connect(&self, peer: u64) -> Socket {
        let (here, there) = sockets();
        self.0.unbounded_send((peer, here)).unwrap();
        there
    }
}

fn sockets() -> (Socket, Socket) {
    let framed = |io| Framed::new(io, FrameCodec::new(MessageCodec::new()));
    let (here, there) = duplex(256);
    (framed(here), framed(there))
}

fn transport() -> (Dialler, Transport) {
    let (sender, connections) = unbounded();
    (Dialler(sender), Router::from_connections(connections))
}

fn heartbeat(round: u64) -> Message {
    let kind = MessageKind::Heartbeat {
        round,
        succession: None,
        lease_ms: 0,
    };
    Message::new(1, MembershipVersion::new(0, 1), kind)
}

/// The next item, if one is ready.
fn ready(transport: &mut Transport) -> Option<Item> {
    tokio::task::unconstrained(transport.next()).now_or_never()?
}

async fn next(transport: &mut Transport) -> Item {
    timeout(PATIENCE, transport.next()).await.unwrap().unwrap()
}

/// The frames that have arrived at a peer's end.
fn arrived(socket: &mut Socket) -> Vec<Frame<Message>> {
    let next = || tokio::task::unconstrained(socket.next()).now_or_never()?;
    std::iter::from_fn(next).map(Result::unwrap).collect()
}

#[tokio::test(start_paused = true)]
async fn a_closed_connection_is_reported_to_the_node_and_then_to_the_owner() {
    let (dialler, mut transport) = transport();
    let mut peer = dialler.connect(2);
    peer.send(Frame::Message(heartbeat(1))).await.unwrap();
    drop(peer);
    assert_eq!(next(&mut transport).await.unwrap(), (2, heartbeat(1)));
    let report = next(&mut transport).await.unwrap();
    assert_eq!(report, (2, Message::disconnected(false)));
    let mut peer = dialler.connect(2);
    let error = next(&mut transport).await.unwrap_err();
    assert_eq!(error.to_string(), "2 has closed its connection");

    assert!(ready(&mut transport).is_none());
    transport.send((2, heartbeat(2))).await.unwrap();
    assert_eq!(arrived(&mut peer), [Frame::Message(heartbeat(2))]);
}

#[tokio::test(start_paused = true)]
async fn bad_bytes_and_failed_writes_drop_only_their_connection() {
    let (dialler, mut transport) = transport();
    let (mut bad, _good) = (dialler.connect(2), dialler.connect(3));
    bad.get_mut().write_all(b"GET / HTTP/1.1").await.unwrap();
    let error = next(&mut transport).await.unwrap_err();
    assert!(matches!(error, ConnectionError::Broken { peer: 2, .. }));

    let mut peer = dialler.connect(4);
    assert!(ready(&mut transport).is_none());
    peer.send(Frame::Message(heartbeat(1))).await.unwrap();
    let unsendable = Message::disconnected(false);
    transport.send((4, unsendable.clone())).await.unwrap();
    let first = next(&mut transport).await.unwrap();
    assert_eq!(first, (4, heartbeat(1)), "what has arrived comes first");
    assert_eq!(next(&mut transport).await.unwrap(), (4, unsendable));
    let source = match next(&mut transport).await.unwrap_err() {
        ConnectionError::Broken { peer: 4, source } => source,
        other => panic!("{other}"),
    };
    assert!(matches!(source, CodecError::NotSendable { .. }));
    assert!(transport.connected().eq(&[3]));
}

#[tokio::test(start_paused = true)]
async fn a_silent_peer_gets_keep_alives_and_is_dropped_after_the_idle_timeout() {
    let (dialler, mut transport) = transport();
    let mut peer = dialler.connect(2);
    let since = Instant::now();
    let error = next(&mut transport).await.unwrap_err();
    assert!(matches!(error, ConnectionError::Silent { peer: 2, .. }));
    let waited = since.elapsed();
    assert!((IDLE..IDLE * 14 / 10).contains(&waited), "{waited:?}");
    assert_eq!(arrived(&mut peer), vec![Frame::KeepAlive; 4]);
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_this_process_does_not_make_its_peers_silent() {
    let (dialler, mut transport) = transport();
    let _peer = dialler.connect(2);
    assert!(ready(&mut transport).is_none());
    advance(100 * IDLE).await;
    assert!(ready(&mut transport).is_none());
    assert_eq!(transport.connected().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn crossing_dials_keep_both_idle_peers_connected() {
    let ((to_a, mut a), (to_b, mut b)) = (transport(), transport());
    let ((a1, b1), (a2, b2)) = (sockets(), sockets());
    // Each node sees the two connections in another order.
    for (at_a, at_b) in [(a1, b2), (a2, b1)] {
        to_a.0.unbounded_send((2, at_a)).unwrap();
        to_b.0.unbounded_send((1, at_b)).unwrap();
    }
    let mut both = stream::select(&mut a, &mut b);
    timeout(20 * IDLE, both.next()).await.unwrap_err();
    a.send((2, heartbeat(1))).await.unwrap();
    b.send((1, heartbeat(2))).await.unwrap();
    assert_eq!(next(&mut b).await.unwrap(), (1, heartbeat(1)));
    assert_eq!(next(&mut a).await.unwrap(), (2, heartbeat(2)));
}

#[tokio::test(start_paused = true)]
async fn the_newest_connection_serves_and_only_the_loss_of_the_last_is_reported() {
    let (dialler, mut transport) = transport();
    let [mut first, mut second, mut third] = [2; 3].map(|peer| dialler.connect(peer));
    assert!(ready(&mut transport).is_none());
    assert!(first.next().await.is_none(), "a peer has at most two");
    transport.send((2, heartbeat(1))).await.unwrap();
    assert_eq!(arrived(&mut third), [Frame::Message(heartbeat(1))]);

    drop(third);
    assert!(ready(&mut transport).is_none());
    transport.send((2, heartbeat(2))).await.unwrap();
    assert_eq!(arrived(&mut second), [Frame::Message(heartbeat(2))]);
    drop(second);
    assert_eq!(next(&mut transport).await.unwrap_err().peer(), &2);
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_does_not_read_delays_nobody_and_later_gets_the_newest_message() {
    let (dialler, mut transport) = transport();
    let (mut slow, mut fast) = (dialler.connect(2), dialler.connect(3));
    let (waker, wakes) = new_count_waker();
    let cx = &mut Context::from_waker(&waker);
    assert!(transport.poll_next_unpin(cx).is_pending());
    for round in 0..5_000 {
        for peer in [2, 3] {
            let sent = tokio::task::unconstrained(transport.send((peer, heartbeat(round))));
            sent.now_or_never().expect("it never waits").unwrap();
        }
        assert_eq!(arrived(&mut fast), [Frame::Message(heartbeat(round))]);
    }
    let before = wakes.get();
    let mut frames = arrived(&mut slow);
    assert!(wakes.get() > before, "room in the socket wakes the stream");
    for _ in 0..100 {
        assert!(ready(&mut transport).is_none());
        frames.extend(arrived(&mut slow));
    }
    assert!(frames.len() < 500, "only the socket's buffers are stale");
    assert_eq!(frames.last(), Some(&Frame::Message(heartbeat(4_999))));
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_connections_is_refused_at_the_limit_and_silences_nobody() {
    let (here, mut first) = sockets();
    let flood = stream::iter(3..).map(|peer| (peer, sockets().0));
    let mut transport =
        Router::from_connections(stream::iter([(2, here)]).chain(flood)).max_peers(1);
    first.send(Frame::Message(heartbeat(1))).await.unwrap();
    let error = transport.next().await.unwrap().unwrap_err();
    assert!(matches!(
        error,
        ConnectionError::TooManyPeers { peer: 3, .. }
    ));
    assert!(error.to_string().contains("raise max_peers"), "{error}");
    assert_eq!(transport.next().await.unwrap().unwrap(), (2, heartbeat(1)));
}

/// The paused clock advances only while the task is idle, so this test also shows that the task does not spin.
#[tokio::test(start_paused = true)]
async fn a_stream_of_connections_that_uses_up_the_budget_starves_nothing_in_its_task() {
    // Each poll of the task takes no time, or longer than the stream's pause.
    for lag in [Duration::ZERO, Duration::from_millis(50)] {
        let ((first, mut at_2), (second, mut at_3)) = (sockets(), sockets());
        let failures = Cell::new(0);
        let failing_accepts = stream::iter(0..2_000).then(|_| coop::consume_budget());
        let connections = stream::iter([(2, first)])
            .chain(failing_accepts.filter_map(async |()| {
                failures.set(failures.get() + 1);
                None
            }))
            .chain(stream::iter([(3, second)]));
        let mut transport = Router::from_connections(connections);
        let (mut to_peers, mut from_peers) = (&mut transport).split();
        for (peer, socket) in [(2, &mut at_2), (3, &mut at_3)] {
            socket.send(Frame::Message(heartbeat(peer))).await.unwrap();
        }
        let since = Instant::now();
        // `join` always polls the transport first, so the other half gets only the budget that is left.
        let receive = async {
            assert_eq!(from_peers.next().await.unwrap().unwrap(), (2, heartbeat(2)));
            assert!(failures.get() < 1_000, "reading has waited for the stream");
            assert_eq!(from_peers.next().await.unwrap().unwrap(), (3, heartbeat(3)));
        };
        let send = async {
            to_peers.send((2, heartbeat(1))).await.unwrap();
            assert_eq!(
                at_2.next().await.unwrap().unwrap(),
                Frame::Message(heartbeat(1))
            );
            assert!(failures.get() < 1_000, "the task has waited for the stream");
        };
        let mut task = std::pin::pin!(future::join(receive, send));
        future::poll_fn(|cx| {
            let polled = task.as_mut().poll(cx);
            if !lag.is_zero() {
                let _ = advance(lag).now_or_never();
            }
            polled
        })
        .await;
        assert!(since.elapsed() > Duration::from_millis(100), "it has spun");
    }
}

/// Fails to flush, and panics if it is used after that.
#[derive(Default)]
struct FailsOnce {
    has_failed: bool,
}

impl Sink<Frame<Message>> for FailsOnce {
    type Error = ();

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), ()>> {
        assert!(!self.has_failed);
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, _: Frame<Message>) -> Result<(), ()> {
        assert!(!self.has_failed);
        Ok(())
    }

    fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), ()>> {
        assert!(!std::mem::replace(&mut self.has_failed, true));
        Poll::Ready(Err(()))
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), ()>> {
        self.poll_flush(cx)
    }
}

#[tokio::test(start_paused = true)]
async fn a_sink_that_has_failed_is_not_used_again_even_to_close_it() {
    for is_read in [false, true] {
        let connection = (2, Both::new(stream::pending(), FailsOnce::default()));
        let mut transport = Router::from_connections(stream::iter([connection]));
        assert!(transport.next().now_or_never().is_none());
        for round in 0..3 {
            transport.send((2, heartbeat(round))).await.unwrap();
        }
        if is_read {
            let error = transport.next().await.unwrap().unwrap_err();
            assert!(matches!(error, ConnectionError::Broken { peer: 2, .. }));
        }
        transport.close().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn the_stream_ends_after_the_last_connection_and_the_last_peer() {
    let (dialler, mut transport) = transport();
    let (closed, _removed) = (dialler.connect(2), dialler.connect(3));
    drop((dialler, closed));
    assert_eq!(next(&mut transport).await.unwrap_err().peer(), &2);
    assert!(ready(&mut transport).is_none() && !transport.is_terminated());
    assert!(transport.disconnect(&3) && !transport.disconnect(&3));
    assert!(transport.next().await.is_none() && transport.is_terminated());
}

#[tokio::test(start_paused = true)]
async fn a_close_sends_what_waits_and_gives_up_on_a_peer_that_does_not_answer() {
    let (dialler, mut transport) = transport();
    let (mut peer, _frozen) = (dialler.connect(2), dialler.connect(3));
    assert!(ready(&mut transport).is_none());
    transport.feed((2, heartbeat(1))).await.unwrap();
    let since = Instant::now();
    assert!(transport.close().now_or_never().is_none());
    assert_eq!(arrived(&mut peer), [Frame::Message(heartbeat(1))]);
    assert!(transport.next().await.is_none() && dialler.0.is_closed());
    transport.close().await.unwrap();
    assert_eq!(since.elapsed().as_secs(), 2);
    let again = Pin::new(&mut transport).poll_close_unpin(&mut futures_test::task::noop_context());
    assert_eq!(again, Poll::Ready(Ok(())));
}

#[tokio::test(start_paused = true)]
async fn two_peers_with_crossing_dials_close_together_without_waiting() {
    let ((to_a, mut a), (to_b, mut b)) = (transport(), transport());
    let ((a1, b1), (a2, b2)) = (sockets(), sockets());
    for (at_a, at_b) in [(a1, b2), (a2, b1)] {
        to_a.0.unbounded_send((2, at_a)).unwrap();
        to_b.0.unbounded_send((1, at_b)).unwrap();
    }
    assert!(ready(&mut a).is_none() && ready(&mut b).is_none());
    let since = Instant::now();
    let (Ok(()), Ok(())) = tokio::join!(a.close(), b.close());
    assert_eq!(since.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_replaced_connection_still_delivers_what_it_has_taken() {
    let (dialler, mut transport) = transport();
    let mut old = dialler.connect(2);
    assert!(ready(&mut transport).is_none());
    // More than the socket takes, and less than the buffer of its codec.
    for round in 0..30 {
        transport.send((2, heartbeat(round))).await.unwrap();
    }
    let mut frames = arrived(&mut old);
    assert!(frames.len() < 30);
    let _new = dialler.connect(2);
    for _ in 0..10 {
        assert!(ready(&mut transport).is_none());
        frames.extend(arrived(&mut old));
    }
    assert_eq!(frames.len(), 30);
}

/// A tokio socket seems empty to a task that has used up its budget.
#[tokio::test(start_paused = true)]
async fn a_busy_task_gets_the_last_message_of_a_peer_before_a_failed_write() {
    let (dialler, mut transport) = transport();
    let mut peer = dialler.connect(2);
    assert!(ready(&mut transport).is_none());
    peer.send(Frame::Message(heartbeat(1))).await.unwrap();
    drop(peer);
    transport.send((2, heartbeat(2))).await.unwrap();
    while coop::has_budget_remaining() {
        coop::consume_budget().await;
    }
    assert_eq!(next(&mut transport).await.unwrap(), (2, heartbeat(1)));
}

/// A codec that shares no code with this crate.
struct Json(LengthDelimitedCodec);

impl Encoder<Frame<Message>> for Json {
    type Error = io::Error;

    fn encode(&mut self, frame: Frame<Message>, to: &mut BytesMut) -> io::Result<()> {
        self.0.encode(Bytes::from(serde_json::to_vec(&frame)?), to)
    }
}

impl Decoder for Json {
    type Item = Frame<Message>;
    type Error = io::Error;

    fn decode(&mut self, from: &mut BytesMut) -> io::Result<Option<Self::Item>> {
        let frame = self.0.decode(from)?.map(|it| serde_json::from_slice(&it));
        Ok(frame.transpose()?)
    }
}

fn node(me: u64) -> TinyRaft<u64> {
    TinyRaft::new(Config::with_id(me, [1, 2]).unwrap()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn nodes_elect_a_leader_through_a_foreign_codec() {
    let (here, there) = duplex(256);
    let nodes = [(1, 2, here), (2, 1, there)].map(|(me, peer, io)| {
        let framed = Framed::new(io, Json(LengthDelimitedCodec::new()));
        node(me).over(Router::from_connections(stream::iter([(peer, framed)])))
    });
    let states = stream::select_all(nodes).take_until(tokio::time::sleep(4 * IDLE));
    let states: Vec<_> = states.map(Result::unwrap).collect().await;
    assert!(states.iter().any(|state| state.lease().is_some()));
}

#[tokio::test]
async fn a_node_on_its_own_socket_works_with_a_node_on_a_mesh() {
    let mesh = Mesh::builder("", 1).listen("127.0.0.1:0").build().unwrap();
    let address = mesh.local_addr().unwrap();
    let connection = stream::once(async move {
        let socket = TcpStream::connect(address).await.unwrap();
        let (peer, framed) = Hello::new("", 2).handshake(socket).await.unwrap();
        (peer, framed.map_codec(FrameCodec::new))
    });
    let own = node(2).over(Router::from_connections(connection));
    let states = stream::select(
        own.map(Result::unwrap),
        node(1).over(mesh).map(Result::unwrap),
    );
    let leased = states.any(async |state| state.lease().is_some());
    assert!(timeout(PATIENCE, leased).await.unwrap());
}
