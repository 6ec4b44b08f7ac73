//! Faults 5, 8, 9 and 10: every leader was elected, in a term of its own.

use streamraft::sim::{Failure, Rng};
use streamraft::{Command, NodeType};

use crate::cluster::{delay, elected, holder, ms, nodes, order, separate, settled, state};
use support::seeds::seeds;

/// Fault 9: a restarted leader led its old term again without an election.
#[test]
fn a_restarted_leader_does_not_lead_its_term_again() -> Result<(), Failure> {
    for seed in seeds(10) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let term = state(&cluster, leader).term();
        cluster.run(ms(Rng::new(seed).up_to(1_000)))?;
        cluster.lose_power(&leader)?;
        cluster.start(&leader)?;

        let restarted = state(&cluster, leader);
        assert_eq!(
            (restarted.node_type(), restarted.term()),
            (NodeType::Follower, term)
        );
        assert_eq!(restarted.leader(), None);
        assert_eq!(
            restarted.hard_state().voted_for(),
            Some(&leader),
            "its vote is kept"
        );
        cluster.run_until(ms(10_000), |world| world.leaders().next().is_some())?;
        let (_, next) = cluster.world().leaders().next().expect("a leader");
        assert!(next.term() > term, "seed {seed}");
    }
    Ok(())
}

/// Fault 10: a stale node that came back deposed a healthy leader.
#[test]
fn a_node_that_comes_back_does_not_depose_the_leader() -> Result<(), Failure> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=5).conditions(delay(1, 10)).build(seed)?;
        let first = cluster.settle(ms(5_000))?;
        let away = first % 5 + 1;
        separate(&mut cluster, &[away]);
        // The node campaigns for a minute. The others may elect new leaders meanwhile, so that its term is older.
        for _ in 0..seed % 4 {
            let leader = holder(cluster.world()).expect("one of four");
            order(&mut cluster, leader, Command::Resign)?;
            cluster.run(ms(5_000))?;
        }
        cluster.run(ms(60_000))?;
        let leader = holder(cluster.world()).expect("four of five");
        let (term, elections) = (state(&cluster, leader).term(), elected(&cluster));
        let older = state(&cluster, away).term();
        assert!(term - older >= seed % 4, "seed {seed}");

        cluster.heal();
        let took = cluster.run_until(ms(5_000), |world| settled(world).is_some())?;

        assert!(
            took.is_some_and(|took| took <= ms(150)),
            "seed {seed}: {took:?}"
        );
        cluster.run(ms(10_000))?;
        assert_eq!(
            settled(cluster.world()),
            Some(leader),
            "seed {seed}:\n{}",
            cluster.chart()
        );
        assert_eq!(
            (state(&cluster, leader).term(), elected(&cluster)),
            (term, elections)
        );
    }
    Ok(())
}

/// A node that can send but not receive keeps campaigning, and deposes nobody.
#[test]
fn a_node_that_hears_nobody_does_not_depose_the_leader() -> Result<(), Failure> {
    for seed in seeds(4) {
        let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(seed)?;
        let leader = cluster.settle(ms(5_000))?;
        let deaf = leader % 3 + 1;
        cluster.deafen(&deaf);

        cluster.run(ms(120_000))?;

        assert_eq!(
            (holder(cluster.world()), elected(&cluster)),
            (Some(leader), 1)
        );
        cluster.heal();
        cluster.run(ms(200))?;
        assert_eq!(settled(cluster.world()), Some(leader));
    }
    Ok(())
}

#[test]
fn a_node_that_restarts_over_and_over_does_not_depose_the_leader() -> Result<(), Failure> {
    let mut cluster = nodes(1..=3).conditions(delay(1, 10)).build(4)?;
    let leader = cluster.settle(ms(5_000))?;
    let other = leader % 3 + 1;
    let mut rng = Rng::new(4);
    for _ in 0..200 {
        let (down, up) = (rng.up_to(3_000), rng.up_to(3_000));
        cluster.lose_power(&other)?;
        cluster.run(ms(down))?;
        cluster.start(&other)?;
        cluster.run(ms(up))?;
    }
    assert_eq!(
        (holder(cluster.world()), elected(&cluster)),
        (Some(leader), 1)
    );
    // Restart with an empty disk as well, which no node of a running cluster should have.
    cluster.wipe(&other)?;
    cluster.start(&other)?;
    cluster.run(ms(5_000))?;
    assert_eq!(settled(cluster.world()), Some(leader));
    assert_eq!(elected(&cluster), 1);
    Ok(())
}
