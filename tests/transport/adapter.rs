//! What an `Adapter` does beyond the contract that all drivers share.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::channel::mpsc;
use futures::prelude::*;
use futures_test::task::new_count_waker;
use streamraft::store::VoteStore;
use streamraft::transport::{Adapter, Both, Mesh};
use streamraft::{Config, HardState, MembershipVersion, Message, MessageKind, MsgRouter, TinyRaft};
use support::PATIENCE;
use support::traces::listen;
use tokio::time::timeout;
use tokio_util::sync::PollSender;
use tracing::Level;

type Letter = (u64, Message<u64>);

fn node() -> TinyRaft<u64> {
    TinyRaft::new(Config::with_id(1, [1]).unwrap().restore(None)).unwrap()
}

fn message() -> Message<u64> {
    Message::new(1, MembershipVersion::default(), MessageKind::TimeoutNow)
}

#[tokio::test]
async fn every_message_reaches_the_transport_in_turn_even_one_for_the_node_itself() {
    let (sink, sent) = mpsc::channel(0);
    let node = node();
    let adapter = Adapter::new(
        &node,
        Both::new(stream::pending::<io::Result<Letter>>(), sink),
    );
    let mut items = vec![MsgRouter::ToSelf(node.state().clone())];
    items.extend([1, 3, 2].map(|to| MsgRouter::ToNode(to, message())));
    let forward = stream::iter(items).map(Ok).forward(adapter);
    let (Ok(()), receivers) = tokio::join!(forward, sent.map(|(to, _)| to).collect::<Vec<_>>());
    assert_eq!(receivers, [1, 3, 2]);
}

#[tokio::test]
async fn a_new_message_does_not_overtake_a_queued_one() {
    let (sink, mut sent) = mpsc::channel(0);
    let received = stream::pending::<io::Result<Letter>>();
    let mut adapter = Adapter::new(&node(), Both::new(received, sink));
    for to in [2, 3, 4] {
        let Ok(()) = adapter.feed(MsgRouter::ToNode(to, message())).await;
    }
    for to in [2, 3, 4] {
        assert_eq!(sent.next().await, Some((to, message())));
        let Ok(()) = adapter.flush().await;
    }
}

#[tokio::test]
async fn errors_of_the_transport_are_logged() {
    let (log, _guard) = listen(Level::WARN);
    let received = stream::iter([Err("no way in"), Ok((2, message()))]);
    let mut adapter = Adapter::new(&node(), Both::new(received, mpsc::channel(0).0));
    let Ok(()) = adapter.send(MsgRouter::ToNode(2, message())).await;
    assert_eq!(adapter.count().await, 1);
    for text in ["failed to send", "no way in", "the transport has ended"] {
        assert!(log.count(text) > 0, "{text}: {:?}", log.lines());
    }
}

/// Otherwise a `select!` over both `forward`s could return before the last messages have left.
#[tokio::test]
async fn the_stream_discards_input_during_a_close_and_ends_only_after_it() {
    let (mut inlet, received) = mpsc::unbounded::<io::Result<Letter>>();
    let (sink, mut sent) = mpsc::channel(0);
    let mut adapter = Adapter::new(&node(), Both::new(received, sink));
    let Ok(()) = adapter.send(MsgRouter::ToNode(2, message())).await;
    assert!(adapter.close().now_or_never().is_none(), "nobody reads");
    inlet.send(Ok((2, message()))).await.unwrap();
    drop(inlet);
    let (waker, wakes) = new_count_waker();
    let cx = &mut Context::from_waker(&waker);
    assert!(adapter.poll_next_unpin(cx).is_pending());

    assert_eq!(sent.next().await, Some((2, message())));
    let Ok(()) = adapter.close().await;
    assert_eq!(wakes.get(), 1);
    assert!(adapter.next().await.is_none() && sent.next().await.is_none());
}

/// A `PollSender` reserves a place in `poll_ready`, and keeps it until it gets an item.
#[tokio::test]
async fn an_idle_adapter_holds_no_place_in_a_channel_that_it_shares() {
    let state = || MsgRouter::ToSelf(node().state().clone());
    let letter = || MsgRouter::ToNode(2, message());
    let cases = [
        (vec![], 0),
        (vec![state()], 0),
        (vec![letter()], 1),
        (vec![state(), letter(), state()], 1),
    ];
    for (items, letters) in cases {
        let (sender, receiver) = tokio::sync::mpsc::channel::<Letter>(4);
        let received = stream::pending::<io::Result<Letter>>();
        let sink = PollSender::new(sender.clone());
        let mut adapter = Adapter::new(&node(), Both::new(received, sink));
        for item in items {
            let Ok(()) = adapter.send(item).await;
        }
        let Ok(()) = future::poll_fn(|cx| adapter.poll_ready_unpin(cx)).await;
        assert_eq!((receiver.len(), sender.capacity()), (letters, 4 - letters));
    }
}

struct BrokenDisk;

impl VoteStore<u64> for BrokenDisk {
    type Error = io::Error;

    fn poll_save(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &HardState<u64>,
    ) -> Poll<io::Result<()>> {
        Poll::Ready(Err(io::ErrorKind::StorageFull.into()))
    }
}

#[tokio::test]
async fn a_failure_of_the_store_is_the_result_of_the_two_forwards() {
    let node = node().durable(BrokenDisk);
    let mesh = Mesh::builder("", 1).build().unwrap();
    let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
    let (to_node, from_node) = node.split();
    let both = future::try_join(
        from_node.forward(to_peers),
        from_peers.forward(to_node).map(Ok),
    );
    let error = timeout(PATIENCE, both).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
}
