//! A change moves one voter at a time, and a quorum confirms each step.

use streamraft::{Command, NodeType};

use crate::cluster::{Failed, World, delay, ms, quick, separate, settled, state, tuned};
use crate::membership::{await_voters, led, node_type, wish};
use crate::one::{ELECTION_TIMEOUT, HEARTBEAT, One, heartbeat_response, vote};
use support::seeds::seeds;

#[test]
fn one_set_nodes_can_replace_every_node() -> Result<(), Failed> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[4, 5, 6])?;
    wish(&mut cluster, leader, &[4, 5, 6])?;
    let new = await_voters(&mut cluster, &[4, 5, 6], ms(5_000))?;
    assert!([4, 5, 6].contains(&new));
    cluster.run(ms(100))?;
    for id in [1, 2, 3] {
        assert_eq!(node_type(&cluster, id), NodeType::Learner);
    }
    Ok(())
}

#[test]
fn the_next_leader_resumes_an_interrupted_membership_change() -> Result<(), Failed> {
    // Kill the leader after every possible number of events of the membership change.
    for events in 1..120 {
        let (mut cluster, leader) = led(&[1, 2, 3], &[4, 5])?;
        wish(&mut cluster, leader, &[2, 3, 4, 5])?;
        let last = cluster.world().summary().steps + events;
        cluster.run_until(ms(5_000), |world| world.summary().steps == last)?;
        cluster.lose_power(&leader)?;
        cluster.run(ms(400))?;
        cluster.start(&leader)?;
        let targets = (1..=5).map(|id| state(&cluster, id).target().to_vec());
        let target = targets.max().expect("five");
        assert!([vec![1, 2, 3], vec![2, 3, 4, 5]].contains(&target));
        let done = |world: &World| {
            settled(world).is_some_and(|id| {
                let state = world.state(&id).unwrap();
                state.voters() == state.target()
            })
        };
        assert!(
            cluster.run_until(ms(5_000), done)?.is_some(),
            "after {events} events:\n{}",
            cluster.chart()
        );
    }
    Ok(())
}

#[test]
fn allow_membership_change_can_pause_a_change() -> Result<(), Failed> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[4])?;
    cluster.call(&leader, |node, _| node.allow_membership_change(false))?;
    wish(&mut cluster, leader, &[1, 2, 3, 4])?;
    cluster.run(ms(1_000))?;
    assert_eq!(state(&cluster, leader).voters(), [1, 2, 3], "vetoed");
    cluster.call(&leader, |node, _| node.allow_membership_change(true))?;
    await_voters(&mut cluster, &[1, 2, 3, 4], ms(1_000))?;
    Ok(())
}

#[test]
fn adding_voters_during_a_partition_elects_no_second_leader() -> Result<(), Failed> {
    // tokioraft: growing from 3 to 5 on one side gave two leaders in one term in 135 of 200 runs. The simulator checks
    // leaders and leases at every step.
    for seed in seeds(10) {
        let nodes = tuned(1..=3, quick).joiners([4, 5]);
        let mut cluster = nodes.conditions(delay(0, 5)).build(seed)?;
        let leader = cluster.settle(ms(2_000))?;
        let cut_off = (1..=3).find(|id| *id != leader).expect("three nodes");
        separate(&mut cluster, &[cut_off]);
        for id in 1..=5 {
            wish(&mut cluster, id, &[1, 2, 3, 4, 5])?;
        }
        cluster.run(ms(2_000))?;
        separate(&mut cluster, &[cut_off, leader]);
        cluster.run(ms(2_000))?;
        cluster.heal();
        await_voters(&mut cluster, &[1, 2, 3, 4, 5], ms(3_000))?;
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

/// A response to a heartbeat from before the installation does not count, even if its sender holds the new membership. The
/// sender's vote may be free before the lease that an older quorum confirmed has ended.
#[test]
fn a_membership_is_confirmed_only_by_heartbeats_sent_after_it() {
    let mut node = One::leader_with_lease(3);
    node.wait(HEARTBEAT);
    node.wait(HEARTBEAT / 2);
    node.command(Command::SetNodes(vec![1, 2, 3, 4]))
        .expect("a good list");
    let (before, since) = (100_000, 150_000);
    node.receive(4, 1, heartbeat_response(since));

    node.receive(2, 1, heartbeat_response(before));
    node.wait(HEARTBEAT / 4);
    assert_eq!(
        node.state().voters(),
        [1, 2, 3],
        "2 holds it by its membership_version, and answered too old a heartbeat"
    );

    node.receive(2, 1, heartbeat_response(since));
    node.wait(HEARTBEAT);
    assert_eq!(node.state().voters(), [1, 2, 3, 4]);
}
