//! The leader ranks its voters in its heartbeats, and they campaign in that order. The paper uses random timeouts (5.2). A fixed order is
//! safe because a server may campaign at any time without harm (thesis 3.10: "equivalent to the target server's clock jumping
//! forwards quickly, which is safe").

use std::time::Duration;

use crate::cluster::{Failed, delay, elected, holder, ms, nodes, settled, state, tuned, watched};
use crate::one::{
    ELECTION_TIMEOUT, HEARTBEAT, One, WITHHELD, heartbeat_ranked, is_pre_vote_request,
};
use support::seeds::seeds;

const STEP_OF_FIVE: Duration = Duration::from_millis(200);

/// Delay between two successors of a silent leader.
const STEP: Duration = Duration::from_millis(25);

/// When a leader fails, its first successor campaigns alone, and wins as soon as the votes are free.
#[test]
fn the_first_successor_campaigns_alone() -> Result<(), Failed> {
    for seed in seeds(10) {
        let (nodes, sent) = watched(nodes(1..=5).conditions(delay(1, 8)));
        let mut cluster = nodes.build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        cluster.run(ms(1_000 + seed % 200))?;
        cluster.lose_power(&leader)?;
        sent.clear();

        let took = cluster.run_until(ms(3_000), |world| settled(world).is_some())?;

        let most = WITHHELD + ms(7 * 8);
        assert!(
            took.is_some_and(|took| took <= most),
            "seed {seed}: {took:?}"
        );
        // Equal nodes are ranked by id.
        let first = if leader == 1 { 2 } else { 1 };
        let mut campaigned = sent.senders(is_pre_vote_request);
        campaigned.dedup();
        assert_eq!(campaigned, [first], "seed {seed}");
        assert_eq!(holder(cluster.world()), Some(first));
    }
    Ok(())
}

/// The first successor may die with the leader. Then the next one campaigns one step later.
#[test]
fn the_second_successor_campaigns_one_step_later() -> Result<(), Failed> {
    for seed in seeds(5) {
        let mut cluster = nodes(1..=5).conditions(delay(1, 8)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        cluster.run(ms(1_000 + seed % 200))?;
        let mut others: Vec<u64> = (1..=5).filter(|id| *id != leader).collect();
        let first = others.remove(0);
        cluster.lose_power(&leader)?;
        cluster.lose_power(&first)?;

        let took = cluster.run_until(ms(3_000), |world| settled(world).is_some())?;

        let (least, most) = (WITHHELD + STEP - HEARTBEAT, WITHHELD + STEP + ms(7 * 8));
        assert!(
            took.is_some_and(|took| (least..=most).contains(&took)),
            "seed {seed}: {took:?}"
        );
        assert_eq!(holder(cluster.world()), Some(others[0]));
    }
    Ok(())
}

/// A node that knows no leader takes its turn by its place in the list. So a cold start splits no votes.
#[test]
fn a_cold_start_splits_no_votes() -> Result<(), Failed> {
    for seed in seeds(10) {
        for bootstrap in [false, true] {
            let nodes = tuned(1..=5, move |config| {
                if bootstrap {
                    config.bootstrap()
                } else {
                    config
                }
            });
            let (nodes, sent) = watched(nodes.conditions(delay(1, 8)));
            let mut cluster = nodes.build(seed)?;
            let wait = if bootstrap { ms(0) } else { ELECTION_TIMEOUT };

            let took = cluster.run_until(ms(5_000), |world| settled(world).is_some())?;

            let latest = wait + STEP_OF_FIVE / 16 + ms(7 * 8);
            assert!(
                took.is_some_and(|took| took >= wait && took <= latest),
                "{took:?}"
            );
            assert_eq!(elected(&cluster), 1);
            assert_eq!(holder(cluster.world()), Some(1));
            assert_eq!(state(&cluster, 1).term(), 1);
            let asked = sent.senders(is_pre_vote_request);
            assert!(asked.iter().all(|from| *from == 1), "{asked:?}");
        }
    }
    Ok(())
}

/// A rank applies when the leader that gave it fails. If that first campaign fails too, the node discards its rank. The others
/// may have no rank, or one from another leader, and two nodes with the same turn would collide forever.
#[test]
fn a_rank_is_good_for_the_first_campaign_only() {
    let step = ELECTION_TIMEOUT / 3;
    let mut node = One::fresh(3, 3);
    node.receive(1, 1, heartbeat_ranked(0, 0));
    let out = node.wait(ELECTION_TIMEOUT + step / 16);
    assert_eq!(out.receivers(is_pre_vote_request)[..2], [1, 2]);
    let first = out.round_asked();

    // From now on, the node waits as the last in the list.
    let out = node.wait(ELECTION_TIMEOUT + step * 2 - step / 16);
    assert_eq!(out.round_asked(), first, "not before its place in the list");
    let out = node.wait(step / 16 * 3);
    assert_ne!(out.round_asked(), first);
}

/// Three of five nodes are down, and two keep campaigning. One node that returns is enough for a leader at once. The two
/// candidates must not compete for its one vote.
#[test]
fn two_candidates_do_not_split_the_vote_of_a_returning_node() -> Result<(), Failed> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=5).conditions(delay(1, 5)).build(seed)?;
        let first = cluster.settle(ms(5_000))?;
        for _ in 0..3 {
            let leader = cluster.settle(ms(5_000))?;
            cluster.run(ms(1_000))?;
            cluster.lose_power(&leader)?;
        }
        cluster.run(ms(20_000))?;
        cluster.start(&first)?;

        let took = cluster.run_until(ms(60_000), |world| settled(world).is_some())?;

        // The node's window after the restart, and the delays of pre-vote, vote and heartbeat.
        let most = ELECTION_TIMEOUT + STEP_OF_FIVE / 16 + ms(7 * 5);
        assert!(
            took.is_some_and(|took| took <= most),
            "seed {seed}: {took:?}"
        );
    }
    Ok(())
}
