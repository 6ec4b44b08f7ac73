//! The target of a transfer: which node obeys `TimeoutNow`, and how.

use streamraft::{Command, MessageKind, NodeType};

use crate::cluster::{Failed, delay, elected, ms, nodes, order, settled};
use crate::one::{
    LEASE_SPAN, One, ask_vote_marked, config, heartbeat, heartbeat_response, is_pre_vote_request,
    is_vote_request, vote,
};
use support::seeds::seeds;

#[test]
fn timeout_now_in_term_5_starts_a_campaign_in_term_6() {
    let mut node = One::fresh(2, 3);
    let out = node.receive(1, 5, MessageKind::TimeoutNow);
    assert_eq!(
        (node.state().node_type(), node.state().term()),
        (NodeType::Candidate, 6)
    );
    assert_eq!(out.to(1), [(6, ask_vote_marked())]);
}

#[test]
fn a_pre_candidate_campaigns_on_timeout_now() {
    let (mut node, _) = One::pre_candidate(3);
    let out = node.receive(2, 0, MessageKind::TimeoutNow);
    assert_eq!(node.state().term(), 1);
    assert_eq!(out.to(3), [(1, ask_vote_marked())]);
}

#[test]
fn a_candidate_ignores_timeout_now() {
    let mut node = One::candidate(3);
    let out = node.receive(2, 1, MessageKind::TimeoutNow);
    assert_eq!(node.state().term(), 1);
    assert!(out.receivers(is_vote_request).is_empty());
    assert_eq!(node.election.stats().stale, 1);
}

/// "This request has the same effect as the target server's election timer firing: the target server starts a new
/// election (incrementing its term and becoming a candidate)."
/// (3.10-4)
#[test]
fn a_transfer_target_starts_an_election_at_once() {
    let mut node = One::follower(2, 3, 1, 1);

    let out = node.receive(1, 1, MessageKind::TimeoutNow);

    let state = &out.states()[0];
    assert_eq!((state.node_type(), state.term()), (NodeType::Candidate, 2));
    assert_eq!(state.hard_state().voted_for(), Some(&2));
    assert_eq!(out.receivers(is_vote_request), [1, 3]);
    assert_eq!(out.receivers(is_pre_vote_request), support::NONE);
}

/// Only a follower obeys `TimeoutNow`, and only from the leader that it follows, in their term.
#[test]
fn a_node_obeys_timeout_now_only_from_its_leader() {
    let mut follower = One::follower(2, 3, 1, 4);
    let kept = follower.state().hard_state().clone();
    for (from, term) in [(3, 4), (1, 3), (3, 3), (9, 4)] {
        assert_eq!(follower.receive(from, term, MessageKind::TimeoutNow).0, []);
    }
    assert_eq!(follower.state().hard_state(), &kept);

    let mut leader = One::leader_with_lease(3);
    assert_eq!(leader.receive(2, 1, MessageKind::TimeoutNow).0, []);
    assert!(leader.leads());
}

/// A leader that was elected by a transfer has no lease before its own first confirmation.
#[test]
fn a_leader_elected_by_transfer_earns_its_own_lease() {
    let mut node = One::new(config(2, 3));
    node.receive(1, 1, heartbeat(0));
    node.receive(1, 1, MessageKind::TimeoutNow);
    node.receive(1, 2, vote(true));
    assert_eq!(
        (node.state().node_type(), node.state().lease()),
        (NodeType::Leader, None)
    );
    node.receive(1, 2, heartbeat_response(0));
    assert_eq!(node.state().lease(), Some(node.now + LEASE_SPAN));
}

/// The prior leader gave the transfer up, but its target still obeys later: "at worst this mistake will result in an extra
/// election". (3.10-7)
#[test]
fn a_late_timeout_now_costs_at_most_one_extra_election() -> Result<(), Failed> {
    for seed in seeds(5) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 5)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let to = leader % 3 + 1;
        cluster.run(ms(500))?;
        // `TimeoutNow` waits in the target's socket until the transfer has lapsed and the leader is elected again.
        cluster.pause(&to, ms(900 + seed % 200 * 5));
        order(&mut cluster, leader, Command::Transfer(to))?;
        cluster.run(ms(5_000))?;

        assert!(
            settled(cluster.world()).is_some(),
            "seed {seed}:\n{}",
            cluster.chart()
        );
        // The first leader, its second election, and one more.
        assert!(elected(&cluster) <= 3, "seed {seed}:\n{}", cluster.chart());
    }
    Ok(())
}
