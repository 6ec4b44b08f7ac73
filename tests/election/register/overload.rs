//! Shares on a CPU-starved host, where all replicas stall again and again. Time is virtual.

use std::time::Duration;

use streamraft::register_election::{Input, Message};

use crate::cluster::ms;
use crate::register::world::World;

/// All replicas stall for `stall` milliseconds. They wake up a few milliseconds apart, beginning with `first`, and run for `run`.
fn starve(world: &mut World, first: u8, stall: u64, run: u64) {
    for id in 1..=3 {
        let delay = u64::from((id + 3 - first) % 3) * 10;
        world.stalled.insert(id, world.now + ms(stall + delay));
    }
    world.run(stall + run);
}

/// A service whose leader owns all shares, under a lease of several seconds.
fn overloaded() -> World {
    let mut world = World::new(3, 6);
    let leader = world.leader();
    for _ in 0..3 {
        starve(&mut world, leader, 2_500, 300);
    }
    assert_eq!(world.loads()[&leader], 6);
    world.forget();
    world
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn work_restarts_at_most_twice_while_the_host_keeps_stalling_and_spreads_out_afterwards() {
    for first in 1..=3 {
        let mut world = World::new(3, 6);
        let stalls = [2_600, 700, 1_900, 3_300, 1_200, 4_000, 400, 2_100];
        for (stall, turn) in stalls.into_iter().cycle().zip(0..24) {
            starve(&mut world, (first + turn) % 3 + 1, stall, 100);
        }
        let restarts = world.starts.values().map(Vec::len).max();
        assert!(restarts <= Some(2), "{:?}", world.starts);
        assert_eq!(world.loads()[&world.leader()], 6);
        assert!(world.longest_gap <= ms(4_000), "{:?}", world.longest_gap);
        world.run(100_000);
        assert!(world.is_even(6), "{:?}", world.loads());
    }
}

#[test]
fn stalls_below_a_second_do_not_end_the_lease_of_a_leader_with_shares_again_and_again() {
    let mut world = World::new(3, 6);
    let (leader, before) = (world.leader(), world.leases.len());
    for _ in 0..20 {
        starve(&mut world, leader, 920, 300);
    }
    assert!(world.leases.len() - before <= 2, "{:?}", world.leases);
    assert!(world.starts.is_empty(), "{:?}", world.starts);
    // The shares of a follower that stalls go to the leader, whose lease is the only one that has grown.
    let follower = world.another();
    world.stalled.insert(follower, world.now + ms(10_000));
    world.run(9_000);
    assert_eq!(world.loads()[&leader], 4, "{:?}", world.loads());
}

/// Case 23. For example, the virtual machine was paused for a snapshot.
#[test]
fn after_one_long_stall_the_work_restarts_at_once_and_where_it_was() {
    let mut world = World::new(3, 6);
    let leader = world.leader();
    starve(&mut world, leader, 3_000, 250);
    assert!(world.is_even(6), "{:?}", world.loads());
    assert_eq!((world.starts.len(), world.moves), (6, 0));
}

/// Cases 18 and 23. No assignment tells the first leader that its shares have moved. The world checks that no share has two owners.
#[test]
fn a_leader_that_returns_after_another_one_does_not_trust_its_old_table_of_owners() {
    let mut world = World::new(2, 6);
    let (first, second) = (world.leader(), world.another());
    world.lost = (Duration::MAX, |it| matches!(it, Message::Order(_)));
    world.stalled.insert(first, world.now + ms(4_000));
    world.run(7_000);
    assert_eq!((world.leader(), world.loads()[&second]), (second, 6));
    world.tell(second, Input::Resign);
    world.run(1_500);
    assert_eq!((world.leader(), world.loads()[&first]), (first, 0));
    world.run(3_000);
    assert_eq!(world.loads()[&first], 6);
}

#[test]
fn a_leader_that_stalls_alone_is_replaced_and_the_other_replicas_keep_their_shares() {
    let mut world = World::new(3, 6);
    let leader = world.leader();
    for _ in 0..5 {
        world.stalled.insert(leader, world.now + ms(3_000));
        world.run(3_500);
    }
    assert_ne!(world.leader(), leader);
    assert_eq!((world.starts.len(), world.loads()[&leader]), (2, 0));
}

/// Case 22. The world checks that no share has two owners.
#[test]
fn a_leader_whose_lease_ends_early_keeps_its_shares_only_as_long_as_a_follower_would() {
    for stalls in [false, true] {
        let mut world = overloaded();
        let leader = world.leader();
        world.is_job_endless = true;
        world.tell(leader, Input::Resign);
        // The drain timeout forces the handover.
        world.run(3_000);
        if stalls {
            world.stalled.insert(leader, world.now + ms(10_000));
        }
        world.run(2_500);
        assert_ne!(world.leader(), leader);
        let kept = world.owners.values().filter(|it| it.0 == leader).count();
        match stalls {
            true => assert_eq!((kept, world.starts.len()), (0, 6)),
            // The next leader has extended their lease. It then moves four shares to even out the load.
            false => assert!(world.longest_gap <= ms(10), "{:?}", world.longest_gap),
        }
    }
}

/// Case 22. After another stall, the next lease begins only when the standbys have answered again.
#[test]
fn a_new_token_does_not_cost_an_overloaded_leader_its_shares() {
    let mut world = overloaded();
    let leader = world.leader();
    starve(&mut world, leader, 5_000, 0);
    world.tell(leader, Input::LeaseSeenToEnd);
    world.run(1_000);
    assert_eq!((world.leader(), world.starts.len()), (leader, 0));
}

/// The leader has removed and forgotten the standby, which wakes up to old heartbeats that ask for a long promise.
#[test]
fn a_standby_that_was_removed_during_its_stall_is_soon_a_standby_again() {
    let mut world = World::new(2, 0);
    let leader = world.leader();
    for _ in 0..2 {
        starve(&mut world, leader, 600, 300);
    }
    let (leader, standby) = (world.leader(), world.another());
    let standbys = |world: &World| world.replicas[&leader].record().unwrap().members.clone();
    world.stalled.insert(standby, world.now + ms(5_000));
    world.run(4_900);
    assert_eq!(standbys(&world), [0; 0]);
    world.run(2_000);
    assert_eq!(standbys(&world), [standby]);
}

/// Case 22. Work that has seen a long lease relies on it. The job runs meanwhile, unless the leader has resigned.
#[test]
fn a_planned_handover_does_not_shorten_the_lease_of_the_leaders_shares() {
    for input in [Input::Resign, Input::SetJobFit(false)] {
        let mut world = overloaded();
        // By now, the lease has shrunk far enough to run out within the drain timeout.
        world.run(40_000);
        let (leader, resigns) = (world.leader(), matches!(input, Input::Resign));
        let lease_end = |world: &World| world.replicas[&leader].shares().map(|it| it.2).min();
        let promised = lease_end(&world);
        assert!(promised > Some(world.start + world.now + ms(2_500)));
        world.tell(leader, input);
        while world.replicas[&leader].lease().is_some() {
            world.run(1);
            assert!(lease_end(&world) >= promised);
            assert!(resigns || !world.replicas[&leader].is_draining());
        }
        world.run(100);
        assert_ne!(world.leader(), leader);
        assert_eq!((world.starts.len(), world.loads()[&leader]), (0, 6));
    }
}

/// Case 22. The shares drain for 3 s, and only then is the job told to finish.
#[test]
fn a_stopping_leader_that_has_waited_for_its_shares_leaves_its_job_the_whole_drain_timeout() {
    let mut world = overloaded();
    let leader = world.leader();
    (world.is_endless, world.is_job_endless) = (true, true);
    world.stop(leader);
    world.run(2_900);
    assert!(!world.replicas[&leader].is_draining());
    world.run(3_000);
    assert!(world.replicas[&leader].is_draining());
    // The register is slow to accept the successor's write, and the leader stays until it has.
    world.is_away = true;
    world.run(2_000);
    assert!(world.replicas.contains_key(&leader));
}

#[test]
fn an_overloaded_leader_that_stops_hands_its_shares_over_at_once() {
    let mut world = overloaded();
    world.stop(world.leader());
    world.run(1_000);
    assert!(world.is_even(6), "{:?}", world.loads());
    assert!(world.longest_gap <= ms(10), "{:?}", world.longest_gap);
}
