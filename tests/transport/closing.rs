//! The limit on the wait for a transport that does not close. `contract` checks it for every kind of node and every driver.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::channel::mpsc;
use futures::prelude::*;
use streamraft::codec::Hello;
use streamraft::groups::Groups;
use streamraft::transport::{Adapter, Both, Lossy, Mesh, Router};
use streamraft::{Command, Config, MembershipVersion, Message, MessageKind, MsgRouter, TinyRaft};
use support::traces::listen;
use tokio::io::{DuplexStream, duplex};
use tokio::time::{Instant, sleep, timeout};
use tracing::Level;

const SECOND: Duration = Duration::from_secs(1);

fn node() -> TinyRaft<u64> {
    TinyRaft::new(Config::with_id(1, [1]).unwrap()).unwrap()
}

fn to_peer() -> MsgRouter<u64> {
    let message = Message::new(1, MembershipVersion::default(), MessageKind::TimeoutNow);
    MsgRouter::ToNode(2, message)
}

#[tokio::test(start_paused = true)]
async fn a_mesh_keeps_its_own_longer_limit_even_inside_a_combinator() {
    let (log, _guard) = listen(Level::WARN);
    let (here, there) = duplex(1_024);
    let incoming = stream::iter([Ok(future::ok(here))]);
    let mesh = Mesh::builder("", 1).handshake_timeout(60 * SECOND);
    let mesh = mesh.build_over(incoming, |_| future::pending::<io::Result<DuplexStream>>());
    let mut mesh = mesh.unwrap();
    mesh.insert_peer(2, "nowhere");
    let mut adapter = Adapter::new(&node(), mesh.inspect_err(|_| {}));
    let hello = Hello::new("", 2_u64);
    let (_, peer) = tokio::join!(timeout(SECOND, adapter.next()), hello.handshake(there));
    let since = Instant::now();
    let slow_peer = sleep(30 * SECOND).map(|()| drop(peer.unwrap()));
    let (time, ()) = tokio::join!(adapter.close().map(|_| since.elapsed()), slow_peer);
    assert_eq!((time, log.count("abandoning")), (30 * SECOND, 0));
}

struct NeverCloses;

impl<T> Sink<T> for NeverCloses {
    type Error = Infallible;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, _: T) -> Result<(), Infallible> {
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Pending
    }
}

#[tokio::test(start_paused = true)]
async fn a_mesh_that_has_closed_does_not_lift_the_limit_for_another_sink() {
    let incoming = stream::pending::<io::Result<future::Ready<io::Result<DuplexStream>>>>();
    let dial = |_| future::pending::<io::Result<DuplexStream>>();
    let mesh = Mesh::builder("", 1).build_over(incoming, dial).unwrap();
    let (sink, stream) = mesh.split();
    let mut adapter = Adapter::new(&node(), Both::new(stream, sink.fanout(NeverCloses)));
    let since = Instant::now();
    let _ = timeout(60 * SECOND, adapter.close()).await;
    assert_eq!(since.elapsed(), 5 * SECOND);
}

/// When a whole deployment stops, the peers or the broker can be gone while the leader's job is still draining.
#[tokio::test(start_paused = true)]
async fn a_requested_stop_is_clean_although_the_transport_ends_during_the_drain() {
    for style in ["signal", "command", "over"] {
        let config = Config::with_id(1, [1]).unwrap().drain_timeout(20 * SECOND);
        let node = TinyRaft::new(config).unwrap();
        let job = node
            .leadership()
            .each(async |_term| future::pending().await);
        let received = stream::pending::<io::Result<(u64, Message<u64>)>>();
        let transport = Both::new(received.take_until(sleep(6 * SECOND)), sink::drain());
        let since = Instant::now();
        let run = async {
            if style == "over" {
                let node = node.over(transport);
                let outcome = node.outcome();
                node.run(sleep(5 * SECOND)).await.unwrap();
                return outcome.await;
            }
            let node = node.stop_on(sleep(if style == "signal" { 5 } else { 60 } * SECOND));
            let (handle, peers) = (node.handle(), Adapter::new(&node, transport));
            let (outcome, (to_peers, from_peers)) = (peers.outcome(), peers.split());
            let (to_node, from_node) = node.split();
            let command = async {
                if style == "command" {
                    sleep(5 * SECOND).await;
                    handle.send(Command::Stop).await.unwrap();
                }
            };
            let (outgoing, incoming) = (from_node.forward(to_peers), from_peers.forward(to_node));
            tokio::try_join!(outgoing, incoming, command.map(Ok)).unwrap();
            outcome.await
        };
        let (outcome, ()) = tokio::join!(run, job);
        assert!(since.elapsed() >= 6 * SECOND, "{style}");
        assert_eq!(outcome, Ok(()), "{style}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_forward_into_lossy_or_a_router_ends_although_the_peer_never_reads() {
    let (log, _guard) = listen(Level::WARN);
    let ((first, _unread), (second, _also_unread)) = (mpsc::channel(0), mpsc::channel(0));
    let lossy = stream::iter([Ok(to_peer())]).forward(Lossy::new(first));
    let router = stream::iter([Ok(to_peer())]).forward(Router::from_iter([(2, second)]));
    let since = Instant::now();
    let ended = timeout(60 * SECOND, future::join(lossy, router)).await;
    assert_eq!(ended, Ok((Ok(()), Ok(()))));
    let abandoned = log.count("abandoning the last messages");
    assert_eq!((since.elapsed(), abandoned), (5 * SECOND, 2));
}

/// Each of these would set a timer if there were one.
fn wait_without_a_timer() {
    let (sink, mut sent) = mpsc::channel(0);
    let errors = stream::repeat(Err::<(u64, Message<u64>), _>("broken")).take(20_000);
    let mut adapter = Adapter::new(&node(), Both::new(errors, sink));
    assert!(futures::executor::block_on(adapter.next()).is_none());
    assert!(adapter.send(to_peer()).now_or_never().is_some());
    assert!(adapter.close().now_or_never().is_none());
    assert!(sent.next().now_or_never().is_some());
    assert!(adapter.close().now_or_never().is_some());

    let mut joining = TinyRaft::new(Config::join(4)).unwrap();
    while joining.next().now_or_never().is_some() {}
    let mut groups = Groups::new(&Config::join(4)).unwrap();
    groups.insert(7, Config::join(4)).unwrap();
    while groups.next().now_or_never().is_some() {}
}

#[test]
fn nothing_new_needs_a_runtime_or_its_timer() {
    wait_without_a_timer();
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.unwrap();
    let _entered = runtime.enter();
    wait_without_a_timer();
}
