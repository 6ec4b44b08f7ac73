//! A fault that a peer or a client keeps repeating does not flood the log.

use std::io;
use std::time::Duration;

use futures::channel::mpsc;
use futures::prelude::*;
use streamraft::raft::{LogLimits, MemoryLog, Raft};
use streamraft::transport::{Acceptor, Router};
use streamraft::{Config, MembershipVersion, Message, MessageKind, MsgRouter};
use support::traces::listen;
use tokio::time::timeout;
use tracing::Level;

#[tokio::test(start_paused = true)]
async fn a_listener_that_fails_after_each_client_is_logged_a_few_times() {
    let (log, _guard) = listen(Level::WARN);
    let clients = (0..100).flat_map(|_| [Ok(tokio::io::empty()), Err(io::Error::other("full"))]);
    let acceptor = Acceptor::with_incoming(stream::iter(clients), future::ok::<_, io::Error>);
    assert_eq!(acceptor.count().await, 100);
    assert_eq!(log.count("cannot accept connections"), 16);
}

#[tokio::test(start_paused = true)]
async fn a_sink_that_keeps_failing_is_logged_a_few_times_and_hides_no_other() {
    let (log, _guard) = listen(Level::WARN);
    let mut router = Router::new();
    for peer in [1_u64; 100].into_iter().chain([2]) {
        router.insert(peer, mpsc::channel::<Message<u64>>(1).0);
        let message = Message::new(1, MembershipVersion::new(1, 1), MessageKind::TimeoutNow);
        router.send(MsgRouter::ToNode(peer, message)).await.unwrap();
    }
    assert_eq!((log.count("peer=1"), log.count("peer=2")), (10, 1));
}

#[tokio::test(start_paused = true)]
async fn stray_entries_are_logged_a_few_times() {
    let (log, _guard) = listen(Level::WARN);
    let config = Config::with_id(1_u64, [1]).unwrap();
    let mut node = Raft::new(config, LogLimits::default(), MemoryLog::new()).unwrap();
    let (client, leadership) = (node.client(), node.leadership());
    // Only a node without a state machine accepts such entries.
    let propose = async {
        leadership.elected().await;
        for _ in 0..100 {
            client.propose("\0 no session").await.unwrap();
        }
    };
    node.by_ref().take_until(propose).count().await;
    tokio::spawn(node.state_machine((), |(), _| "").1);
    let _ = timeout(Duration::from_secs(1), node.count()).await;
    assert_eq!(log.count("skipped an entry"), 16);
}

#[tokio::test(start_paused = true)]
async fn a_listener_that_fails_again_after_an_hour_without_clients_is_logged_again() {
    let (log, _guard) = listen(Level::WARN);
    let failures = stream::iter([0, 0, 3_600]).then(async |seconds| {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        Err::<tokio::io::Empty, _>(io::Error::other("full"))
    });
    let acceptor = Acceptor::with_incoming(Box::pin(failures), future::ok::<_, io::Error>);
    assert_eq!(acceptor.count().await, 0);
    assert_eq!(log.count("cannot accept connections"), 2);
}

#[tokio::test(start_paused = true)]
async fn a_state_that_is_too_deep_to_compare_is_logged_once_and_again_after_an_hour() {
    let (log, _guard) = listen(Level::WARN);
    let config = Config::with_id(1_u64, [1]).unwrap();
    let node = Raft::new(config, LogLimits::default(), MemoryLog::new()).unwrap();
    let state = (0..1_100).fold(Chain(None), |rest, _| Chain(Some(Box::new(rest))));
    for lines in [1, 2] {
        node.client().report_state(1, &state);
        node.client().report_state(2, &state);
        assert_eq!(log.count("levels of nesting"), lines);
        tokio::time::advance(Duration::from_secs(3_600)).await;
    }
}

#[derive(serde::Serialize)]
struct Chain(Option<Box<Self>>);
