//! Disks that are slow, but faster than the election timeout.

use std::time::Duration;

use streamraft::Config;
use streamraft::sim::{Cluster, Conditions};
use support::seeds::seeds;

use crate::cluster::ms;

/// An election timeout, a random timeout and a heartbeat interval, in milliseconds.
const SETTINGS: [[u64; 3]; 5] = [
    [1_000, 1_000, 100],
    [150, 150, 40],
    [1_000, 1_000, 450],
    [1_000, 50, 100],
    [500, 1_500, 50],
];

/// rethinkdb/rethinkdb#6038, etcd-io/etcd#7970: with saves that took longer than usual, no leader was ever elected.
#[test]
fn a_leader_is_elected_if_saves_take_most_of_the_election_timeout() {
    for [election, random, heartbeat] in SETTINGS {
        let tune = move |config: Config<u64>| {
            config
                .election_timeout(ms(election))
                .random_timeout(ms(random))
                .heartbeat_interval(ms(heartbeat))
        };
        for (voters, percent) in [(3, 50), (3, 90), (5, 50), (5, 90)] {
            let save = ms(election * percent / 100);
            let limit = Duration::from_secs(10);
            let cluster = Cluster::elections(1..=voters)
                .config(tune)
                .conditions(Conditions::good().disk(save, save));
            for seed in seeds(3) {
                let mut cluster = cluster.build(seed).unwrap();
                let first = cluster.settle(limit).unwrap();
                cluster.run(ms(election * 5)).unwrap();
                cluster.crash(&first).unwrap();
                cluster.settle(limit).unwrap();
            }
        }
    }
}
