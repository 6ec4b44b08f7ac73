//! The documented steps for removing a node from groups, which have no `wait_for_voters`.

use streamraft::sim::{Cluster, Conditions, Failure, Protocol, Rng, World};
use streamraft::{Command, NodeState};
use support::seeds::seeds;

use crate::cluster::ms;

const GROUPS: u64 = 2;

/// The simulator shows a state only after it is saved.
fn has_saved<P: Protocol<Id = u64>>(world: &World<P>, id: u64, list: &[u64]) -> bool {
    let has_list = |(_, it): &(u64, NodeState<u64>)| it.voters() == list && it.target() == list;
    world.states(&id).iter().all(has_list)
}

/// Removes one of four nodes, and switches it off together with a leader as soon as `copies` of the other three have saved the list.
/// Returns whether all groups then elect a leader.
fn survives_removal(seed: u64, copies: usize) -> Result<bool, Failure> {
    let (mut rng, mut list) = (Rng::new(seed), vec![1, 2, 3, 4]);
    let mut cluster = Cluster::groups(list.clone(), GROUPS).build(seed)?;
    cluster.run(ms(2_000))?;
    cluster.set_conditions(
        Conditions::good()
            .delay(ms(1), ms(10))
            .disk(ms(1), ms(20))
            .loss(100),
    );
    let removed = list.remove(rng.below(4));
    let asked = list[rng.below(3)];
    let is_done = |world: &World<_>| {
        list.iter()
            .filter(|id| has_saved(world, **id, &list))
            .count()
            >= copies
    };
    while !is_done(cluster.world()) {
        assert!(cluster.world().now() < ms(60_000), "{}", cluster.chart());
        cluster.ask(&asked, (None, Some(Command::SetNodes(list.clone()))))?;
        cluster.run_until(ms(2_000), is_done)?;
    }
    let leader = cluster.world().leader().copied().unwrap_or(asked);
    for id in [removed, leader] {
        cluster.isolate(&id);
        cluster.lose_power(&id)?;
    }
    cluster.set_conditions(Conditions::good());
    cluster.run(ms(3_000))?;
    let states = list.iter().flat_map(|id| cluster.world().states(id));
    let led = states.filter(|(_, it)| it.lease().is_some() && it.voters() == list);
    Ok(led.count() as u64 == GROUPS)
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_removed_node_can_be_switched_off_once_every_new_voter_has_saved_the_list() {
    for seed in seeds(20) {
        assert!(survives_removal(seed, 3).unwrap());
    }
}

#[test]
fn the_saved_state_of_one_node_is_not_enough() {
    assert!((0..300).any(|seed| !survives_removal(seed, 1).unwrap()));
}
