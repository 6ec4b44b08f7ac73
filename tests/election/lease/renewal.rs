//! One lease per term. The work of a leader ends with its lease, but a part of it may still run. So the next run gets another token.

use std::time::Duration;

use streamraft::{Command, LogPosition, MessageKind, NodeType};

use crate::cluster::{Failed, delay, holder, ms, set_position, settled, state, tuned};
use crate::one::{
    HEARTBEAT, LEASE_SPAN, MOMENT, One, Outputs, heartbeat_response, is_timeout_now, just_before,
    marked, vote,
};
use support::seeds::seeds;

fn round_of(out: &Outputs) -> u64 {
    let messages = out.messages();
    let round = messages.iter().find_map(|(_, message)| match message.kind {
        MessageKind::Heartbeat { round, .. } => Some(round),
        _ => None,
    });
    round.expect("a heartbeat")
}

/// A leader whose lease has ended, because nobody answered.
fn lapsed(size: u64) -> (One, u64) {
    let mut node = One::leader_with_lease(size);
    node.wait(LEASE_SPAN);
    let out = node.wait(HEARTBEAT);
    assert_eq!(
        (node.state().node_type(), node.state().term()),
        (NodeType::Leader, 1),
        "it goes on without a lease"
    );
    assert_eq!(node.state().lease(), None);
    (node, round_of(&out))
}

#[test]
fn a_leader_whose_lease_ran_out_takes_a_new_term_when_a_quorum_answers() {
    let (mut node, round) = lapsed(5);
    assert_eq!(node.receive(2, 1, heartbeat_response(round)).0, []);
    node.receive(3, 1, heartbeat_response(round));
    assert!(!node.leads(), "not in this term");

    let out = node.wait(Duration::ZERO);

    let state = &out.states()[0];
    assert_eq!((state.node_type(), state.term()), (NodeType::Candidate, 2));
    assert_eq!(marked(&out), [2, 3, 4, 5]);
    node.receive(2, 2, vote(true));
    node.receive(3, 2, vote(true));
    node.receive(2, 2, heartbeat_response(0));
    node.receive(3, 2, heartbeat_response(0));
    assert!(node.leads());
    assert_eq!(node.state().term(), 2);
}

/// A new term would only disturb the others when this leader is back.
#[test]
fn a_leader_that_hears_no_quorum_takes_no_new_term() {
    let (mut node, round) = lapsed(5);
    node.receive(2, 1, heartbeat_response(round));
    // This heartbeat went out before the lease ended, so its answer is too old to begin another one.
    node.wait(ms(400));
    node.receive(3, 1, heartbeat_response(100_000));
    let out = node.wait(Duration::ZERO);
    assert_eq!(out.states().len(), 0, "{out:?}");
    assert_eq!(node.state().term(), 1);
}

#[test]
fn a_lease_that_is_extended_at_the_last_moment_keeps_its_term() {
    let mut node = One::leader_with_lease(3);
    let end = node.now + LEASE_SPAN;
    let out = node.wait(just_before(LEASE_SPAN));
    node.receive(2, 1, heartbeat_response(round_of(&out)));
    node.wait(MOMENT);
    assert!(node.now == end && node.leads());
    assert_eq!(node.state().term(), 1);
}

/// The leader was told to resign. Its work is cut off, so it has nothing to wait for.
#[test]
fn a_leader_that_is_about_to_resign_takes_no_new_term() {
    let mut node = One::new(
        crate::one::config(1, 3)
            .bootstrap()
            .drain_timeout(ms(2_000)),
    );
    node.campaign(&[2]);
    node.receive(2, 1, vote(true));
    node.receive(2, 1, heartbeat_response(0));
    node.command(Command::Resign).expect("it leads");
    node.wait(LEASE_SPAN);
    let round = round_of(&node.wait(HEARTBEAT));
    node.receive(2, 1, heartbeat_response(round));
    let out = node.wait_answered(ms(1_600), &[2]);
    assert!(marked(&out).is_empty());
    assert_eq!(out.receivers(is_timeout_now), [2]);
}

/// The last other voter leaves after the leader's lease has ended. From then on nobody else can lead, but the token was used.
#[test]
fn a_leader_that_is_left_alone_without_a_lease_takes_a_new_term() {
    let mut node = One::leader_with_lease(2);
    node.election.allow_membership_change(false);
    node.command(Command::SetNodes(vec![1])).expect("it leads");
    let round = round_of(&node.wait(HEARTBEAT));
    node.receive(2, 1, heartbeat_response(round));
    node.wait(LEASE_SPAN);
    assert_eq!((node.state().voters().len(), node.leads()), (2, false));
    node.election.allow_membership_change(true);
    let out = node.wait(HEARTBEAT);
    assert_eq!(node.state().voters(), [1]);
    assert!(node.leads());
    assert_eq!(node.state().term(), 2);
    assert!(
        out.states()
            .iter()
            .all(|state| state.term() == 2 || state.lease().is_none())
    );
}

/// The leader stays, and the followers are without it for a few messages only.
#[test]
fn a_pause_longer_than_a_lease_costs_one_term_and_no_leader() -> Result<(), Failed> {
    for seed in seeds(10) {
        // The lease has ended 450 ms after the last heartbeat, and the others' votes are free after 500 ms.
        let nodes = tuned(1..=3, |config| config.heartbeat_interval(ms(20)));
        let mut cluster = nodes.conditions(delay(1, 5)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        set_position(&mut cluster, &[1, 2, 3], LogPosition::new(1, 5))?;
        let term = state(&cluster, leader).term();
        cluster.run(ms(1_000))?;
        cluster.pause(&leader, ms(465));
        cluster.run(ms(465))?;
        assert_eq!(holder(cluster.world()), None);
        let took = cluster.run_until(ms(1_000), |world| settled(world) == Some(leader))?;
        // A heartbeat, a vote and another heartbeat, each with its answer.
        assert!(
            took.is_some_and(|took| took <= ms(40)),
            "seed {seed}: {took:?}\n{}",
            cluster.chart()
        );
        assert_eq!(state(&cluster, leader).term(), term + 1);
    }
    Ok(())
}
