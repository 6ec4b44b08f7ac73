//! Many elections that share heartbeats between nodes, under the same faults and invariants as single ones.

use streamraft::Command;
use streamraft::sim::{Builder, Cluster, Conditions, Faults, Protocol};

use crate::cluster::ms;
use support::cores::run_random;

/// The number of seeds in a plain `cargo test`.
const FEW: u64 = 25;

/// A different cluster for every seed: one to four groups on one to five voters, and up to four other nodes.
pub(crate) fn cluster(seed: u64) -> Builder<impl Protocol<Id = u64>> {
    let voters = 1 + seed % 5;
    let joiners = [0, 1, 2][seed as usize / 3 % 3];
    let spares = seed / 9 % 3;
    let leadership = [150, 150, 100, 300];
    let leadership = ms(leadership[seed as usize / 27 % 4]);
    Cluster::groups(1..=voters, 1 + seed / 2 % 4)
        .joiners(voters + 1..=voters + joiners)
        .spares(voters + joiners + 1..=voters + joiners + spares)
        .config(move |config| config.leadership_timeout(leadership))
}

#[test]
fn no_random_fault_breaks_an_invariant_of_any_group() {
    run_random("simulation of groups", FEW, cluster);
}

/// The answer to a repeated request for votes can confirm the membership before any heartbeat is acked. The group must not come to
/// rest then, because the cluster is not founded yet.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_group_becomes_quiescent_only_after_its_cluster_is_founded() {
    let conditions = Conditions::good().delay(ms(0), ms(30)).duplication(1_000);
    let cluster = Cluster::groups([1_u64, 2], 4)
        .conditions(conditions)
        .faults(Faults::none().steps(0, 0));
    cluster.check(100..120).unwrap();
}

/// Without any delay, a lease begins with the response to a shared heartbeat. The group's state must show that.
#[test]
fn a_lease_that_begins_with_a_shared_heartbeat_is_shown() {
    let cluster = Cluster::groups([1_u64, 2, 3], 4)
        .conditions(Conditions::good().delay(ms(0), ms(0)))
        .faults(Faults::none().steps(0, 0));
    cluster.check(0..5).unwrap();
}

#[test]
fn one_group_can_resign_while_the_other_keeps_its_leader() {
    let mut cluster = Cluster::groups([1_u64, 2, 3], 2).build(1).unwrap();
    cluster.run(ms(2_000)).unwrap();
    let terms = |cluster: &Cluster<_>| {
        let states = Cluster::world(cluster).states(&1);
        [states[0].1.term(), states[1].1.term()]
    };
    let before = terms(&cluster);
    for id in [1, 2, 3] {
        let taken = cluster.ask(&id, (Some(0), Some(Command::Resign))).unwrap();
        assert_eq!(taken, Some(true));
    }
    cluster.run(ms(2_000)).unwrap();
    let after = terms(&cluster);
    assert!(after[0] > before[0] && after[1] == before[1]);
    // A restart of all groups keeps their terms.
    cluster.ask(&1, (None, None)).unwrap();
    assert_eq!(terms(&cluster), after);
}

/// While the node is away, the groups become quiescent. After that, the others send only link heartbeats, which the empty node
/// ignores.
#[test]
fn a_node_that_has_lost_its_disk_gets_all_its_groups_again() {
    for away in [20, 100, 1_000] {
        let mut cluster = Cluster::groups(1..=3_u64, 2).build(away).unwrap();
        cluster.run(ms(3_000)).unwrap();
        let leader = *cluster.world().leader().unwrap();
        let lost = leader % 3 + 1;
        cluster.wipe(&lost).unwrap();
        cluster.run(ms(away)).unwrap();
        cluster.start(&lost).unwrap();
        let took = cluster.run_until(ms(10_000), |world| {
            let mut states = world.states(&lost).iter();
            states.all(|(_, state)| state.voters().contains(&lost) && state.leader().is_some())
        });
        let took = took.unwrap();
        assert!(took.is_some(), "away for {away} ms:\n{}", cluster.chart());
    }
}

/// A follower tells its leader in a heartbeat response which voters were requested. By then, that leader may have an empty disk.
#[test]
fn an_empty_node_does_not_take_a_request_for_a_membership() {
    for wait in 0..60 {
        let mut cluster = Cluster::elections(1..=3_u64).build(wait).unwrap();
        let leader = cluster.settle(ms(10_000)).unwrap();
        cluster.run(ms(1_000)).unwrap();
        let follower = leader % 3 + 1;
        let request = Command::SetNodes(vec![leader, follower]);
        cluster.ask(&follower, request).unwrap();
        cluster.run(ms(wait)).unwrap();
        cluster.wipe(&leader).unwrap();
        cluster.start(&leader).unwrap();
        cluster.run(ms(1_000)).unwrap();
    }
}
