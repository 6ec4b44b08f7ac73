//! A node that is founding a cluster meets another one, or loses its founder.

use std::time::Instant;

use streamraft::{
    Command, Config, Election, Inbound, LogPosition, Membership, MembershipVersion, Message,
    MessageKind, MsgRouter, NodeState, NodeType,
};
use tracing::Level;

use crate::cluster::ms;
use crate::one::{One, ask_pre_vote, config, heartbeat, heartbeat_response, held, pre_vote, vote};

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

/// A voter that went back to an earlier term could vote in it a second time.
#[test]
fn a_node_that_has_a_vote_in_an_older_cluster_keeps_its_term() {
    let now = Instant::now();
    let mut node = in_doubt(now);
    let disk = node.state().hard_state().disk();
    hear(&mut node, now, (9, 3, 4), [13, disk]);
    assert_eq!((cluster(&node), node.state().term()), (9, 5));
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

/// Node 2 of `size` nodes, after a heartbeat in cluster 7 with a membership of this number. Node `n` votes from disk `10 + n`, so node
/// 2 has no vote unless `has_vote` lists its actual disk.
fn member(size: u32, number: u64, has_vote: bool) -> One {
    let mut node = One::new(config(2, size.into()).restore(None));
    let mut membership = Membership::initial(1..=u64::from(size));
    membership.version = MembershipVersion::new(5, number);
    (membership.cluster_id, membership.disks) = (7, (11..=10 + size).collect());
    if has_vote {
        membership.disks[1] = node.state().hard_state().disk();
    }
    let message = Message::new(5, membership.version, heartbeat(0))
        .with_origin(7, 11)
        .with_membership(membership.into());
    let input = Inbound::FromNode(1, message);
    node.election.handle(node.now, input).unwrap();
    assert_eq!(cluster(&node.election), 7);
    node
}

/// Delivers a message from a node that runs on this disk and belongs to no cluster.
fn hear_new_node(node: &mut One, from: u64, disk: u32, kind: MessageKind<u64>) {
    let is_vote = matches!(kind, MessageKind::VoteResponse { .. });
    let term = if is_vote { node.state().term() } else { 0 };
    let message = Message::new(term, MembershipVersion::new(0, 1), kind).with_origin(0, disk);
    let input = Inbound::FromNode(from, message);
    node.election.handle(node.now, input).unwrap();
}

/// Nodes 1 and 3 have lost their disks, and node 4 has not. A founder that is silent or refuses may know that the cluster was founded.
#[test]
fn a_node_forgets_an_unconfirmed_cluster_only_if_all_founders_agree() {
    for (answers, expected) in [
        (&[(4, 14, true), (3, 23, true), (1, 21, true)][..], 0),
        (&[(4, 14, true), (3, 23, false), (1, 21, true)], 7),
        (&[(3, 23, true), (1, 21, true)], 7),
    ] {
        let mut node = member(4, 1, true);
        let round = node.wait(ms(5_000)).round_asked().expect("it campaigns");
        for &(from, disk, granted) in answers {
            hear_new_node(&mut node, from, disk, pre_vote(round, granted));
        }
        assert_eq!(cluster(&node.election), expected, "{answers:?}");
    }
}

/// A voter that was seen on an empty disk more than three election timeouts ago may have its old disk back by now.
#[test]
fn a_node_without_a_vote_leaves_only_if_all_voters_were_recently_seen_on_empty_disks() {
    for (gap, expected) in [(1_900, 0), (3_100, 7)] {
        let mut node = member(3, 2, false);
        node.wait(ms(5_000));
        hear_new_node(&mut node, 1, 21, ask_pre_vote(1));
        node.wait(ms(gap));
        hear_new_node(&mut node, 3, 23, ask_pre_vote(1));
        node.wait(ms(1_000));
        assert_eq!(cluster(&node.election), expected, "{gap} ms apart");
    }
}

/// Any second version of the membership makes the cluster id permanent, so a quorum must have the id first.
#[test]
fn a_first_leader_accepts_no_request_before_a_quorum_knows_the_cluster() {
    let mut node = One::new(config(1, 4).restore(None));
    let round = node.wait(ms(100)).round_asked().expect("it campaigns");
    for kind in [pre_vote(round, true), vote(true)] {
        for (from, disk) in [(2, 12), (3, 13), (4, 14)] {
            hear_new_node(&mut node, from, disk, kind.clone());
        }
    }
    node.drain();
    assert!(leads(node.state()));

    let first = held(&node);
    let mut request = first.clone();
    (request.target, request.edition) = (vec![1, 2, 3], 1);
    let message = Message::new(node.state().term(), first.version, heartbeat_response(0))
        .with_origin(first.cluster_id, 12)
        .with_membership(request.into());
    let input = Inbound::FromNode(2, message);
    node.election.handle(node.now, input).unwrap();
    assert_eq!(held(&node), first);
}

/// A first leader cannot accept a request yet, so it gets the membership that it has sent.
#[test]
fn a_request_is_forwarded_at_once_only_in_a_founded_cluster() {
    for (number, target) in [(1, &[1, 2, 3][..]), (2, &[1, 2])] {
        let mut node = member(3, number, true);
        let out = node.command(Command::SetNodes(vec![1, 2])).unwrap();
        let (_, response) = out.messages().remove(0);
        assert_eq!(response.membership.unwrap().target, target);
    }
}
