//! A register that accepts one write per second, as Google Cloud Storage and R2 do, delays a handover by about a second.

use streamraft::register_election::Input;

use super::world::World;
use crate::cluster::ms;

/// The write interval, and the time until the next heartbeat.
const MAX_DELAY: u64 = 1_250;

/// Replicas on such a register, `phase` milliseconds after a write.
fn throttled(replicas: u8, phase: u64) -> World {
    let mut world = World::new(replicas, 0);
    world.throttle();
    while world.writes == 0 {
        world.run(1);
    }
    world.run(phase);
    world.forget();
    world.leases.clear();
    world
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_rolling_update_moves_the_job_once() {
    for replicas in [1, 2, 3, 5] {
        for (shift, phase) in (0..).zip([0, 400, 900, 5_000, 9_300]) {
            // The phases take turns, so that every overlap occurs with every number of replicas.
            for overlap in (150..3_000).step_by(170).skip(shift % 3).step_by(3) {
                let mut world = throttled(replicas, phase);
                let leader = world.leader();
                let others = (1..=replicas).filter(|id| *id != leader);
                let mut leaders = vec![leader];
                for old in [leader].into_iter().chain(others) {
                    world.start(0);
                    world.run(overlap);
                    world.stop(old);
                    while world.replicas.contains_key(&old) {
                        world.run(10);
                    }
                    world.run(200);
                    leaders.push(world.leader());
                }
                leaders.dedup();
                let gap = world.longest_without_leader;
                let run = format!("{replicas} replicas, {phase} ms, {overlap} ms: {gap:?}");
                assert_eq!(leaders, [leader, replicas + 1], "{run}");
                assert_eq!(world.leases.len(), 2, "{run}");
                assert!(gap <= ms(MAX_DELAY), "{run}");
            }
        }
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_handover_takes_one_write_and_at_most_one_interval() {
    for phase in (0..10_000).step_by(130) {
        let mut world = throttled(3, phase);
        let leader = world.leader();
        world.tell(leader, Input::Resign);
        world.run(MAX_DELAY);
        assert_ne!(world.leader(), leader, "{phase} ms");
        assert_eq!(world.writers.len(), 1, "{phase} ms");
    }
}

#[test]
fn a_failover_waits_only_for_the_rest_of_the_second() {
    for phase in (0..2_000).step_by(130) {
        let mut world = throttled(3, phase);
        world.kill(world.leader());
        world.run(1_110_u64.saturating_sub(phase).max(520));
        let leader = world.leader();
        world.run(5_000);
        assert_eq!((world.leader(), world.leases.len() <= 2), (leader, true));
    }
}

/// The leader has something to store at all times. It needs its lease to renew the shares.
#[test]
fn a_leader_that_has_drained_keeps_its_lease_and_leaves_the_next_write_to_its_successor() {
    let mut world = throttled(3, 0);
    let leader = world.leader();
    world.tell(leader, Input::Resign);
    world.tell(leader, Input::RaiseMark("hourly".into(), 1));
    world.run(MAX_DELAY);
    assert_ne!(world.leader(), leader);
    assert!(!world.writers.contains(&leader), "{:?}", world.writers);
    assert!(world.longest_without_leader <= ms(10));
}

/// A second stop ends the lease at once. A follower stops, too, so the leader has a standby to remove.
#[test]
fn a_lease_that_ends_early_is_still_passed_on_with_one_write() {
    let mut world = throttled(4, 0);
    let (leader, follower) = (world.leader(), world.another());
    for id in [leader, leader, follower] {
        world.stop(id);
    }
    world.run(MAX_DELAY);
    assert_eq!(world.writers, [world.leader()].into());
    assert_ne!(world.leader(), leader);
}

/// Five replicas, of which a standby has just become the preferred one. Returns when the leader has released its lease.
fn released_to_preferred(prepare: impl FnOnce(&mut World)) -> (World, u8) {
    let mut world = World::new(5, 0);
    world.run(3_000);
    let leader = world.leader();
    let preferred = world.replicas[&leader].record().unwrap().members[0];
    prepare(&mut world);
    world.tell(preferred, Input::SetPriority(1));
    while world.replicas[&leader].lease().is_some() {
        world.run(1);
    }
    world.forget();
    world.leases.clear();
    (world, preferred)
}

#[test]
fn the_chosen_successor_gets_the_next_write_of_a_register_that_has_refused_everybody() {
    for length in [450, 750, 950, 1_030] {
        let (mut world, preferred) = released_to_preferred(|_| {});
        world.is_read_only = true;
        world.run(length);
        world.is_read_only = false;
        world.run(130);
        assert_eq!(world.leader(), preferred, "after {length} ms");
    }
}

#[test]
fn another_replica_takes_over_soon_if_the_chosen_successor_has_died() {
    let cases: [(fn(&mut World), _); 2] = [(|_| {}, 600), (World::throttle_unannounced, 2_300)];
    for (prepare, limit) in cases {
        let (mut world, preferred) = released_to_preferred(prepare);
        world.kill(preferred);
        world.run(limit);
        assert_eq!(world.leases.len(), 1, "after {limit} ms");
    }
}
