//! Bounded without back-pressure: a node is always ready and stays small, whatever is put in and whether or not its output is
//! taken.

use std::collections::HashMap;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use allocation_counter::{AllocationInfo, measure};
use futures::Sink;
use streamraft::transport::{Payload, Queueing};
use streamraft::{Inbound, Message};
use tokio::time::advance;

use crate::node::hand::{
    Kind, Node, Output, drain, follower, heartbeat, leader, message, node, poll, sent, shown,
};
use crate::one::{ask_pre_vote, ask_vote_marked, heartbeat_response, pre_vote, vote};

/// Far more than a node in a cluster of five needs, and far less than a queue of all this input would need.
const FLAT: i64 = 16 * 1024;

/// Every kind of message in turn, from four peers in turn, in terms that rise now and then.
fn flood(node: &Node, at: u64) -> (u64, Message<u64>) {
    let kinds = [
        heartbeat(at),
        ask_vote_marked(),
        ask_pre_vote(at),
        heartbeat_response(at),
        vote(true),
        pre_vote(at, true),
        Kind::TimeoutNow,
        Kind::Unknown,
    ];
    let kind = kinds[usize::try_from(at / 4 % 8).expect("less than eight")].clone();
    (2 + at % 4, message(node, 1 + at / 1_000, kind))
}

fn put(node: &mut Node, from: u64, message: Message<u64>) {
    let ready = Pin::new(&mut *node).poll_ready(&mut Context::from_waker(Waker::noop()));
    assert_eq!(ready, Poll::Ready(Ok(())));
    let taken = Pin::new(node).start_send(Inbound::FromNode(from, message));
    assert_eq!(taken, Ok(()));
}

/// At most the newest state, and one request and one reply per peer.
fn check_bounded(items: &[Output], peers: usize) {
    assert!(
        items.iter().filter_map(shown).count() <= 1,
        "more than one state: {items:?}"
    );
    let mut slots: HashMap<(u64, Queueing<u8>), &Message<u64>> = HashMap::new();
    for (to, message) in items.iter().filter_map(sent) {
        let before = slots.insert((to, message.queueing()), message);
        assert_eq!(before, None, "two messages of one slot to {to}");
    }
    assert!(slots.len() <= 2 * peers);
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn an_unpolled_node_keeps_at_most_two_outputs_per_peer() {
    let mut node = node(1, 5);
    let used = measure(|| {
        for at in 0..1_000_000 {
            let (from, message) = flood(&node, at);
            put(&mut node, from, message);
        }
    });
    assert!(used.bytes_current < FLAT, "{used:?}");
    assert!(
        used.bytes_max < FLAT.unsigned_abs(),
        "never more than this: {used:?}"
    );
    let items = drain(&mut node);
    assert!(!items.is_empty());
    check_bounded(&items, 4);
}

#[tokio::test(start_paused = true)]
async fn an_unpolled_leader_keeps_at_most_two_outputs_per_peer() {
    let mut node = leader().await;
    let term = node.state().term();
    let used = measure(|| {
        for round in 0..100_000 {
            for from in [2, 3] {
                let told = message(&node, term, ask_pre_vote(round));
                put(&mut node, from, told);
                let told = message(&node, term, heartbeat_response(round));
                put(&mut node, from, told);
            }
        }
    });
    assert!(used.bytes_current < FLAT, "{used:?}");
    check_bounded(&drain(&mut node), 2);
}

#[tokio::test(start_paused = true)]
async fn commands_do_not_grow_an_unpolled_node() {
    let mut node = follower();
    let used = measure(|| {
        for priority in 0..100_000 {
            node.set_priority(priority);
            node.mark_alive();
            node.resign();
            node.set_nodes([1, 2, 3, 4 + priority % 7])
                .expect("a good list");
            node.transfer(3).expect_err("it does not lead");
        }
    });
    assert!(used.bytes_current < FLAT, "{used:?}");
}

/// Timers create a node's campaigns and heartbeats, so it must be polled here. Its output comes late.
#[tokio::test(start_paused = true)]
async fn a_node_polled_once_a_minute_stays_small() {
    let mut node = leader().await;
    let term = node.state().term();
    let mut used = AllocationInfo::default();
    for at in 0..600 {
        used += measure(|| drop(poll(&mut node)));
        for from in [2, 3] {
            used += measure(|| {
                let told = message(&node, term + at, ask_pre_vote(at));
                put(&mut node, from, told);
            });
        }
        advance(Duration::from_secs(60)).await;
    }
    assert!(used.bytes_current < FLAT, "{used:?}");
    check_bounded(&drain(&mut node), 2);
}

#[tokio::test(start_paused = true)]
async fn a_node_answers_only_the_newest_of_many_heartbeats() {
    let mut node = follower();
    for round in 0..1_000 {
        let told = message(&node, 5, heartbeat(round));
        put(&mut node, 2, told);
    }
    let items = drain(&mut node);
    let answers: Vec<_> = items.iter().filter_map(sent).collect();
    let [(2, answer)] = &answers[..] else {
        panic!("one answer: {answers:?}")
    };
    assert!(
        matches!(answer.kind, Kind::HeartbeatResponse { round: 999, .. }),
        "to the newest heartbeat: {answer:?}"
    );
}
