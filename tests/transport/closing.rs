//! The limit on the wait for a transport that does not close. `contract` checks it for every kind of node and every driver.

use std::io;
use std::time::Duration;

use futures::channel::mpsc;
use futures::prelude::*;
use streamraft::codec::Hello;
use streamraft::groups::Groups;
use streamraft::transport::{Adapter, Both, Lossy, Mesh, Router};
use streamraft::{Config, MembershipVersion, Message, MessageKind, MsgRouter, TinyRaft};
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
    let errors = stream::repeat(Err::<(u64, Message<u64>), _>("broken")).take(1_000);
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
