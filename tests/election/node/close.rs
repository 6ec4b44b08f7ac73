//! Close: the application is told first, then the best successor. Then the stream ends, once and forever.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use futures::stream::FusedStream;
use futures::{FutureExt, Sink, SinkExt, Stream};
use streamraft::{Command, NodeType};
use tokio::time::{Instant, advance};

use crate::node::hand::{
    Act, ELECTION, HEARTBEAT, Kind, Node, Output, candidate, config, crown_by, drain, follower,
    hear, leader, node, orders, poll, sent, shown, start, willing,
};
use crate::node::world::World;
use crate::one::ask_pre_vote;

/// All ways to end a node have the same effect.
const WAYS: [Act; 4] = [
    ("stop", |node| node.stop()),
    ("Command::Stop", |node| {
        Pin::new(node)
            .start_send(Command::Stop.into())
            .expect("not stopped yet");
    }),
    ("poll_close", |node| {
        let closed = Pin::new(node).poll_close(&mut Context::from_waker(Waker::noop()));
        assert_eq!(
            closed,
            Poll::Ready(Ok(())),
            "what has to leave leaves by the stream"
        );
    }),
    ("close().await", |node| {
        assert_eq!(node.close().now_or_never(), Some(Ok(())));
    }),
];

/// Takes all items until the stream ends, and checks its end.
fn last_words(node: &mut Node) -> Vec<Output> {
    let mut items = Vec::new();
    loop {
        assert!(!node.is_terminated(), "not before the None");
        match poll(node) {
            Poll::Ready(Some(item)) => items.push(item),
            Poll::Ready(None) => break,
            Poll::Pending => panic!("a node that was stopped waits for nothing; so far {items:?}"),
        }
    }
    assert!(node.is_terminated());
    for _ in 0..10 {
        assert_eq!(poll(node), Poll::Ready(None));
        assert!(node.is_terminated());
    }
    assert_eq!(Stream::size_hint(node), (0, Some(0)));
    items
}

#[tokio::test(start_paused = true)]
async fn a_closing_leader_reports_its_state_then_hands_over() {
    for (name, close) in WAYS {
        let mut node = leader().await;
        let term = node.state().term();
        // A heartbeat and a response wait. The heartbeat is no longer true, the response still is.
        advance(HEARTBEAT).await;
        assert!(poll(&mut node).is_ready());
        hear(&mut node, 3, term, ask_pre_vote(1));
        close(&mut node);
        assert!(!node.is_leader(), "{name}");

        let items = last_words(&mut node);
        let state = shown(&items[0]).expect("its owner is told first");
        assert_eq!(
            (state.node_type(), state.lease(), state.leader()),
            (NodeType::Follower, None, None),
            "{name}"
        );
        assert_eq!(orders(&items), [2], "{name}");
        let rest: Vec<_> = items
            .iter()
            .filter_map(sent)
            .map(|(to, message)| (to, &message.kind))
            .collect();
        assert!(
            matches!(
                rest[..],
                [(2, Kind::TimeoutNow), (3, Kind::PreVoteResponse { .. })]
            ),
            "{name}: {rest:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_closing_leader_hands_over_only_to_a_live_node() {
    let mut node = start(config(1, 3).bootstrap());
    crown_by(&mut node, |from, message| {
        willing(message).filter(|_| from == 3)
    })
    .await;
    node.stop();
    assert_eq!(orders(&last_words(&mut node)), [3], "2 has never answered");

    // A leader may lead for a while without followers, but then it has no successor.
    let mut node = start(config(1, 3).bootstrap().leadership_timeout(10 * ELECTION));
    crown_by(&mut node, |_, message| willing(message)).await;
    for _ in 0..20 {
        advance(HEARTBEAT).await;
        drain(&mut node);
    }
    assert_eq!(node.state().node_type(), NodeType::Leader);
    node.stop();
    let items = last_words(&mut node);
    assert_eq!(
        (items.len(), orders(&items)),
        (1, vec![]),
        "its owner is told, and nobody else: {items:?}"
    );
}

/// The first successor may already have its order. A second one would compete with it for the same votes.
#[tokio::test(start_paused = true)]
async fn a_leader_closed_during_a_transfer_keeps_its_successor() {
    for has_left in [false, true] {
        let mut node = leader().await;
        node.transfer(3).expect("it leads, and 3 votes");
        if has_left {
            assert_eq!(orders(&drain(&mut node)), [3]);
        }
        node.stop();
        let items = last_words(&mut node);
        let state = shown(&items[0]).expect("its owner is told first");
        assert_eq!(
            (state.node_type(), state.transferring_to()),
            (NodeType::Follower, None)
        );
        assert_eq!(orders(&items), [3], "the order has left before: {has_left}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_in_any_state_can_be_closed_twice() {
    for (name, close) in WAYS {
        for (_, again) in WAYS.iter().filter(|(way, _)| *way != "Command::Stop") {
            for mut node in [
                node(1, 3),
                node(1, 1),
                follower(),
                candidate().await,
                leader().await,
            ] {
                close(&mut node);
                again(&mut node);
                let items = last_words(&mut node);
                assert!(
                    items.iter().filter_map(shown).count() <= 1,
                    "{name}: {items:?}"
                );
                again(&mut node);
                assert_eq!(
                    (poll(&mut node), node.is_terminated()),
                    (Poll::Ready(None), true),
                    "{name}"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_closing_node_that_does_not_lead_sends_no_messages() {
    for (mut node, words) in [
        (node(1, 3), 0),
        (node(1, 1), 0),
        (follower(), 0),
        (candidate().await, 1),
    ] {
        node.stop();
        let items = last_words(&mut node);
        assert_eq!(items.len(), words, "{items:?}");
        assert!(
            items
                .iter()
                .filter_map(shown)
                .all(|state| state.node_type() == NodeType::Follower),
            "{items:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_closed_leader_is_replaced_without_an_election_timeout() {
    for (name, close) in WAYS {
        let mut world = World::new(3, |config| config);
        let first = world.elect().await;
        world.run(ELECTION).await;
        let term = world.nodes[&first].state().term();
        close(world.nodes.get_mut(&first).expect("it leads"));
        let closed = Instant::now();
        let second = world.elect().await;
        assert_ne!(first, second);
        assert!(
            closed.elapsed() < ELECTION / 10,
            "{name}: no timeout passes, {:?} did",
            closed.elapsed()
        );
        assert_eq!(world.nodes[&second].state().term(), term + 1, "{name}");
        world.run(3 * ELECTION).await;
        assert_eq!(world.leader(), Some(second), "{name}: and it lasts");
    }
}
