//! Random faults in clusters with a log. `tests/support/cores.rs` says how to choose the runs.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use streamraft::sim::{Builder, Cluster, Conditions, Failure, Faults, LogInput, LogNode, World};
use streamraft::{Command, NodeType};

use crate::ms;
use crate::protocol::promotions::LearnersCatchUp;
use crate::protocol::stand_in;
use support::cores::{on_all_cores, run_random};

/// The number of runs in a plain `cargo test`, where `coverage.rs` checks the same invariants in more runs.
const FEW: u64 = 20;

/// A different cluster for every seed: one to five voters, up to two joining nodes and up to two spares.
pub(crate) fn cluster(seed: u64) -> Builder<LogNode<u64>> {
    let voters = 1 + seed % 5;
    let joiners = [0, 1, 2][seed as usize / 3 % 3];
    let spares = seed / 9 % 3;
    let leadership = [150, 150, 100, 300];
    let leadership = ms(leadership[seed as usize / 27 % 4]);
    Cluster::logs(1..=voters)
        .joiners(voters + 1..=voters + joiners)
        .spares(voters + joiners + 1..=voters + joiners + spares)
        .invariant(LearnersCatchUp::default)
        .config(move |config| config.leadership_timeout(leadership))
}

#[test]
fn no_random_fault_breaks_an_invariant() {
    run_random("simulation of the log", FEW, cluster);
}

/// Three to five voters, some of which are tie-breakers. If those are the majority, a stand-in is elected far more often.
#[test]
fn voters_that_may_not_lead_break_no_invariant() {
    run_random("simulation of the log with tie-breakers", FEW, |seed| {
        let (tie_breakers, size) = [(1, 3), (2, 3), (2, 5), (3, 5)][seed as usize % 4];
        let transient = Faults::none().crashes().cuts().pauses().clocks();
        let faults = match tie_breakers > size / 2 {
            // A disk that is lost or stalled for good could leave no node that can lead.
            true => transient.conditions().inputs().steps(60, 160),
            false => Faults::all(),
        };
        // A random list could consist of tie-breakers only.
        stand_in::nodes(tie_breakers, size)
            .faults(faults)
            .joiners(size + 1..=size + seed / 4 % 2)
            .invariant(LearnersCatchUp::default)
            .last_inputs(|_, ids| Some(LogInput::All(Command::SetNodes(ids.to_vec()), 1_000)))
    });
}

/// A voter loses its disk during a growth. Node 4 may start at about the same time, and node 5 never does.
fn lose_disk_during_growth(seed: u64) -> Result<(), Failure> {
    let (mut rng, limit) = (StdRng::seed_from_u64(seed), ms(30_000));
    let nodes = Cluster::logs(1..=3).joiners([4, 5]);
    let mut cluster = nodes.invariant(LearnersCatchUp::default).build(seed)?;
    cluster.crash(&4)?;
    cluster.crash(&5)?;
    let leader = cluster.settle(limit)?;
    cluster.ask(&leader, LogInput::ProposeMany(seed, 9))?;
    cluster.run(ms(300))?;
    let grow = Command::SetNodes(vec![1, 2, 3, 4, 5]);
    cluster.ask(&leader, LogInput::Command(grow))?;
    cluster.run(ms(100))?;
    cluster.set_conditions(Conditions::good().delay(ms(1), ms(10)).late(100, ms(300)));
    cluster.run(ms(100))?;
    let lost = rng.random_range(1..=3);
    cluster.wipe(&lost)?;
    cluster.start(&lost)?;
    cluster.run(ms(rng.random_range(0..300)))?;
    let starts_joiner = rng.random_bool(0.75);
    if starts_joiner {
        cluster.start(&4)?;
    }
    cluster.run(ms(300))?;
    cluster.set_conditions(Conditions::good());
    let took = cluster.run_until(limit, |it| votes(it, lost) && votes(it, 4) == starts_joiner)?;
    assert!(took.is_some(), "{}", cluster.chart());
    Ok(())
}

fn votes(world: &World<LogNode<u64>>, id: u64) -> bool {
    let role = world.state(&id).map(streamraft::NodeState::node_type);
    matches!(role, Some(NodeType::Follower | NodeType::Leader))
}

/// The simulator's own faults wipe no disk while the voters change.
#[test]
fn a_disk_that_is_lost_during_a_growth_regains_its_vote_and_no_learner_votes_early() {
    let run = |seed| lose_disk_during_growth(seed).unwrap();
    on_all_cores(FEW, run, |(), ()| {});
}
