//! A node that is founding a cluster meets another one, or loses its founder.

use std::time::Instant;

use streamraft::{
    Config, Election, Inbound, LogPosition, Membership, MembershipVersion, Message, MessageKind,
    MsgRouter, NodeState, NodeType,
};
use tracing::Level;

/// Node 2 of a list of two, after a heartbeat from node 1 on disk 11. Node 1 has just drawn the id 7 for a new cluster.
fn in_doubt(now: Instant) -> Election<u64> {
    let config = Config::with_id(2_u64, [1, 2]).unwrap().restore(None);
    let mut node = Election::new(config, now).unwrap();
    let disk = node.state().hard_state().disk();
    hear(&mut node, now, (7, 5, 1), [11, disk]);
    assert_eq!(cluster(&node), 7);
    node
}

fn cluster(node: &Election<u64>) -> u32 {
    node.state().hard_state().membership().cluster_id
}

/// Node 1 sends a heartbeat in this cluster and term, with a membership of this number and these disks.
fn hear(
    node: &mut Election<u64>,
    now: Instant,
    (cluster, term, number): (u32, u64, u64),
    disks: [u32; 2],
) {
    let mut membership = Membership::initial([1, 2]);
    membership.version = MembershipVersion::new(term, number);
    (membership.cluster_id, membership.disks) = (cluster, disks.into());
    let heartbeat = MessageKind::Heartbeat {
        round: 0,
        succession: None,
        lease_ms: 0,
    };
    let heartbeat = Message::new(term, membership.version, heartbeat)
        .with_origin(cluster, disks[0])
        .with_membership(membership.into());
    node.handle(now, Inbound::FromNode(1, heartbeat)).unwrap();
}

/// A cluster's first term depends on the date, so an older cluster has lower terms.
#[test]
fn a_node_that_helped_to_found_a_cluster_follows_the_leader_of_an_older_one() {
    let now = Instant::now();
    let mut node = in_doubt(now);
    hear(&mut node, now, (9, 3, 4), [13, 14]);
    assert_eq!((cluster(&node), node.state().leader()), (9, Some(&1)));
}

/// Two clusters were being founded, and the other one was first.
#[test]
fn a_first_leader_logs_that_it_gives_way_to_an_older_cluster() {
    let mut now = Instant::now();
    let config = Config::with_id(2_u64, [1, 2]).unwrap().restore(None);
    let mut node = Election::new(config.first_term(5), now).unwrap();
    answer_until(&mut node, &mut now, leads);
    let (traced, _guard) = support::traces::listen(Level::INFO);
    hear(&mut node, now, (9, 3, 4), [13, 14]);
    assert_eq!((cluster(&node), node.state().leader()), (9, Some(&1)));
    let lines = traced.lines();
    assert_eq!(traced.count("stepped down: "), 1, "{lines:#?}");
}

/// Node 2 led the first term of a new cluster, and gave way to an older cluster, which was then lost. Others may know node 2 as
/// the leader of that term, so it founds no cluster in it.
#[test]
fn a_first_leader_never_founds_another_cluster_in_its_term() {
    let mut now = Instant::now();
    let config = Config::with_id(2_u64, [1, 2]).unwrap().restore(None);
    let mut node = Election::new(config.first_term(5), now).unwrap();
    answer_until(&mut node, &mut now, leads);
    assert_eq!(node.state().term(), 5);
    hear(&mut node, now, (9, 3, 4), [13, 14]);
    assert_eq!(node.state().term(), 3);
    answer_until(&mut node, &mut now, |state| state.term() != 3);
    assert_eq!(node.state().term(), 6);
}

/// The first leader died when only node 2 knew the cluster's id, and came back without its disk. Nobody else can found this
/// cluster, so both nodes start again.
#[test]
fn a_node_forgets_a_cluster_whose_founder_lost_its_disk() {
    let now = Instant::now();
    let mut node = in_doubt(now);
    answer_without_disk(&mut node, now);
    assert_eq!(cluster(&node), 0);
}

fn leads(state: &NodeState<u64>) -> bool {
    state.node_type() == NodeType::Leader
}

/// Node 1 has an empty disk, and grants all requests until `is_done` is true for node 2.
fn answer_until(
    node: &mut Election<u64>,
    now: &mut Instant,
    is_done: impl Fn(&NodeState<u64>) -> bool,
) {
    while !is_done(node.state()) {
        *now = node.poll_timeout().expect("a deadline").max(*now);
        node.handle_timeout(*now);
        while let Some(output) = node.poll_output() {
            if let MsgRouter::ToNode(1, message) = output {
                grant(node, *now, &message);
            }
        }
    }
}

/// A log may be the last copy of its entries.
#[test]
fn a_node_with_a_log_does_not_leave_a_lost_cluster() {
    for (index, expected) in [(0, 0), (1, 9)] {
        let now = Instant::now();
        let config = Config::with_id(2_u64, [1, 2]).unwrap().restore(None);
        let mut node = Election::new(config, now).unwrap();
        hear(&mut node, now, (9, 3, 4), [13, 14]);
        node.set_position(LogPosition::new(index, index));
        answer_without_disk(&mut node, now);
        assert_eq!(cluster(&node), expected, "{index} entries");
    }
}

/// Node 1 has lost its disk, and grants all pre-votes.
fn answer_without_disk(node: &mut Election<u64>, mut now: Instant) {
    for _ in 0..100 {
        while let Some(output) = node.poll_output() {
            if let MsgRouter::ToNode(1, message) = output
                && let MessageKind::PreVoteRequest { .. } = message.kind
            {
                grant(node, now, &message);
            }
        }
        let Some(next) = node.poll_timeout() else {
            return;
        };
        now = next.max(now);
        node.handle_timeout(now);
    }
}

/// Node 1 grants a candidate's request, from a new disk.
fn grant(node: &mut Election<u64>, now: Instant, request: &Message<u64>) {
    let (granted, leader) = (true, None);
    let (term, yes) = match request.kind {
        MessageKind::PreVoteRequest { round, .. } => {
            let yes = MessageKind::PreVoteResponse {
                round,
                granted,
                leader,
            };
            (0, yes)
        }
        MessageKind::VoteRequest { .. } => {
            (request.term, MessageKind::VoteResponse { granted, leader })
        }
        _ => return,
    };
    let yes = Message::new(term, Membership::initial([1, 2]).version, yes);
    let yes = yes.with_origin(0, 12);
    node.handle(now, Inbound::FromNode(1, yes)).unwrap();
}
