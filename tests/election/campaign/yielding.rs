//! `leader_priority`: a node with a higher priority ranks higher, and a leader hands over to it. Thesis section 3.10: "In some
//! cases, one or more servers may be more suitable to lead the cluster than others."

use streamraft::sim::Failure;
use streamraft::{Command, LogPosition, MessageKind, NodeType};

use crate::cluster::{delay, elected, ms, nodes, order, settled, tuned};
use crate::one::{
    ELECTION_TIMEOUT, One, ask_pre_vote, config, granted, heartbeat, is_pre_vote_request,
};
use support::seeds::seeds;

/// Leaders fail one after the other. Each time, the highest priority that is left leads.
#[test]
fn the_live_node_with_the_highest_priority_leads() -> Result<(), Failure> {
    for seed in seeds(5) {
        let nodes = tuned(1..=5, |config| {
            let priority = [1, 4, 2, 5, 3][*config.node_id() as usize - 1];
            config.leader_priority(priority)
        });
        let mut cluster = nodes.conditions(delay(1, 8)).build(seed)?;
        cluster.settle(ms(5_000))?;
        cluster.run(ms(3_000))?;
        for expected in [4, 2, 5] {
            let leader = cluster.settle(ms(50))?;
            assert_eq!(leader, expected, "seed {seed}:\n{}", cluster.chart());
            let elections = elected(&cluster);
            cluster.lose_power(&leader)?;
            cluster.run(ms(1_200))?;
            assert!(elected(&cluster) <= elections + 1);
        }
    }
    Ok(())
}

/// A leader hands over to a preferred node once, and only after it has seen that node for an election timeout.
/// (3.10-8)
#[test]
fn a_leader_hands_over_to_a_node_with_higher_priority() -> Result<(), Failure> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 8)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let better = leader % 3 + 1;
        cluster.run(ms(2_000))?;
        let before = elected(&cluster);
        order(&mut cluster, better, Command::SetPriority(7))?;

        let took = cluster.run_until(ms(5_000), |world| settled(world) == Some(better))?;

        assert!(
            took.is_some_and(|took| took >= ELECTION_TIMEOUT && took <= ms(1_300)),
            "{took:?}"
        );
        cluster.run(ms(60_000))?;
        assert_eq!(elected(&cluster), before + 1, "no more changes");
    }
    Ok(())
}

/// Once the preferred node has led, its earlier failures no longer count against it.
#[test]
fn a_preferred_node_that_has_led_takes_over_without_backoff() -> Result<(), Failure> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=5).conditions(delay(1, 8)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let better = leader % 5 + 1;
        for other in (1..=5).filter(|id| ![leader, better].contains(id)) {
            cluster.disconnect(&better, &other);
        }
        // The preferred node reaches only this leader, which must win each time.
        order(&mut cluster, leader, Command::SetPriority(1))?;
        order(&mut cluster, better, Command::SetPriority(2))?;
        cluster.run(ms(60_000))?;
        cluster.heal();
        let led = cluster.run_until(ms(120_000), |world| settled(world) == Some(better))?;
        assert!(led.is_some(), "seed {seed}:\n{}", cluster.chart());

        order(&mut cluster, leader, Command::SetPriority(3))?;
        let back = cluster.run_until(ms(20_000), |world| settled(world) == Some(leader))?;
        assert!(back.is_some(), "seed {seed}:\n{}", cluster.chart());
        order(&mut cluster, better, Command::SetPriority(4))?;
        let took = cluster.run_until(ms(120_000), |world| settled(world) == Some(better))?;

        assert!(
            took.is_some_and(|took| took <= ms(1_300)),
            "seed {seed}: {took:?}"
        );
    }
    Ok(())
}

/// A voter with a higher priority refuses its pre-vote and campaigns at once. If its campaign fails, it no longer blocks
/// others.
#[test]
fn a_higher_priority_voter_yields_after_one_failed_campaign() {
    let mut voter = One::new(config(3, 3).leader_priority(5).bootstrap());

    let out = voter.receive(
        1,
        0,
        MessageKind::PreVoteRequest {
            round: 4,
            position: LogPosition::default(),
            priority: Some(2),
        },
    );
    assert_eq!(granted(&out.to(1)), [false]);
    assert_eq!(out.receivers(is_pre_vote_request), [1, 2]);

    // Nobody answers the voter. Its first campaign has failed when the next begins, and it yields.
    voter.wait(ELECTION_TIMEOUT * 2);
    assert_eq!(voter.state().node_type(), NodeType::Candidate);
    let out = voter.receive(1, 0, ask_pre_vote(5));
    assert_eq!(granted(&out.to(1)), [true]);

    // A new leader resets this.
    voter.receive(2, 1, heartbeat(0));
    voter.wait(ELECTION_TIMEOUT);
    let out = voter.receive(1, 1, ask_pre_vote(6));
    assert_eq!(granted(&out.to(1)), [false]);
}

#[test]
fn a_longer_log_outweighs_a_higher_priority() {
    let mut voter = One::new(config(3, 3).leader_priority(5).bootstrap());
    let out = voter.receive(
        1,
        0,
        MessageKind::PreVoteRequest {
            round: 4,
            position: LogPosition::new(1, 1),
            priority: Some(2),
        },
    );
    assert_eq!(granted(&out.to(1)), [true]);
}
