//! The traits of a node and its parts.

use std::hash::Hash;

use futures::stream::FusedStream;
use futures::{Sink, Stream, StreamExt};
use streamraft::{
    ClusterTag, Command, Config, ConfigError, Election, Error, HardState, Inbound, LogPosition,
    Membership, MembershipVersion, Message, MessageKind, MsgRouter, NodeId, NodeState, NodeType,
    Stats, TinyRaft,
};

use crate::node::hand::{config, node};

const fn movable<T: Send + Unpin + 'static>() {}
const fn shareable<T: Send + Sync + Unpin + 'static>() {}
const fn value<T: Clone + Eq + Hash + Send + Sync + Unpin + 'static>() {}
const fn error<T: std::error::Error + Clone + PartialEq + Send + Sync + 'static>() {}

fn a_stream_and_a_sink<T>(_: &T)
where
    T: Stream<Item = MsgRouter<u64>> + FusedStream + Sink<Inbound<u64>, Error = Error>,
{
}

#[test]
fn a_node_is_send_sync_and_unpin() {
    movable::<TinyRaft>();
    movable::<TinyRaft<NodeId>>();
    movable::<TinyRaft<u64>>();
    movable::<TinyRaft<std::net::SocketAddr>>();
    movable::<TinyRaft<String>>();
    // A lock around the node works too.
    shareable::<TinyRaft>();
    shareable::<std::sync::Mutex<TinyRaft>>();
}

#[test]
fn an_election_implements_clone_eq_and_hash() {
    value::<Election>();
    value::<Election<u64>>();
}

#[test]
fn inputs_and_outputs_are_plain_data() {
    value::<MsgRouter>();
    value::<Inbound>();
    value::<Command>();
    value::<Message>();
    value::<MessageKind>();
    value::<NodeState>();
    value::<HardState>();
    value::<Membership<u64>>();
    value::<NodeId>();
    value::<NodeType>();
    value::<MembershipVersion>();
    value::<LogPosition>();
    value::<ClusterTag>();
    value::<Stats>();
    shareable::<Config>();
    error::<Error>();
    error::<ConfigError>();
}

#[test]
fn a_node_is_a_fused_stream_and_a_sink() {
    a_stream_and_a_sink(&node(1, 3));
}

#[test]
fn elections_with_the_same_history_are_equal() {
    let now = std::time::Instant::now();
    let make = || Election::new(config(1, 3), now).expect("good settings");
    let (mut one, mut two) = (make(), make());
    assert_eq!(one, two);
    one.handle_timeout(now + std::time::Duration::from_secs(9));
    assert_ne!(one, two);
    two.handle_timeout(now + std::time::Duration::from_secs(9));
    assert_eq!(one, two);
    let copy = one.clone();
    while one.poll_output().is_some() {}
    assert_ne!(one, copy, "what waits to come out is part of it");
}

#[tokio::test(start_paused = true)]
async fn size_hint_is_zero_only_after_the_stream_has_ended() {
    let mut node = node(1, 1);
    assert_eq!(node.size_hint(), (0, None));
    let Some(MsgRouter::ToSelf(state)) = node.next().await else {
        panic!("a cluster of one leads at once");
    };
    assert_eq!(state.node_type(), NodeType::Leader);
    node.stop();
    assert_eq!(
        node.size_hint(),
        (0, None),
        "it has yet to say that it stopped"
    );
    while node.next().await.is_some() {}
    assert_eq!(node.size_hint(), (0, Some(0)));
}

#[test]
fn a_node_is_printed_with_its_id_and_its_state() {
    let node = TinyRaft::new(config(42, 42)).expect("good settings");
    let text = format!("{node:?}");
    assert!(text.contains("42") && text.contains("Follower"), "{text}");
}
