//! Nodes that were not polled until after a deadline. The next poll steps down or campaigns again, and sends nothing outdated.

use std::task::Poll;
use std::time::Duration;

use streamraft::{MsgRouter, NodeState, NodeType};
use tokio::time::{Instant, advance};

use crate::node::hand::{
    Act, ELECTION, HEARTBEAT, Kind, Output, candidate, drain, leader, orders, poll, sent, shown,
};

fn heartbeats(items: &[Output]) -> usize {
    items
        .iter()
        .filter_map(sent)
        .filter(|(_, message)| matches!(message.kind, Kind::Heartbeat { .. }))
        .count()
}

#[tokio::test(start_paused = true)]
async fn a_leader_unpolled_past_its_lease_steps_down_at_its_next_poll() {
    let mut node = leader().await;
    assert!(node.is_leader());
    advance(10 * ELECTION).await;
    assert!(!node.is_leader(), "at once, without a poll");
    let items = drain(&mut node);
    let state = shown(&items[0]).expect("the first item tells");
    assert_eq!(
        (state.node_type(), state.lease(), state.leader()),
        (NodeType::Follower, None, None)
    );
    assert_eq!(
        heartbeats(&items),
        0,
        "no heartbeat of a leadership that ran out: {items:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_buffered_heartbeat_is_dropped_when_leadership_expires() {
    let mut node = leader().await;
    advance(HEARTBEAT).await;
    assert!(
        matches!(poll(&mut node), Poll::Ready(Some(MsgRouter::ToNode(2, _)))),
        "half of it has left"
    );
    advance(10 * ELECTION).await;
    let items = drain(&mut node);
    assert!(
        shown(&items[0]).is_some_and(|state| state.node_type() == NodeType::Follower),
        "{items:?}"
    );
    assert_eq!(heartbeats(&items), 0, "{items:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_leadership_expired_cannot_hand_over() {
    let acts: [Act; 3] = [
        ("transfer", |node| drop(node.transfer(3))),
        ("resign", |node| node.resign()),
        ("stop", |node| node.stop()),
    ];
    for (name, act) in acts {
        let mut node = leader().await;
        advance(10 * ELECTION).await;
        act(&mut node);
        let items = drain(&mut node);
        assert!(orders(&items).is_empty(), "{name}: another may lead by now");
        let node_type = shown(&items[0]).map(NodeState::node_type);
        assert_eq!(node_type, Some(NodeType::Follower), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_expires_on_time_when_no_node_responds() {
    let mut node = leader().await;
    let lease = node.state().lease().expect("it leads with a lease");
    while Instant::now().into_std() < lease {
        assert!(node.is_leader());
        drain(&mut node);
        advance(Duration::from_millis(1)).await;
    }
    assert!(!node.is_leader());
    advance(ELECTION).await;
    drain(&mut node);
    assert_eq!(
        node.state().node_type(),
        NodeType::Follower,
        "no quorum has answered for a leadership timeout"
    );
}

#[tokio::test(start_paused = true)]
async fn a_candidate_unpolled_past_its_timeout_campaigns_again() {
    let mut node = candidate().await;
    advance(10 * ELECTION).await;
    let items = drain(&mut node);
    let asks = items
        .iter()
        .filter_map(sent)
        .filter(|(_, message)| matches!(message.kind, Kind::PreVoteRequest { .. }));
    assert_eq!(
        asks.count(),
        2,
        "it asks anew, first whether it would win: {items:?}"
    );
}
