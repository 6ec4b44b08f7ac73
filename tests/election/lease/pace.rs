//! Leases that get longer on busy machines and slow networks, and shorter again.

use std::time::Duration;

use streamraft::sim::{Builder, Cluster, Conditions, Protocol, Rng, World};
use streamraft::{Config, Election};
use support::cores::run_random;
use support::seeds::seeds;
use support::traces::listen;
use tracing::Level;

use crate::cluster::ms;
use crate::groups::random as groups;
use crate::invariants::random;

const LIMIT: Duration = Duration::from_secs(40);

/// The defaults of a `Config`, in place of those of the simulator.
fn defaults(config: Config<u64>) -> Config<u64> {
    config
        .election_timeout(ms(1_000))
        .heartbeat_interval(ms(100))
}

fn short(config: Config<u64>) -> Config<u64> {
    config.lease_duration(ms(100)).max_lease_duration(ms(400))
}

/// The node that has the lease, and its term.
fn holder<P: Protocol<Id = u64>>(world: &World<P>) -> Option<(u64, u64)> {
    world
        .lease_holders()
        .map(|(id, state)| (*id, state.term()))
        .next()
}

fn elect<P: Protocol<Id = u64>>(cluster: &mut Cluster<P>) -> (u64, u64) {
    cluster
        .run_until(LIMIT, |world| holder(world).is_some())
        .unwrap();
    holder(cluster.world()).expect("a node leads")
}

/// The time from the silent death of the leader until the next lease.
fn failover<P: Protocol<Id = u64>>(cluster: &mut Cluster<P>) -> Duration {
    let (leader, _) = elect(cluster);
    let began = cluster.world().now();
    cluster.lose_power(&leader).unwrap();
    elect(cluster);
    cluster.start(&leader).unwrap();
    cluster.world().now() - began
}

fn busy<P: Protocol<Id = u64>>(nodes: Builder<P>, restarts: usize) {
    let nodes = nodes.config(defaults);
    for seed in seeds(1) {
        let (log, _guard) = listen(Level::WARN);
        let (mut cluster, mut rng) = (nodes.build(seed).unwrap(), Rng::new(seed));
        cluster.run(ms(5_000)).unwrap();
        let mut runs = vec![elect(&mut cluster)];
        for _ in 0..20 {
            let pause = ms(700 + rng.up_to(2_000));
            (1..=3).for_each(|id| cluster.pause(&id, pause));
            cluster.run(pause + ms(300)).unwrap();
            runs.push(elect(&mut cluster));
        }
        assert!(runs[3..].iter().all(|it| *it == runs[3]), "seed {seed}");
        runs.dedup();
        assert!(runs.len() <= 1 + restarts, "seed {seed}: {runs:?}");
        assert!(
            (1..=9).contains(&log.count("CPU request")),
            "{:?}",
            log.lines()
        );

        cluster.run(ms(160_000)).unwrap();
        assert_eq!(holder(cluster.world()), runs.pop(), "seed {seed}");
        assert!(failover(&mut cluster) < ms(700), "seed {seed}");
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn only_the_first_pauses_cost_the_lease_and_calm_minutes_make_up_for_all() {
    busy(Cluster::elections(1..=3_u64), 2);
    busy(Cluster::groups(1..=3_u64, 1), 1);
    busy(Cluster::witnessed(1..=2_u64, 3), 2);
}

#[test]
fn a_cluster_is_founded_on_a_machine_that_is_busy_from_the_start() {
    let nodes = Cluster::elections(1..=3_u64)
        .config(defaults)
        .conditions(Conditions::good().disk(ms(5), ms(20)));
    for seed in seeds(3) {
        let (mut cluster, mut rng) = (nodes.build(seed).unwrap(), Rng::new(seed));
        // Each node runs for a moment now and then.
        while holder(cluster.world()).is_none() {
            for id in 1..=3 {
                if cluster.world().well_for(&id) >= ms(10) {
                    cluster.pause(&id, ms(300 + rng.up_to(1_200)));
                }
            }
            cluster.run(ms(5)).unwrap();
            assert!(cluster.world().now() < LIMIT, "seed {seed}");
        }
    }
}

fn far<P: Protocol<Id = u64>>(nodes: Builder<P>, delay: u64) {
    let conditions = Conditions::good().delay(ms(delay), ms(delay + 50));
    let nodes = nodes.config(defaults).conditions(conditions);
    for seed in 0..2 {
        let mut cluster = nodes.build(seed).unwrap();
        let first = elect(&mut cluster);
        cluster.run(ms(35_000)).unwrap();
        assert_eq!(
            holder(cluster.world()),
            Some(first),
            "seed {seed}, {delay} ms"
        );
        let (took, round_trip) = (failover(&mut cluster), ms(delay * 2 + 50));
        assert!(
            took <= ms(500) + round_trip * 5,
            "seed {seed}, {delay} ms: {took:?}"
        );
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_far_leader_stays_and_is_replaced_after_half_a_second_and_five_round_trips() {
    for delay in [50, 100, 250, 500, 1_000] {
        far(Cluster::elections(1..=3_u64), delay);
        far(Cluster::elections(1..=5_u64), delay);
    }
    far(Cluster::groups(1..=3_u64, 1), 1_000);
    far(Cluster::logs(1..=3_u64), 500);
}

#[test]
fn deaths_and_partitions_do_not_slow_the_next_failover() {
    let mut cluster = Cluster::elections(1..=3_u64)
        .config(defaults)
        .build(0)
        .unwrap();
    for time in [0, 350, 700, 5_000] {
        let (leader, _) = elect(&mut cluster);
        cluster.isolate(&leader);
        cluster.run(ms(time)).unwrap();
        cluster.heal();
        cluster.run(ms(2_000)).unwrap();
        assert!(failover(&mut cluster) < ms(550), "{time} ms");
        cluster.run(ms(2_000)).unwrap();
    }
}

#[test]
fn no_random_fault_breaks_an_invariant_while_leases_vary() {
    run_random("simulation of varying leases", 30, |seed| {
        random::cluster(seed).config(short)
    });
    run_random("simulation of varying leases of groups", 5, |seed| {
        groups::cluster(seed).config(short)
    });
    run_random("simulation of varying leases with a witness", 5, |_| {
        // The register needs more than the short lease leaves.
        Cluster::witnessed(1..=2_u64, 9).config(|config| config.max_lease_duration(ms(600)))
    });
    run_random("simulation of varying leases with a log", 3, |_| {
        Cluster::logs(1..=3_u64).config(short)
    });
}

/// The new list names only the leader and a node that never starts, so the change waits, and all other voters are about to leave.
#[test]
fn a_degrading_leader_may_stay_if_no_other_voter_does() {
    let seed = 211_569_943;
    let summary = random::cluster(seed).config(short).run(seed).unwrap();
    assert!(summary.faults.contains_key("degrade"));
}

#[test]
fn nodes_that_stand_still_at_different_times_soon_keep_their_leader() {
    let nodes = Cluster::elections(1..=3_u64)
        .config(defaults)
        .conditions(Conditions::good().disk(ms(5), ms(20)));
    for (longest, seed) in [(400, 24), (800, 1), (800, 17), (1_500, 0), (2_500, 0)] {
        let (mut cluster, mut rng) = (nodes.build(seed).unwrap(), Rng::new(seed));
        cluster.run(ms(5_000)).unwrap();
        let mut runs = vec![elect(&mut cluster)];
        while cluster.world().now() < LIMIT {
            for id in 1..=3 {
                if cluster.world().well_for(&id) >= ms(10) {
                    cluster.pause(&id, ms(1 + rng.up_to(longest)));
                }
            }
            cluster.run(ms(10)).unwrap();
            runs.extend(holder(cluster.world()));
        }
        let is_kept = runs[runs.len() / 2..]
            .iter()
            .all(|it| Some(it) == runs.last());
        runs.dedup();
        // The job restarts up to twice per node before the lease grows.
        assert!(
            is_kept && runs.len() <= 7,
            "{longest} ms, seed {seed}: {runs:?}"
        );
    }
}

#[test]
fn a_lease_gets_short_again_while_only_the_witness_answers() {
    // With this seed, each calm period ends just before the witness is asked.
    let nodes = Cluster::witnessed(1..=2_u64, 3).config(defaults);
    let (mut cluster, mut rng) = (nodes.build(13).unwrap(), Rng::new(13));
    cluster.run(ms(5_000)).unwrap();
    for _ in 0..5 {
        (1..=2).for_each(|id| cluster.pause(&id, ms(rng.up_to(2_000))));
        cluster.run(ms(2_300)).unwrap();
    }
    let (leader, _) = elect(&mut cluster);
    cluster.lose_power(&(3 - leader)).unwrap();
    cluster.run(ms(160_000)).unwrap();
    let (_, state) = cluster.world().lease_holders().next().unwrap();
    assert_eq!(state.lease_duration(), Some(ms(500)));
}

/// Stalls all nodes twice, and returns the lease durations that follow on this network within 150 s, in milliseconds.
fn leases_after_stalls(cluster: &mut Cluster<Election<u64>>, conditions: Conditions) -> Vec<u128> {
    cluster.run(ms(5_000)).unwrap();
    for _ in 0..2 {
        (1..=3).for_each(|id| cluster.pause(&id, ms(1_500)));
        cluster.run(ms(3_000)).unwrap();
    }
    cluster.set_conditions(conditions);
    let mut leases = Vec::new();
    for _ in 0..15 {
        leases.push(lease_millis(cluster));
        cluster.run(ms(10_000)).unwrap();
    }
    leases.dedup();
    leases
}

fn lease_millis(cluster: &Cluster<Election<u64>>) -> u128 {
    let (_, state) = cluster.world().lease_holders().next().unwrap();
    state.lease_duration().unwrap().as_millis()
}

#[test]
fn a_long_lease_is_halved_step_by_step() {
    let mut cluster = Cluster::elections(1..=3_u64)
        .config(defaults)
        .build(0)
        .unwrap();
    let leases = leases_after_stalls(&mut cluster, Conditions::good());
    assert_eq!(leases, [8_000, 4_000, 2_000, 1_000, 500]);
}

/// The manual gives the lease on a slow network as 370 ms plus 1.1 round trips.
#[test]
fn a_long_lease_shrinks_to_what_a_slow_network_needs_until_the_network_recovers() {
    let mut cluster = Cluster::elections(1..=3_u64)
        .config(defaults)
        .build(0)
        .unwrap();
    let slow = Conditions::good().delay(ms(330), ms(330));
    let leases = leases_after_stalls(&mut cluster, slow);
    assert!(
        matches!(leases[..], [8_000, .., 1_050..=1_150]),
        "{leases:?}"
    );

    // A sudden recovery would look like a gap in the responses, which lengthens the lease once more.
    for delay in (0..11).rev().map(|step| step * 30) {
        cluster.set_conditions(Conditions::good().delay(ms(delay), ms(delay)));
        cluster.run(ms(1_000)).unwrap();
    }
    cluster.run(ms(100_000)).unwrap();
    assert_eq!(lease_millis(&cluster), 500);
}
