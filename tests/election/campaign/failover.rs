//! How long a cluster is without a leader. The bench `failover` measures that time, and these tests limit it.

use std::time::Duration;

use streamraft::sim::{Builder, Conditions, Failure, Rng};
use streamraft::{Election, MessageKind, NodeType};

use crate::cluster::{Failed, delay, elected, holder, ms, nodes, separate, settled, state, tuned};
use crate::one::{ELECTION_TIMEOUT, HEARTBEAT, One, ask_pre_vote, heartbeat_ranked};
use support::seeds::{is_repeated, seeds};

/// Kills the cluster's leader at a moment that the seed chooses, and loses `loss` of a thousand messages from then on. Returns
/// the time until another leader was elected, and the number of terms.
fn leader_dies(
    nodes: &Builder<Election<u64>>,
    seed: u64,
    loss: u16,
) -> Result<(Duration, u64), Failure> {
    let mut cluster = nodes.build(seed)?;
    let leader = cluster.settle(ms(5_000))?;
    // The cluster is steady, and the moment is somewhere between two heartbeats.
    let phase = Rng::new(seed).up_to(150_000);
    cluster.run(ms(1_000) + Duration::from_micros(phase))?;
    let term = state(&cluster, leader).term();
    let conditions = cluster.world().conditions().loss(loss);
    cluster.set_conditions(conditions);
    cluster.lose_power(&leader)?;
    let took = cluster.run_until(ms(5_000), |world| world.leaders().next().is_some())?;
    let (_, next) = cluster.world().leaders().next().expect("a quorum lives");
    Ok((took.expect("just seen"), next.term() - term))
}

/// First row of figure 16 in the paper. Turns are a millisecond apart and a message takes 7.5 ms, so all nodes campaign before
/// they hear of each other.
#[test]
fn campaigns_closer_than_the_message_delay_do_not_split_votes() -> Result<(), Failed> {
    let nodes = tuned(1..=5, |config| {
        config
            .election_timeout(ms(150))
            .random_timeout(ms(5))
            .heartbeat_interval(ms(75))
    });
    let one_way = Duration::from_micros(7_500);
    let nodes = nodes.conditions(Conditions::good().delay(one_way, one_way));
    for seed in seeds(10) {
        let (took, terms) = leader_dies(&nodes, seed, 0)?;
        assert_eq!(terms, 1, "seed {seed}: a split vote");
        assert!(took <= ms(190), "seed {seed}: {took:?}");
    }
    Ok(())
}

/// A lost request is repeated long before the next heartbeat, so no further election timeout passes.
#[test]
fn failover_stays_fast_with_ten_percent_message_loss() -> Result<(), Failed> {
    let nodes = tuned(1..=5, |config| {
        config
            .election_timeout(ms(150))
            .random_timeout(ms(150))
            .heartbeat_interval(ms(50))
    });
    let nodes = nodes.conditions(delay(1, 3));
    let mut times = Vec::new();
    for seed in seeds(20) {
        times.push(leader_dies(&nodes, seed, 100)?.0);
    }
    times.sort_unstable();
    let p95 = times[times.len() * 95 / 100];
    assert!(
        is_repeated() || p95 <= ms(165),
        "p95 {p95:?}, of {:?} at the most",
        times.last()
    );
    Ok(())
}

/// A voter lets a candidate that it supports go first. It does so once per silence, so a candidate that cannot win holds nobody
/// back.
#[test]
fn a_voter_delays_its_campaign_for_one_candidate_only() {
    // Node 2 follows leader 3 in term 1, as its second successor. The silence begins now.
    let mut node = One::fresh(2, 5);
    for round in [0, 1_000] {
        node.receive(3, 1, heartbeat_ranked(round, 1));
        node.wait(ELECTION_TIMEOUT);
        let own_turn = node.election.poll_timeout().expect("it waits for its turn");
        assert!(
            own_turn <= node.now + ms(210),
            "the second of five, a fifth of a second after"
        );
        node.wait(ms(190));

        let out = node.receive(1, 1, ask_pre_vote(round + 1));
        assert!(
            out.to(1).iter().any(|(_, kind)| matches!(
                kind,
                MessageKind::PreVoteResponse { granted: true, .. }
            ))
        );
        let later = node.election.poll_timeout().expect("it waits");
        assert_eq!(later, node.now + ELECTION_TIMEOUT, "it stands aside");

        node.wait(HEARTBEAT / 2);
        node.receive(4, 1, ask_pre_vote(round + 2));
        assert_eq!(
            node.election.poll_timeout(),
            Some(later),
            "and for no second one"
        );
    }
}

#[test]
fn five_nodes_have_a_leader_only_while_three_are_up() -> Result<(), Failed> {
    for seed in seeds(2) {
        let mut cluster = nodes(1..=5).conditions(delay(1, 5)).build(seed)?;
        let first = cluster.settle(ms(5_000))?;
        let mut leader = first;
        for _ in 0..2 {
            cluster.lose_power(&leader)?;
            leader = cluster.settle(ms(3_000))?;
            cluster.run(ms(2_000))?;
            assert_eq!(settled(cluster.world()), Some(leader));
        }

        let term = state(&cluster, leader).term();
        let third = state(&cluster, leader).followers()[0];
        cluster.lose_power(&third)?;
        cluster.run(ELECTION_TIMEOUT)?;
        let led = cluster.run_until(ms(30_000), |world| holder(world).is_some())?;
        assert_eq!((led, state(&cluster, leader).term()), (None, term));

        // The returning node withholds its vote at first.
        cluster.start(&first)?;
        let next = cluster.settle(ELECTION_TIMEOUT * 3 / 2)?;
        assert!(state(&cluster, next).term() > term);
    }
    Ok(())
}

#[test]
fn a_minority_leader_steps_down_and_the_majority_elects_another() -> Result<(), Failed> {
    for seed in seeds(5) {
        let mut cluster = nodes(1..=5).conditions(delay(1, 5)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        cluster.run(ms(1_000 + seed % 200 * 17))?;

        let minority = [leader, leader % 5 + 1];
        separate(&mut cluster, &minority);
        cluster.run(ELECTION_TIMEOUT + HEARTBEAT)?;
        assert_ne!(state(&cluster, leader).node_type(), NodeType::Leader);
        let next = holder(cluster.world()).expect("three of five");
        assert!(!minority.contains(&next));

        cluster.run(ms(20_000))?;
        cluster.heal();
        assert_eq!(cluster.settle(HEARTBEAT + ms(10))?, next);
        assert_eq!(elected(&cluster), 2, "nobody was deposed");
    }
    Ok(())
}
