//! Order is the write-ahead rule: what must be saved comes out before whatever depends on it.

use std::time::Duration;

use streamraft::{NodeState, NodeType};

use crate::node::hand::{
    Act, Kind, drain, follower, hear, heartbeat, leader, node, orders, sent, shown,
};
use crate::node::world::World;
use crate::one::{ask_vote_marked, heartbeat_response};

#[tokio::test(start_paused = true)]
async fn a_voter_outputs_its_state_before_its_vote_response() {
    let mut node = node(1, 3);
    hear(&mut node, 3, 9, ask_vote_marked());
    let items = drain(&mut node);
    let state = shown(&items[0]).expect("the state is the first to come out");
    assert_eq!(
        (state.term(), state.hard_state().voted_for()),
        (9, Some(&3))
    );
    let (to, message) = sent(&items[1]).expect("the vote is the second");
    assert_eq!((to, message.term), (3, 9));
    assert!(
        matches!(message.kind, Kind::VoteResponse { granted: true, .. }),
        "{message:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_follower_outputs_a_new_term_before_it_responds() {
    let mut node = follower();
    hear(&mut node, 3, 8, heartbeat(0));
    let items = drain(&mut node);
    assert_eq!(
        shown(&items[0]).map(|state| (state.term(), state.leader())),
        Some((8, Some(&3)))
    );
    assert_eq!(
        sent(&items[1]).map(|(to, message)| (to, message.term)),
        Some((3, 8))
    );
}

#[tokio::test(start_paused = true)]
async fn a_buffered_heartbeat_response_is_dropped_in_a_new_term() {
    // The new term comes from another node, or from the node's own campaign.
    let changes: [Act; 2] = [
        ("a vote in a newer term", |node| {
            hear(node, 3, 7, ask_vote_marked());
        }),
        ("a campaign", |node| hear(node, 2, 5, Kind::TimeoutNow)),
    ];
    for (name, change) in changes {
        let mut node = follower();
        hear(&mut node, 2, 5, heartbeat(9));
        change(&mut node);
        let items = drain(&mut node);
        assert!(node.state().term() > 5 && items.len() > 1, "{name}");
        let heartbeat_responses = items
            .iter()
            .filter_map(sent)
            .filter(|(_, message)| message.kind == heartbeat_response(9));
        assert_eq!(
            heartbeat_responses.count(),
            0,
            "{name}: 2 would take it for an answer in the new term: {items:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_gives_up_its_lease_before_it_hands_over() {
    let mut node = leader().await;
    node.transfer(3).expect("it leads, and 3 votes");
    assert!(!node.is_leader(), "from the call on, not from the poll on");
    let items = drain(&mut node);
    let state = shown(&items[0]).expect("the state is the first to come out");
    assert_eq!((state.lease(), state.transferring_to()), (None, Some(&3)));
    assert_eq!(orders(&items[1..]), [3]);

    let mut node = leader().await;
    node.resign();
    assert!(!node.is_leader());
    let items = drain(&mut node);
    let state = shown(&items[0]).expect("the state is the first to come out");
    assert_eq!(
        (state.node_type(), state.lease()),
        (NodeType::Follower, None)
    );
    assert_eq!(orders(&items[1..]).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_pending_state_is_replaced_by_the_newest() {
    let mut node = node(1, 3);
    for term in 1..=20 {
        hear(&mut node, 2, term, ask_vote_marked());
    }
    let items = drain(&mut node);
    assert_eq!(
        items
            .iter()
            .filter_map(shown)
            .map(NodeState::term)
            .collect::<Vec<_>>(),
        [20]
    );
    assert_eq!(
        &items.iter().filter_map(shown).next(),
        &Some(node.state()),
        "what came out is what it is now"
    );
}

/// The world checks for every message that the state it depends on came out before.
#[tokio::test(start_paused = true)]
async fn no_message_leaves_before_the_state_it_depends_on() {
    let mut world = World::new(5, |config| config);
    for _ in 0..4 {
        let leader = world.elect().await;
        world.run(Duration::from_secs(1)).await;
        let leader = world.nodes.get_mut(&leader).expect("it leads");
        leader.resign();
    }
    // Change the membership, first by a request to a follower, then by one to the leader.
    for nodes in [[1, 2, 3, 4], [2, 3, 4, 5]] {
        let leader = world.elect().await;
        let other = *world
            .nodes
            .keys()
            .find(|id| **id != leader)
            .expect("five nodes");
        let told = if nodes[0] == 1 { other } else { leader };
        let told = world.nodes.get_mut(&told).expect("a node");
        told.set_nodes(nodes).expect("a good list");
        world.run(Duration::from_secs(5)).await;
        let leader = world.elect().await;
        assert_eq!(world.nodes[&leader].state().voters(), nodes);
    }
}
