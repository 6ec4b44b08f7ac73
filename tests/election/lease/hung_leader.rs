//! A leader whose disk or process hangs loses its lease, and is replaced.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::Stream;
use streamraft::store::{Durable, MemoryStore};
use streamraft::{Command, Inbound, Message, MessageKind, MsgRouter, NodeType, TinyRaft};

use crate::cluster::{Failed, delay, elected, holder, ms, nodes, settled, state};
use crate::one::{ELECTION_TIMEOUT, config, heartbeat_response, is_heartbeat, pre_vote, vote};
use support::seeds::seeds;

type Node = Durable<TinyRaft<u64>, MemoryStore<u64>>;

/// Takes all outputs that are ready.
fn drain(node: &mut Node) -> Vec<MsgRouter<u64>> {
    let mut node = pin!(node);
    let mut cx = Context::from_waker(Waker::noop());
    let mut said = Vec::new();
    while let Poll::Ready(Some(item)) = node.as_mut().poll_next(&mut cx) {
        said.push(item.expect("the disk does not fail"));
    }
    said
}

fn heartbeats(said: &[MsgRouter<u64>]) -> usize {
    let is_heartbeat = |item: &&MsgRouter<u64>| matches!(item, MsgRouter::ToNode(_, message) if is_heartbeat(&message.kind));
    said.iter().filter(is_heartbeat).count()
}

/// Delivers a message from node 2, under the membership that node 1 has.
fn hear(node: &mut Node, term: u64, kind: MessageKind<u64>) -> Vec<MsgRouter<u64>> {
    hear_from(node, 2, term, kind)
}

fn hear_from(node: &mut Node, from: u64, term: u64, kind: MessageKind<u64>) -> Vec<MsgRouter<u64>> {
    let membership = node.state().hard_state().membership();
    let mut message = Message::new(term, membership.version, kind);
    message.cluster_id = membership.cluster_id;
    node.get_mut().on_receive(from, message);
    drain(node)
}

/// hashicorp/raft#503, #683: the leader's disk hung while its heartbeats continued, so nobody took over. Here such a leader
/// sends nothing more, and knows that its leadership is over when the disk is back.
#[tokio::test(start_paused = true)]
async fn hashicorp_raft_503_a_leader_whose_disk_hangs_sends_no_heartbeat() {
    let disk = MemoryStore::new();
    let mut node = TinyRaft::new(config(1, 3).first_term(1))
        .expect("good settings")
        .durable(disk.clone());
    drain(&mut node);
    tokio::time::advance(Duration::from_millis(100)).await;
    let round = drain(&mut node).iter().find_map(|item| match item {
        MsgRouter::ToNode(_, message) => match message.kind {
            MessageKind::PreVoteRequest { round, .. } => Some(round),
            _ => None,
        },
        _ => None,
    });
    for from in [2, 3] {
        hear_from(&mut node, from, 0, pre_vote(round.expect("it asks"), true));
    }
    hear_from(&mut node, 3, 1, vote(true));
    let said = hear(&mut node, 1, vote(true));
    assert_eq!(heartbeats(&said), 2, "it leads");
    hear(&mut node, 1, heartbeat_response(0)); // founds the cluster
    tokio::time::advance(ELECTION_TIMEOUT / 10).await;
    drain(&mut node);
    hear(&mut node, 1, heartbeat_response(100_000));
    assert!(node.get_ref().is_leader());

    disk.stall();
    let command = Inbound::FromSelf(Command::SetNodes(vec![1, 2]));
    futures::Sink::start_send(pin!(&mut node), command).expect("a good list");
    for _ in 0..20 {
        assert_eq!(drain(&mut node), [], "there is a membership to save");
        tokio::time::advance(ELECTION_TIMEOUT / 10).await;
    }
    assert!(
        !node.get_ref().is_leader(),
        "its lease has run out meanwhile"
    );

    disk.recover();
    let said = drain(&mut node);
    assert_eq!(heartbeats(&said), 0, "{said:?}");
    let last = said.iter().rev().find_map(|item| match item {
        MsgRouter::ToSelf(state) => Some(state.node_type()),
        _ => None,
    });
    assert_eq!(last, Some(NodeType::Follower));
}

/// hashicorp/raft#503 and #683: the leader's disk hung while its heartbeats continued, so nobody took over. Here a node gives
/// no output until its owner has saved the previous output.
#[test]
fn hashicorp_raft_503_a_leader_that_hangs_is_replaced() -> Result<(), Failed> {
    for seed in seeds(5) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        cluster.run(ms(500 + seed % 200))?;
        cluster.pause(&leader, ms(30_000));

        let took = cluster.run_until(ms(5_000), |world| {
            holder(world).is_some_and(|other| other != leader)
        })?;

        assert!(
            took.is_some_and(|took| took <= ms(1_100)),
            "seed {seed}: {took:?}"
        );
        let (next, elections) = (holder(cluster.world()), elected(&cluster));
        cluster.run(ms(40_000))?;
        assert_eq!(
            (settled(cluster.world()), elected(&cluster)),
            (next, elections)
        );
        assert_eq!(state(&cluster, leader).node_type(), NodeType::Follower);
    }
    Ok(())
}
