//! Closing a mesh.

use crate::mesh::net::*;

#[tokio::test]
async fn close_sends_queued_messages_and_ends_the_stream() {
    let mut net = Net::of([builder(1), builder(2)]);
    net.until("a connection", Net::is_settled).await;
    let mut closing = net.0.remove(0);
    // This message stays unread. Its arrival must not destroy the last messages that the closing mesh sent.
    net.0[0].send(1, 8);
    let last = Pin::new(&mut closing.mesh).start_send((2, heartbeat(9)));
    assert_eq!(last, Ok(()));
    let closed = net.during("closing", closing.mesh.close()).await;
    assert_eq!(closed, Ok(()));
    assert!(closing.mesh.next().await.is_none());
    assert!(closing.mesh.next().await.is_none());
    net.until("the last message", |net| net.0[0].heard_round(1, 9))
        .await;
    net.until("the loss", |net| !net.0[0].errors.is_empty())
        .await;
    assert!(matches!(
        net.0[0].errors[..],
        [MeshError::Closed { peer: 1 }]
    ));
    closing.send(2, 10);
    assert_eq!(closing.mesh.stats().unroutable, 1);
    assert_eq!(closing.mesh.close().await, Ok(()));
}

#[tokio::test]
async fn close_delivers_the_last_message_despite_unread_input() {
    let mut net = Net::of([builder(1).listener(narrow()).handshake_timeout(PATIENCE)]);
    net.0[0].mesh.insert_peer(2, "127.0.0.1:1");
    let addr = net.0[0].addr();
    let mut slow = net.during("a handshake", fake(2, addr)).await;
    net.until("a connection", |net| net.0[0].is_connected(2))
        .await;
    for round in 0..10_000 {
        net.0[0].send(2, round);
        if round % 64 == 0 {
            tokio::task::coop::consume_budget().await;
        }
    }
    // The mesh is no longer polled, so it never reads this message.
    slow.send(heartbeat(0)).await.unwrap();
    let read = async {
        let (mut last, mut ends) = (None, Ok(()));
        while let Some(read) = slow.next().await {
            match read {
                Ok(message) => last = Some(message),
                Err(error) => ends = Err(error),
            }
        }
        drop(slow);
        (last, ends)
    };
    let both = async { tokio::join!(net.0[0].mesh.close(), read) };
    let (closed, (last, ends)) = timeout(PATIENCE, both).await.unwrap();
    assert_eq!(closed, Ok(()));
    assert!(ends.is_ok(), "{ends:?}");
    assert_eq!(last, Some(heartbeat(9_999)));
}

#[tokio::test]
async fn close_ends_even_if_a_peer_never_reads() {
    let mut net = Net::of([builder(1).listener(narrow()).handshake_timeout(SHORT)]);
    net.0[0].mesh.insert_peer(2, "127.0.0.1:1");
    let addr = net.0[0].addr();
    let mute = net.during("a handshake", fake(2, addr)).await;
    net.until("a connection", |net| net.0[0].is_connected(2))
        .await;
    for round in 0..20_000 {
        net.0[0].send(2, round);
    }
    let closed = timeout(PATIENCE, net.0[0].mesh.close()).await;
    assert_eq!(closed, Ok(Ok(())));
    drop(mute);
}
