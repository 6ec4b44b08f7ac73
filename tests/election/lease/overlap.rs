//! Leases do not overlap if clocks drift, leaders freeze or settings differ.

use streamraft::sim::Rng;
use streamraft::{Command, Error, NodeType};

use crate::cluster::{Failed, delay, holder, ms, nodes, separate, state, tuned};
use crate::one::{
    ELECTION_TIMEOUT, LEASE_SPAN, MOMENT, One, ask_pre_vote, ask_vote, heartbeat,
    heartbeat_response, is_heartbeat, just_before,
};
use support::seeds::seeds;

/// sofastack/sofa-jraft#34: leaders checked only every half election timeout whether to step down, so the old lease overlapped
/// with the new leader. Here a lease ends by the clock, however seldom the leader runs. The simulator checks for two leases at
/// every step.
#[test]
fn sofa_jraft_34_a_long_heartbeat_interval_does_not_extend_the_lease() -> Result<(), Failed> {
    for seed in seeds(10) {
        let interval = [50, 400, 499, 600][seed as usize % 4];
        let nodes = tuned(1..=3, move |config| config.heartbeat_interval(ms(interval)));
        let mut cluster = nodes.conditions(delay(0, 5)).build(seed)?;
        let mut rng = Rng::new(seed);
        cluster.set_rate(&1, -45_000);
        cluster.set_rate(&2, 45_000);
        cluster.settle(ms(20_000))?;
        for _ in 0..5 {
            cluster.run(ms(rng.up_to(2_000)))?;
            let Some(leader) = holder(cluster.world()) else {
                continue;
            };
            let term = state(&cluster, leader).term();
            separate(&mut cluster, &[leader]);
            // The leader's clock may be 5 % slow, and its last response may have arrived just before the cut.
            let gone = cluster.run_until(ms(1_200), |world| {
                world.state(&leader).unwrap().node_type() != NodeType::Leader
            })?;
            assert!(gone.is_some(), "seed {seed}:\n{}", cluster.chart());
            assert!(state(&cluster, leader).term() == term);
            cluster.run(ms(2_000))?;
            cluster.heal();
        }
    }
    Ok(())
}

/// tikv/tikv#964, vesoft-inc/nebula#2723: a process that was frozen, or whose clock was set back, held its lease for longer.
/// Here a node that wakes up reads the clock first.
#[test]
fn tikv_964_a_leader_that_was_frozen_holds_no_lease_when_it_wakes() {
    for (frozen, holds) in [
        (just_before(LEASE_SPAN), true),
        (LEASE_SPAN, false),
        (just_before(ELECTION_TIMEOUT), false),
        (ELECTION_TIMEOUT, false),
        (ms(3_600_000), false),
    ] {
        let mut node = One::leader_with_lease(3);
        node.now += frozen;
        assert_eq!(node.leads(), holds, "before anything is called");
        node.election.handle_timeout(node.now);
        assert_eq!(node.leads(), holds, "after {frozen:?}");
        let still_leader = node.state().node_type() == NodeType::Leader;
        assert_eq!(still_leader, holds);
        let answers = node.drain();
        assert_eq!(answers.messages().is_empty(), !still_leader);
    }
}

/// The first event after the freeze may be a message, or a command from the owner.
#[test]
fn tikv_964_a_leader_that_was_frozen_steps_down_before_it_acts() {
    let mut frozen = One::leader_with_lease(3);
    frozen.now += ELECTION_TIMEOUT;
    assert_eq!(
        frozen.state().node_type(),
        NodeType::Leader,
        "not called yet"
    );

    for late in [
        heartbeat_response(0),
        heartbeat(0),
        ask_vote(),
        ask_pre_vote(1),
    ] {
        let mut node = frozen.clone();
        let out = node.receive(2, 1, late.clone());
        let state = &out.states()[0];
        assert_eq!((state.node_type(), state.term()), (NodeType::Follower, 1));
        assert_eq!(out.receivers(is_heartbeat), support::NONE, "{late:?}");
    }
    let refused = frozen.clone().command(Command::Transfer(2));
    assert!(matches!(refused, Err(Error::NotLeader { .. })));
    let out = frozen
        .command(Command::SetNodes(vec![1, 2]))
        .expect("a wish");
    assert_eq!(out.messages(), []);
}

/// The other nodes elect a new leader meanwhile. The two leases never overlap, whenever the freeze happens.
#[test]
fn tikv_964_leases_of_a_frozen_leader_and_its_successor_never_overlap() -> Result<(), Failed> {
    for seed in seeds(20) {
        let mut cluster = nodes(1..=3).conditions(delay(0, 40)).build(seed)?;
        cluster.set_rate(&1, -45_000);
        let mut rng = Rng::new(seed);
        for _ in 0..4 {
            let leader = cluster.settle(ms(20_000))?;
            let (phase, frozen) = (rng.up_to(500), 700 + rng.up_to(700));
            cluster.run(ms(phase))?;
            cluster.pause(&leader, ms(frozen));
            cluster.run(ms(frozen) + MOMENT)?;
            cluster.run(ms(1_000))?;
        }
    }
    Ok(())
}

/// etcd-io/etcd#2618: while a longer election timeout was rolled out, its first node led with a longer lease than the others kept.
#[test]
fn etcd_2618_mixed_election_timeouts_never_make_two_leaders() -> Result<(), Failed> {
    for lease in [2_500, 5_000] {
        let nodes = tuned(1..=3, move |config| match *config.node_id() {
            1 => config
                .election_timeout(ms(5_000))
                .lease_duration(ms(lease))
                .leader_priority(1),
            _ => config,
        });
        let mut cluster = nodes.conditions(delay(0, 5)).build(1)?;
        let led = cluster.run_until(ms(30_000), |world| holder(world) == Some(1))?;
        assert!(led.is_some(), "{}", cluster.chart());
        cluster.run(ms(10_000))?;
        cluster.isolate(&1);
        // The simulator checks at every step that no two leases overlap.
        let took = cluster.run_until(ms(20_000), |world| {
            holder(world).is_some_and(|leader| leader != 1)
        })?;
        assert!(took >= Some(ms(lease)), "{took:?}");
    }
    Ok(())
}

/// A follower's window begins when the heartbeat arrives, so it ends after the lease. The clocks of leader and followers differ
/// by as much as the bound allows. The simulator refuses two leases at once.
/// (6.4.1-3)
#[test]
fn leases_do_not_overlap_at_the_maximum_clock_drift() -> Result<(), Failed> {
    for seed in seeds(6) {
        let mut cluster = nodes(1..=3).conditions(delay(0, 80)).build(seed)?;
        for (id, ppm) in [(1, -50_000), (2, 50_000), (3, 50_000)] {
            cluster.set_rate(&id, ppm);
        }
        cluster.settle(ms(5_000))?;
        for _ in 0..4 {
            cluster.run(ms(300 + seed % 200 * 7))?;
            let Some(leader) = holder(cluster.world()) else {
                continue;
            };
            separate(&mut cluster, &[leader]);
            let other = cluster.run_until(ms(5_000), |world| {
                holder(world).is_some_and(|other| other != leader)
            })?;
            assert!(other.is_some(), "seed {seed}:\n{}", cluster.chart());
            cluster.heal();
        }
    }
    Ok(())
}
