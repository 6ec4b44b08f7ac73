//! Random faults in clusters with a log. `tests/support/cores.rs` says how to choose the runs.

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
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

/// Three to seven voters, some of which are tie-breakers. If those are the majority, a stand-in is
/// elected far more often.
#[test]
fn voters_that_may_not_lead_break_no_invariant() {
    run_random("simulation of the log with tie-breakers", FEW, |seed| {
        let layouts = [(1, 3), (2, 3), (2, 5), (3, 5), (3, 4), (3, 7), (5, 7)];
        let (tie_breakers, size) = layouts[seed as usize % layouts.len()];
        let transient = Faults::none().crashes().cuts().pauses().clocks();
        let faults = match tie_breakers > size / 2 {
            // A disk that is lost or stalled for good could leave no node that can lead.
            true => transient.conditions().inputs().steps(60, 160),
            false => Faults::all(),
        };
        // A random list could consist of tie-breakers only.
        stand_in::nodes(tie_breakers, size)
            .faults(faults)
            .joiners(size + 1..=size + seed / 7 % 2)
            .invariant(LearnersCatchUp::default)
            .last_inputs(|_, ids| Some(LogInput::All(Command::SetNodes(ids.to_vec()), 1_000)))
    });
}

/// The pairs of nodes that cannot reach each other.
#[derive(Debug, Default)]
struct Cuts(Vec<[u64; 2]>);

impl Cuts {
    /// Whether a node reaches a majority, if only the nodes that `counts` accepts take part.
    fn has_majority(&self, id: u64, size: u64, counts: impl Fn(u64) -> bool) -> bool {
        let is_cut = |to| self.0.contains(&[id, to]) || self.0.contains(&[to, id]);
        (1..=size).filter(|to| !is_cut(*to) && counts(*to)).count() as u64 > size / 2
    }
}

/// Draws the number of tie-breakers and of all voters. Up to three of seven voters may lead.
fn layout(rng: &mut StdRng) -> (u64, u64) {
    let size = *[2, 3, 4, 4, 5, 5, 5, 5, 6, 7, 7].choose(rng).unwrap();
    (size - rng.random_range(1..=3.min(size - 1)), size)
}

/// Cuts random links of a cluster with tie-breakers, and then loses its leader. Returns whether a new leader was required.
///
/// That is the case wherever an election without stand-ins has a winner: a voter that may lead reaches a majority whose logs are no newer
/// than its own. Up to three voters are exempt, because their tie-breakers stand in without being needed.
fn lose_leader_after_cuts(seed: u64) -> Result<bool, Failure> {
    let (mut rng, limit) = (StdRng::seed_from_u64(seed), ms(10_000));
    let (tie_breakers, size) = layout(&mut rng);
    let mut cluster = stand_in::idle_nodes(tie_breakers, size).build(seed)?;
    let leader = cluster.settle(limit)?;
    let term = cluster.world().state(&leader).unwrap().term();
    cluster.run(ms(300))?;

    // A node that is down until the leader is lost can lag although its links are intact.
    let down = Some(rng.random_range(1..=2 * size)).filter(|id| *id != leader && size > 2);
    down.iter().try_for_each(|id| cluster.crash(id))?;
    let (mut cuts, mut has_quorum) = (Cuts::default(), true);
    for _ in 0..rng.random_range(1..=size + 1) {
        let a = rng.random_range(1..=size);
        let b = (a + rng.random_range(0..size - 1)) % size + 1;
        cuts.0.push([a, b]);
        cluster.disconnect(&a, &b);
        has_quorum = cuts.has_majority(leader, size, |id| Some(id) != down);
        if !has_quorum {
            break;
        }
        if rng.random_bool(0.3) {
            cluster.ask(&leader, LogInput::ProposeMany(seed, 1))?;
        }
        cluster.run(ms(rng.random_range(50..1_000)))?;
    }
    if !has_quorum {
        // The last cut has cost the leader its quorum.
        cluster.run_until(limit, |it| it.leaders().all(|(id, _)| *id != leader))?;
    }
    down.iter().try_for_each(|id| cluster.start(id))?;

    let returns = rng.random_bool(0.5);
    let takes_part = |id| returns || id != leader;
    let last = |id| cluster.world().node(&id).unwrap().raft().last();
    let can_win = (tie_breakers + 1..=size).any(|id| {
        takes_part(id) && cuts.has_majority(id, size, |it| takes_part(it) && last(it) <= last(id))
    });
    let is_required = can_win && size > 3;
    let absence = match returns {
        true => ms(rng.random_range(500..3_000)),
        false => limit * 2,
    };
    match rng.random_range(0..4) {
        0 if returns && !has_quorum => {}
        0 | 1 => cluster.crash(&leader)?,
        2 => cluster.lose_power(&leader)?,
        _ => cluster.pause(&leader, absence),
    }
    let is_led = |it: &World<_>| it.lease_holders().any(|(_, state)| state.term() > term);
    if returns && cluster.run_until(absence, is_led)?.is_none() {
        cluster.start(&leader)?;
    }
    assert!(
        cluster.run_until(limit, is_led)?.is_some() || !is_required,
        "no leader after {leader}, with {tie_breakers} tie-breakers of {size} and {cuts:?}\n{}",
        cluster.chart()
    );
    Ok(is_required)
}

#[test]
fn cut_links_let_no_stand_in_block_a_voter_that_can_win() {
    let run = |seed| u64::from(lose_leader_after_cuts(seed).unwrap());
    let required = on_all_cores(5 * FEW, run, |sum, one| *sum += one);
    println!("evidence | simulation of the log with cut links | leaders_required={required}");
}

/// A network whose messages take up to 70 ms. Without jitter, two campaigns that begin together
/// also stay in step.
fn network(rng: &mut StdRng) -> Conditions {
    let most = ms(*[2, 10, 20, 40, 70].choose(rng).unwrap());
    let least = *[most / 5, most * 9 / 10, most].choose(rng).unwrap();
    Conditions::good().delay(least, most)
}

/// A cluster that has lost voters.
struct Damaged {
    cluster: Cluster<LogNode<u64>>,
    /// The leader before the damage, and its term.
    leader: (u64, u64),
    tie_breakers: u64,
}

/// Loses a minority of the voters or their disks, and cuts off other nodes for a while.
fn lose_voters(seed: u64) -> Result<Damaged, Failure> {
    let (mut rng, limit) = (StdRng::seed_from_u64(seed), ms(60_000));
    let (tie_breakers, size) = layout(&mut rng);
    let nodes = stand_in::idle_nodes(tie_breakers, size);
    let mut cluster = stand_in::far_apart(nodes, tie_breakers, network(&mut rng)).build(seed)?;
    let leader = cluster.settle(limit)?;
    cluster.run(ms(1_000))?;
    let term = cluster.world().state(&leader).unwrap().term();

    // Most runs lose the nodes that may lead, and leave only a bare majority of the voters.
    let mut ids = Vec::from_iter((1..=size).rev());
    if rng.random_bool(0.2) {
        ids.shuffle(&mut rng);
    }
    let minority = (size as usize - 1) / 2;
    let (lost, kept) = ids.split_at(rng.random_range(0..=4 * minority).min(minority));
    for _ in 0..*[0, 1, 1, 1, 1, 2, 3].choose(&mut rng).unwrap() {
        let id = kept.choose(&mut rng).unwrap();
        match rng.random_range(0..6) {
            0 => cluster.crash(id)?,
            1 => cluster.disconnect(id, ids.choose(&mut rng).unwrap()),
            _ => cluster.isolate(id),
        }
    }
    for id in lost {
        if rng.random_bool(0.3) {
            cluster.ask(&leader, LogInput::ProposeMany(seed, 1))?;
            cluster.run(ms(rng.random_range(0..200)))?;
        }
        match rng.random_bool(0.85) {
            true => cluster.wipe(id)?,
            false => cluster.crash(id)?,
        }
    }
    for id in &ids {
        if kept.contains(id) || rng.random_bool(0.7) {
            cluster.run(ms(rng.random_range(0..2_000)))?;
            cluster.start(id)?;
        }
    }
    cluster.run(ms(rng.random_range(0..20_000)))?;
    Ok(Damaged {
        cluster,
        leader: (leader, term),
        tie_breakers,
    })
}

/// Loses voters, and heals all links. Returns whether a leader was required, which is the case if
/// a node that may lead runs.
fn heal_after_lost_voters(seed: u64) -> Result<bool, Failure> {
    let Damaged {
        mut cluster,
        tie_breakers,
        ..
    } = lose_voters(seed)?;
    cluster.heal();
    let is_required = cluster.world().running().any(|(id, _)| *id > tie_breakers);
    if is_required {
        cluster.settle(ms(60_000))?;
    }
    Ok(is_required)
}

#[test]
fn a_voting_majority_elects_a_leader_after_healing() {
    let run = |seed| u64::from(heal_after_lost_voters(seed).unwrap());
    let required = on_all_cores(FEW, run, |sum, one| *sum += one);
    println!("evidence | simulation of the log with lost voters | leaders_required={required}");
}

/// Each request of a blank node wakes two stand-ins, unless they retry their lost ballots in turn.
#[test]
fn two_stand_ins_do_not_split_the_votes_forever() {
    for seed in [178, 351, 508, 633, 805, 891] {
        assert!(heal_after_lost_voters(seed).unwrap());
    }
}

/// Two of the four voters that the leader can reach have lost their disks, so it must step down.
#[test]
fn voters_without_their_disks_are_no_quorum_for_a_healthy_leader() {
    const SEED: u64 = 62_485_178;
    let Damaged {
        cluster,
        leader: (leader, term),
        ..
    } = lose_voters(SEED).unwrap();
    let world = cluster.world();
    let is_reached = |id: &&u64| !world.connected_for(&leader, id).is_zero() && **id != leader;
    let reached = Vec::from_iter(world.running().map(|(id, _)| id).filter(is_reached));
    let wiped = reached.iter().filter(|id| world.disks(id) > 1).count();
    let sizes = (world.ids().count(), reached.len(), wiped);
    assert_eq!(sizes, (7, 4, 2), "choose another seed");
    // The leader has run all the time, and was elected again when more voters could be reached.
    assert!(world.well_for(&leader) + ms(1) > world.now());
    assert!(world.state(&leader).unwrap().term() > term);
    assert!(heal_after_lost_voters(SEED).unwrap());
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
