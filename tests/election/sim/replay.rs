//! A seed always gives the same run.

use streamraft::Command;
use streamraft::sim::{Cluster, Conditions};

use crate::cluster::ms;
use crate::invariants::random::cluster;
use support::seeds::seeds;

/// The digest of a run with many kinds of faults, `gap` milliseconds apart.
fn digest_of(seed: u64, gap: u64) -> u64 {
    let mut cluster = cluster(seed).build(seed).unwrap();
    let bad = Conditions::good()
        .loss(200)
        .duplication(200)
        .late(100, ms(300))
        .disk(ms(0), ms(3));
    cluster.set_conditions(bad);
    cluster.set_rate(&1, 50_000);
    for fault in 0..6 {
        cluster.run(ms(gap)).unwrap();
        let leader = cluster.world().leader().copied().unwrap_or(1);
        match fault {
            0 => cluster.pause(&leader, ms(200)),
            1 => cluster.restart(&2).unwrap(),
            2 => drop(cluster.ask(&leader, Command::Resign).unwrap()),
            3 => cluster.crash(&leader).unwrap(),
            4 => cluster.stall(&1, ms(100)),
            _ => cluster.isolate(&3),
        }
    }
    cluster.recover().unwrap();
    cluster.run(ms(2_000)).unwrap();
    cluster.digest()
}

#[test]
fn a_seed_replays_a_run_exactly() {
    for seed in seeds(50) {
        assert_eq!(digest_of(seed, 150), digest_of(seed, 150), "seed {seed}");
    }
}

#[test]
fn a_different_seed_or_step_gives_a_different_run() {
    for seed in seeds(20) {
        assert_ne!(digest_of(seed, 150), digest_of(seed + 45, 150));
        assert_ne!(digest_of(seed, 150), digest_of(seed, 151));
    }
}

#[test]
fn random_runs_with_the_same_seed_are_identical() {
    for seed in seeds(50) {
        let [one, other] = [(), ()].map(|()| cluster(seed).run(seed).unwrap());
        assert_eq!(one.digest, other.digest, "seed {seed}");
        assert_eq!(one, other, "seed {seed}");
    }
    let mut cluster = Cluster::elections([1_u64, 2, 3]).build(1).unwrap();
    cluster.run(ms(1_000)).unwrap();
    let idle = cluster.digest();
    cluster.run(ms(1)).unwrap();
    cluster.run(ms(39)).unwrap();
    assert_ne!(cluster.digest(), idle, "heartbeats are events");
}
