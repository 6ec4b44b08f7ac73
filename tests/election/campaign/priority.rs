//! Priority: the highest node that can win leads, and a node that cannot win does not disturb the others.

use std::time::Duration;

use streamraft::sim::Failure;
use streamraft::{Command, Config};

use crate::cluster::{Cluster, delay, elected, holder, ms, order, quick, settled, state, tuned};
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
fn a_preferred_node_that_starts_late_takes_over_once() -> Result<(), Failure> {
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
fn the_highest_priority_follower_wins_at_the_first_try() -> Result<(), Failure> {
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
fn transfers_to_a_preferred_node_that_cannot_win_back_off() -> Result<(), Failure> {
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

#[test]
fn a_lower_priority_candidate_loses_to_a_voter_it_asks() -> Result<(), Failure> {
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
fn a_preferred_node_that_cannot_win_does_not_block_an_election() -> Result<(), Failure> {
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
