//! Nodes that join, leave or have left the cluster.

use streamraft::sim::Failure;
use streamraft::{Command, HardState, LogPosition, Membership, NodeType};

use crate::cluster::{
    Cluster, Sent, delay, elected, holder, ms, nodes, order, separate, set_position, settled,
    state, watched,
};
use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, One, config, heartbeat_response, is_pre_vote_request, vote,
};
use support::seeds::seeds;

/// One of four nodes is removed while it is cut off. It notices the silence before it is connected again.
fn with_one_removed(seed: u64) -> Result<(Cluster, Sent, u64, u64), Failure> {
    let (nodes, sent) = watched(nodes(1..=4).conditions(delay(1, 5)));
    let mut cluster = nodes.build(seed)?;
    let leader = cluster.settle(ms(5_000))?;
    let gone = leader % 4 + 1;
    let rest: Vec<u64> = (1..=4).filter(|id| *id != gone).collect();
    separate(&mut cluster, &[gone]);
    order(&mut cluster, leader, Command::SetNodes(rest.clone()))?;
    cluster.run(ms(10_000))?;
    assert_eq!(state(&cluster, leader).voters(), rest);
    assert_eq!(state(&cluster, gone).node_type(), NodeType::Candidate);
    sent.clear();
    Ok((cluster, sent, leader, gone))
}

/// logcabin/logcabin#56, hashicorp/raft#12: a server that was removed timed out and raised the term of a stable
/// cluster, again and again.
#[test]
fn logcabin_56_a_removed_node_stops_campaigning_once_notified() -> Result<(), Failure> {
    for seed in seeds(4) {
        let (mut cluster, sent, leader, gone) = with_one_removed(seed)?;
        cluster.heal();

        cluster.run(ms(30_000))?;

        assert_eq!(elected(&cluster), 1, "seed {seed}:\n{}", cluster.chart());
        assert_eq!(
            (holder(cluster.world()), state(&cluster, leader).term()),
            (Some(leader), 1)
        );
        assert_eq!(state(&cluster, gone).node_type(), NodeType::Learner);
        // The removed node asked until it was told of its removal, and then stopped.
        sent.clear();
        cluster.run(ms(30_000))?;
        assert!(!sent.senders(|_| true).contains(&gone), "seed {seed}");
    }
    Ok(())
}

/// The removed node can send but not receive, so it never learns of its removal.
#[test]
fn logcabin_56_an_unreachable_removed_node_does_not_depose_the_leader() -> Result<(), Failure> {
    for seed in seeds(4) {
        let (mut cluster, sent, leader, gone) = with_one_removed(seed)?;
        cluster.heal();
        cluster.deafen(&gone);

        cluster.run(ms(60_000))?;

        let asked = sent.senders(is_pre_vote_request);
        assert!(asked.iter().filter(|from| **from == gone).count() > 100);
        let led = (holder(cluster.world()), state(&cluster, leader).term());
        assert_eq!((led, elected(&cluster)), ((Some(leader), 1), 1));
        assert_eq!(state(&cluster, gone).term(), 1, "nor does it raise its own");
    }
    Ok(())
}

/// scylladb/scylladb#10618: a leader that had proposed to make itself a non-voter lost its leadership. It was still a voter,
/// and the others needed its vote, but it did not even vote for itself.
#[test]
fn scylladb_10618_a_leaving_node_is_a_voter_until_it_is_removed() {
    let mut membership = Membership::initial([1, 2, 3]);
    membership.version.number = 2;
    membership.target = vec![2, 3];
    let saved = HardState::new(5, None, membership);
    let mut node = One::new(config(1, 3).restore(saved));

    node.campaign(&[2]);
    assert_eq!(node.state().hard_state().voted_for(), Some(&1));
    node.receive(2, 6, vote(true));

    assert_eq!(node.state().node_type(), NodeType::Leader);
}

/// Only the node that is to leave can win. One of the others is dead, and one has a log that is behind.
#[test]
fn scylladb_10618_a_leaving_node_is_elected_if_no_other_can_win() -> Result<(), Failure> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 5)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let (behind, dead) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        set_position(&mut cluster, &[leader], LogPosition::new(1, 5))?;
        let mut rest = vec![behind, dead];
        rest.sort_unstable();
        order(&mut cluster, leader, Command::SetNodes(rest.clone()))?;
        cluster.run(ms(50))?;
        cluster.lose_power(&dead)?;
        cluster.lose_power(&leader)?;
        cluster.run(ms(2_000))?;

        cluster.start(&leader)?;
        set_position(&mut cluster, &[leader], LogPosition::new(1, 5))?;
        let took = cluster.run_until(ms(10_000), |world| settled(world) == Some(leader))?;

        assert!(took.is_some(), "seed {seed}:\n{}", cluster.chart());
        assert_eq!(
            state(&cluster, leader).target(),
            rest,
            "it knows that it is to leave"
        );
    }
    Ok(())
}

/// Ongaro on raft-dev, 2015: a leader added or removed a server before it had committed anything in its own term. Elsewhere, a
/// change of an older term went on, so two majorities did not overlap.
#[test]
fn raft_dev_2015_a_new_leader_needs_a_quorum_to_change_voters() {
    let mut node = One::leader(3);
    node.command(Command::SetNodes(vec![1, 2, 3, 4]))
        .expect("a good list");

    // The new node answers, but does not count towards the quorum.
    node.wait_answered(ELECTION_TIMEOUT - HEARTBEAT * 3, &[4]);
    assert_eq!(node.state().node_type(), NodeType::Leader);
    assert_eq!(node.state().voters(), [1, 2, 3]);

    node.wait_answered(HEARTBEAT * 2, &[2, 4]);
    assert_eq!(node.state().voters(), [1, 2, 3, 4]);
}

/// The voters confirmed this leader in an older term, and not in the current one.
#[test]
fn raft_dev_2015_confirmations_from_an_older_term_do_not_count() {
    let mut node = One::leader_with_lease(3);
    node.wait_answered(HEARTBEAT * 3, &[2, 3]);
    node.wait(ELECTION_TIMEOUT);
    node.campaign(&[2]);
    node.receive(2, 2, vote(true));
    node.command(Command::SetNodes(vec![1, 2]))
        .expect("a good list");
    assert_eq!(
        (node.state().term(), node.state().voters()),
        (2, &[1, 2, 3][..])
    );

    // Late responses of the older term.
    for round in [200_000, 300_000] {
        node.receive(2, 1, heartbeat_response(round));
        node.receive(3, 1, heartbeat_response(round));
    }
    node.wait(HEARTBEAT * 2);
    assert_eq!(node.state().voters(), [1, 2, 3]);

    node.wait_answered(HEARTBEAT * 2, &[2]);
    assert_eq!(node.state().voters(), [1, 2]);
}

/// Two memberships that differ by more than one voter may have majorities that do not overlap. So voters are added and removed
/// one at a time, even if all of them have answered.
#[test]
fn raft_dev_2015_voters_come_and_go_one_at_a_time() {
    let mut node = One::leader_with_lease(3);
    let everyone: Vec<u64> = (2..=7).collect();
    let mut voters = vec![1, 2, 3];
    for target in [vec![1, 2, 3, 4, 5, 6, 7], vec![1, 4], vec![1, 2, 3]] {
        let told = node
            .command(Command::SetNodes(target.clone()))
            .expect("a good list");
        let walked = node.wait_answered(HEARTBEAT * 40, &everyone);
        for state in told.states().iter().chain(&walked.states()) {
            let next = state.voters();
            let common = next.iter().filter(|id| voters.contains(id)).count();
            let apart = next.len() + voters.len() - 2 * common;
            assert!(apart <= 1, "from {voters:?} to {next:?}");
            voters = next.to_vec();
        }
        assert_eq!(voters, target);
    }
}
