//! Accepting: failed and slow handshakes, eviction, and errors of the listener.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures::channel::mpsc::{UnboundedSender, unbounded};
use futures::prelude::*;
use futures::stream::FusedStream;
use streamraft::transport::{Acceptor, PeerSocket};
use support::traces::listen;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::{Instant, sleep, timeout};
use tracing::Level;

use super::{MS, SECOND, read_id};

type TestAcceptor = Acceptor<'static, (u16, PeerSocket)>;

struct Clients(UnboundedSender<io::Result<DuplexStream>>);

impl Clients {
    /// Connects, and sends these bytes.
    async fn connect(&self, bytes: &[u8]) -> DuplexStream {
        let (mut client, server) = duplex(16);
        client.write_all(bytes).await.unwrap();
        self.0.unbounded_send(Ok(server)).unwrap();
        client
    }
}

fn acceptor(max_pending: usize) -> (Clients, TestAcceptor) {
    let (clients, incoming) = unbounded();
    let acceptor = Acceptor::with_incoming(incoming, read_id).max_pending(max_pending);
    (Clients(clients), acceptor)
}

/// The id of the next connection, if one arrives in time.
async fn next(acceptor: &mut TestAcceptor, within: Duration) -> Option<u16> {
    Some(timeout(within, acceptor.next()).await.ok()??.0)
}

fn is_closed(client: &mut DuplexStream) -> bool {
    let read = tokio::task::unconstrained(client.read_u8());
    read.now_or_never().is_some()
}

#[tokio::test(start_paused = true)]
async fn slow_and_failed_handshakes_are_closed_and_delay_nobody() {
    let (log, _guard) = listen(Level::INFO);
    let (clients, mut acceptor) = acceptor(8);
    let mut slow = clients.connect(&[0]).await;
    let mut bad = clients.connect(&[0, 0]).await;
    let _peer = clients.connect(&[0, 7]).await;
    assert_eq!(next(&mut acceptor, MS).await, Some(7));
    assert!(is_closed(&mut bad) && !is_closed(&mut slow));

    drop(clients);
    let since = Instant::now();
    assert!(acceptor.next().await.is_none() && acceptor.is_terminated());
    assert_eq!(since.elapsed(), 2 * SECOND);
    assert!(is_closed(&mut slow));
    assert_eq!(log.lines(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn the_oldest_silent_handshake_of_the_older_half_is_evicted_or_else_the_oldest() {
    // Whether each client has sent something, and the one that another client evicts.
    let cases: [(&[u8], usize); 5] = [
        (&[0, 0, 0, 0], 0),
        (&[1, 0, 0, 0], 1),
        (&[1, 1, 1, 0], 0),
        (&[1, 1, 1, 1], 0),
        (&[1], 0),
    ];
    for (sent, evicted) in cases {
        let (clients, mut acceptor) = acceptor(sent.len());
        let mut sockets = Vec::new();
        for len in sent.iter().chain(&[0]) {
            sockets.push(clients.connect(&[1][..usize::from(*len)]).await);
        }
        assert_eq!(next(&mut acceptor, MS).await, None);
        let closed = (0..sockets.len()).filter(|index| is_closed(&mut sockets[*index]));
        assert_eq!(closed.collect::<Vec<_>>(), [evicted], "{sent:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_thousand_silent_clients_a_second_do_not_lock_out_a_slow_peer() {
    let (clients, incoming) = unbounded();
    let (clients, mut acceptor) = (Clients(clients), Acceptor::with_incoming(incoming, read_id));
    let flood = async {
        let mut silent = Vec::new();
        for _ in 0..5_000 {
            silent.push(clients.connect(&[]).await);
            sleep(MS).await;
        }
        silent.retain_mut(|client| !is_closed(client));
        assert_eq!(silent.len(), 128);
    };
    let peer = async {
        sleep(3 * SECOND).await;
        let mut socket = clients.connect(&[]).await;
        for (delay, byte) in [(50, 0), (1_000, 7)] {
            sleep(delay * MS).await;
            socket.write_u8(byte).await.expect("it is still open");
        }
    };
    let accept = async {
        assert_eq!(next(&mut acceptor, 5 * SECOND).await, Some(7));
        assert_eq!(next(&mut acceptor, 5 * SECOND).await, None);
    };
    tokio::join!(flood, peer, accept);
}

#[tokio::test(start_paused = true)]
async fn a_failing_listener_is_retried_with_backoff_and_logged_once_while_handshakes_continue() {
    let (log, _guard) = listen(Level::WARN);
    let ((mut early, first), (mut late, second)) = (duplex(16), duplex(16));
    let errors = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&errors);
    let failures = stream::iter(0..30).map(move |_| {
        counter.fetch_add(1, Relaxed);
        Err(io::Error::other("too many open files"))
    });
    let incoming = stream::iter([Ok(first)]).chain(failures);
    let mut acceptor = Acceptor::with_incoming(incoming.chain(stream::iter([Ok(second)])), read_id);
    assert_eq!(next(&mut acceptor, SECOND).await, None);
    assert!((5..=8).contains(&errors.load(Relaxed)), "{errors:?}");
    early.write_u16(1).await.unwrap();
    assert_eq!(next(&mut acceptor, MS).await, Some(1));
    late.write_u16(2).await.unwrap();
    assert_eq!(next(&mut acceptor, 30 * SECOND).await, Some(2));
    assert_eq!(
        (log.lines().len(), log.count("too many open files")),
        (1, 1)
    );
}

#[tokio::test(start_paused = true)]
async fn aborted_connections_neither_pause_the_listener_nor_hold_the_task() {
    let (log, _guard) = listen(Level::WARN);
    let (clients, mut acceptor) = acceptor(0);
    for _ in 0..100 {
        let aborted = Err(ErrorKind::ConnectionAborted.into());
        clients.0.unbounded_send(aborted).unwrap();
    }
    let _peer = clients.connect(&[0, 7]).await;
    assert!(acceptor.next().now_or_never().is_none());
    assert_eq!(next(&mut acceptor, MS).await, Some(7));
    assert_eq!(log.lines(), [""; 0]);
}
