//! The node with the highest priority leads if it can win, and disturbs nobody if it cannot. Thesis section 3.10: "In some
//! cases, one or more servers may be more suitable to lead the cluster than others."

use std::time::Duration;

use streamraft::sim::Failure;
use streamraft::{Command, Config, LogPosition, MessageKind, NodeType};

use crate::cluster::{
    Cluster, Failed, delay, elected, holder, ms, nodes, order, quick, settled, state, tuned,
};
use crate::one::{
    ELECTION_TIMEOUT, One, ask_pre_vote, config, granted, heartbeat, is_pre_vote_request,
};
use support::seeds::seeds;

fn by_id(config: Config<u64>) -> Config<u64> {
    let id = *config.node_id();
    quick(config).leader_priority(id)
}

fn start(
    size: u64,
    tune: impl Fn(Config<u64>) -> Config<u64> + Copy + 'static,
) -> Result<Cluster, Failure> {
    tuned(1..=size, tune).conditions(delay(1, 3)).build(4)
}

#[test]
fn the_highest_priority_follower_wins_at_the_first_try() -> Result<(), Failed> {
    for seed in seeds(5) {
        let mut cluster = tuned(1..=5, by_id).conditions(delay(1, 3)).build(seed)?;
        cluster
            .run_until(ms(5_000), |world| settled(world) == Some(5))?
            .expect("the highest leads");
        cluster.run(ms(300))?;
        let term = state(&cluster, 5).term();
        cluster.lose_power(&5)?;
        cluster
            .run_until(ms(1_000), |world| settled(world) == Some(4))?
            .expect("the next one leads");
        assert_eq!(state(&cluster, 4).term(), term + 1, "at the first try");
    }
    Ok(())
}

#[test]
fn a_lower_priority_candidate_loses_to_a_voter_it_asks() -> Result<(), Failed> {
    let mut cluster = start(3, |config| by_id(config).bootstrap())?;
    // Node 1 campaigns first, by its place in the list. A voter with a higher priority campaigns as soon as it is asked.
    cluster.run_until(ms(45), |world| world.leaders().next().is_some())?;
    let (first, _) = cluster
        .world()
        .leaders()
        .next()
        .expect("before the turn of 2");
    assert_ne!(*first, 1);
    cluster
        .run_until(ms(1_000), |world| settled(world) == Some(3))?
        .expect("in the end the highest leads");
    Ok(())
}

#[test]
fn a_preferred_node_that_cannot_win_does_not_block_an_election() -> Result<(), Failed> {
    // Node 3 hears nodes 1 and 2, but its requests reach nobody. Node 2 needs its vote.
    let mut cluster = start(3, by_id)?;
    cluster.settle(ms(3_000))?;
    cluster.lose_power(&1)?;
    cluster.mute(&3);
    cluster.run(ms(2_000))?;
    assert_eq!(
        holder(cluster.world()),
        None,
        "3 cannot be counted on: there is no quorum"
    );
    cluster.heal();
    // Node 3 is heard again, but hears no responses. It cannot win, and must vote.
    cluster.cut(&1, &3);
    cluster
        .run_until(ms(3_000), |world| holder(world).is_some())?
        .expect("someone leads");
    Ok(())
}

/// Leaders fail one after the other. Each time, the highest priority that is left leads.
#[test]
fn the_live_node_with_the_highest_priority_leads() -> Result<(), Failed> {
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

#[test]
fn a_preferred_node_regains_leadership_soon_after_a_rare_crash() -> Result<(), Failed> {
    let nodes = tuned(1..=3, |config| {
        let priority = if *config.node_id() == 3 { 10 } else { 0 };
        config.leader_priority(priority)
    });
    let mut cluster = nodes.conditions(delay(0, 5)).build(1)?;
    cluster.run(ms(10_000))?;
    crash_every_30_s(&mut cluster, 3)?;
    cluster.run(ms(600_000))?;
    assert_eq!(holder(cluster.world()), Some(3), "{}", cluster.chart());
    cluster.lose_power(&3)?;
    cluster.run(ms(5_000))?;
    cluster.start(&3)?;
    let took = cluster.run_until(ms(5_000), |world| holder(world) == Some(3))?;
    assert!(took.is_some(), "{}", cluster.chart());
    Ok(())
}

#[test]
fn a_preferred_node_that_resigns_does_not_get_leadership_back_at_once() -> Result<(), Failed> {
    let nodes = tuned(1..=3, |config| {
        let priority = *config.node_id();
        config.leader_priority(priority)
    });
    let mut cluster = nodes.conditions(delay(0, 5)).build(1)?;
    cluster.run(ms(10_000))?;
    assert_eq!(holder(cluster.world()), Some(3), "it is preferred");
    order(&mut cluster, 3, Command::Resign)?;
    cluster.run(ms(25_000))?;
    assert_eq!(holder(cluster.world()), Some(2));
    let took = cluster.run_until(ms(30_000), |world| holder(world) == Some(3))?;
    assert!(took.is_some(), "{}", cluster.chart());
    Ok(())
}

/// Crashes node 3 every 30 s, for 5 s each. Returns how often another node came to lead.
fn crash_every_30_s(cluster: &mut Cluster, times: usize) -> Result<u64, Failure> {
    let before = elected(cluster);
    for _ in 0..times {
        cluster.lose_power(&3)?;
        cluster.run(ms(5_000))?;
        cluster.start(&3)?;
        cluster.run(ms(25_000))?;
    }
    Ok(elected(cluster) - before)
}

/// Two of five nodes are dead, and a link is cut: only the node with the lowest priority reaches a quorum.
#[test]
fn the_only_node_that_can_win_is_elected_quickly() -> Result<(), Failed> {
    for seed in seeds(10) {
        assert!(time_until_the_last_of_five_leads(seed, Cluster::crash)? < ms(1_000));
        assert!(time_until_the_last_of_five_leads(seed, Cluster::lose_power)? < ms(2_000));
    }
    Ok(())
}

fn time_until_the_last_of_five_leads(
    seed: u64,
    kill: fn(&mut Cluster, &u64) -> Result<(), Failure>,
) -> Result<Duration, Failure> {
    let nodes = tuned(1..=5, |config| {
        let priority = 10 - *config.node_id();
        config.leader_priority(priority)
    });
    let mut cluster = nodes.conditions(delay(0, 2)).build(seed)?;
    cluster.run(ms(10_000) + ms(seed % 200 * 7))?;
    cluster.disconnect(&3, &4);
    for dead in [2, 1] {
        kill(&mut cluster, &dead)?;
    }
    let took = cluster.run_until(ms(60_000), |world| holder(world) == Some(5))?;
    Ok(took.expect("5 reaches 3 and 4"))
}

/// scrypster/muninndb#531: a preferred node that crashed every 30 s got leadership back each time, 240 leader changes an hour.
#[test]
fn muninndb_531_a_crash_looping_node_stops_regaining_leadership() -> Result<(), Failed> {
    let nodes = tuned(1..=3, |config| {
        let priority = if *config.node_id() == 3 { 10 } else { 0 };
        config.leader_priority(priority).heartbeat_interval(ms(300))
    });
    let mut cluster = nodes.conditions(delay(0, 5)).build(1)?;
    cluster.run(ms(10_000))?;
    assert_eq!(holder(cluster.world()), Some(3), "it is preferred");
    let first = crash_every_30_s(&mut cluster, 60)?;
    let next = crash_every_30_s(&mut cluster, 60)?;
    assert!(
        first <= 16 && next <= 2,
        "{first}, then {next} leader changes"
    );
    Ok(())
}

/// A leader hands over to a preferred node once, and only after it has seen that node for an election timeout.
/// (3.10-8)
#[test]
fn a_leader_hands_over_to_a_node_with_higher_priority() -> Result<(), Failed> {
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
fn a_preferred_node_that_has_led_takes_over_without_backoff() -> Result<(), Failed> {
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

#[test]
fn a_preferred_node_that_starts_late_takes_over_once() -> Result<(), Failed> {
    let mut cluster = start(3, by_id)?;
    cluster.lose_power(&3)?;
    cluster.settle(ms(2_000))?;
    assert_eq!(holder(cluster.world()), Some(2));
    cluster.start(&3)?;
    let took = cluster
        .run_until(ms(2_000), |world| holder(world) == Some(3))?
        .expect("it takes over");
    assert!(
        took < ms(150 * 3),
        "alive for an election timeout, then two round trips: {took:?}"
    );
    let changes = elected(&cluster);
    cluster.run(Duration::from_secs(600))?;
    assert_eq!(elected(&cluster), changes, "and then nothing changes");
    Ok(())
}

#[test]
fn transfers_to_a_preferred_node_that_cannot_win_back_off() -> Result<(), Failed> {
    let mut cluster = start(5, quick)?;
    let leader = cluster.settle(ms(2_000))?;
    let higher = leader % 5 + 1;
    // The node hears and answers the leader, and nobody else.
    for id in (1..=5).filter(|id| *id != leader && *id != higher) {
        cluster.disconnect(&higher, &id);
    }
    order(&mut cluster, higher, Command::SetPriority(1))?;
    let before = elected(&cluster);
    cluster.run(Duration::from_secs(300))?;
    let tries = elected(&cluster) - before;
    // The wait of 150 ms doubles with every try, so 300 s hold eleven of them.
    assert!(
        (3..=14).contains(&tries),
        "{tries} changes of term in five minutes"
    );
    cluster.heal();
    cluster
        .run_until(Duration::from_secs(600), |world| {
            settled(world) == Some(higher)
        })?
        .expect("healed, it leads");
    Ok(())
}
