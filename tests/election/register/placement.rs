//! Where shares go in a rolling update, after scaling up, and beside a replica on which all work fails. Time is virtual.

use std::collections::BTreeMap;
use std::time::Duration;

use streamraft::register_election::Input;

use crate::cluster::ms;
use crate::register::world::World;

/// A service that has run for two minutes.
fn established(replicas: u8, shares: u32) -> World {
    let mut world = World::new(replicas, shares);
    world.is_unseen = true;
    world.run(110_000);
    world.is_unseen = false;
    world
}

/// Replaces all replicas, with `gap` milliseconds between the steps. Returns the average and the greatest number of moves of a share.
fn roll(replicas: u8, gap: u64, starts_first: bool) -> (f64, usize) {
    let shares = 20;
    let mut world = established(replicas, shares);
    for old in 1..=replicas {
        if starts_first {
            world.start(shares);
            world.run(gap);
            world.stop(old);
        } else {
            world.stop(old);
            world.run(500);
            world.start(shares);
            world.run(gap);
        }
    }
    world.run(if starts_first { 1_000 } else { 31_000 });
    assert!(world.is_even(20), "{:?}", world.loads());
    assert!(world.longest_gap <= ms(10), "{:?}", world.longest_gap);
    let most = world.starts.values().map(Vec::len).max();
    (world.moves as f64 / 20.0, most.unwrap_or(0))
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_rolling_update_that_starts_new_replicas_first_moves_each_share_once() {
    for (replicas, gap) in [(3, 3_000), (3, 15_000), (6, 7_000)] {
        assert_eq!(roll(replicas, gap, true), (1.0, 1), "{replicas}, {gap}");
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_rolling_update_that_stops_old_replicas_first_moves_a_share_less_than_twice_on_average() {
    for (replicas, gap) in [(3, 15_000), (6, 3_000)] {
        let (average, _) = roll(replicas, gap, false);
        assert!(average < 1.75, "{replicas}, {gap}: {average}");
    }
}

#[test]
fn scaling_up_rebalances_once_after_half_a_minute() {
    let mut world = established(2, 20);
    for _ in 0..3 {
        world.start(20);
        world.run(9_000);
    }
    assert_eq!(world.moves, 0);
    world.run(4_000);
    assert!(world.is_even(20), "{:?}", world.loads());
    assert_eq!(world.moves, 12);
}

#[test]
fn replicas_that_start_together_divide_the_work_within_seconds() {
    let mut world = World::new(1, 12);
    world.start(12);
    world.start(12);
    world.run(3_000);
    assert!(world.is_even(12), "{:?}", world.loads());
}

/// Work that fails at once on a replica, with the retries of `try_each`.
#[derive(Default)]
struct Failures {
    /// For each share: how often it has failed in a row, when it last did, and under which token.
    shares: BTreeMap<u32, (u32, Duration, u64)>,
    unfit: Vec<u32>,
}

impl Failures {
    /// Runs the world for 100 ms.
    fn step(&mut self, world: &mut World, id: u8, is_broken: bool) {
        let now = world.now;
        self.shares.retain(|_, (_, at, _)| now < *at + ms(60_000));
        let owned = world.replicas[&id].shares().map(|it| (it.0, it.1));
        for (share, token) in Vec::from_iter(owned) {
            let (count, at, failed) = self.shares.get(&share).copied().unwrap_or_default();
            if failed == token && now >= at + ms(500 << count.min(5)) {
                world.tell(id, Input::SharesDone(vec![(share, token)]));
            } else if failed != token && is_broken {
                self.shares.insert(share, (count + 1, now, token));
            }
        }
        let unfit = self.shares.iter().filter(|(_, it)| it.0 >= 3);
        let unfit: Vec<u32> = unfit.map(|(share, _)| *share).collect();
        if std::mem::replace(&mut self.unfit, unfit) != self.unfit {
            world.tell(id, Input::SetUnfitShares(self.unfit.clone()));
        }
        world.run(100);
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_broken_replica_is_probed_with_one_share_at_growing_intervals_and_gets_its_part_back() {
    for leads in [false, true] {
        let mut world = World::new(3, 12);
        let (broken, mut failures) = (world.victim(leads), Failures::default());
        (0..100).for_each(|_| failures.step(&mut world, broken, true));
        assert_eq!((world.loads()[&broken], world.moves), (0, 4));
        let mut probes = Vec::new();
        for tenth in 100..2_300 {
            let before = world.loads()[&broken];
            failures.step(&mut world, broken, true);
            assert!(world.loads()[&broken] <= 1);
            probes.extend((world.loads()[&broken] > before).then_some(tenth / 10));
        }
        assert_eq!((probes, world.moves), (vec![33, 94, 215], 4 + 3 * 2));

        world.is_unseen = true;
        (0..2_600).for_each(|_| failures.step(&mut world, broken, false));
        assert!(world.is_even(12), "{:?}", world.loads());
    }
}

/// For example, the database of the work is down.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn if_work_fails_on_all_replicas_each_share_keeps_an_owner_and_the_balance_returns() {
    let mut world = World::new(3, 12);
    let mut failures: [Failures; 3] = Default::default();
    for is_broken in [true, false] {
        for _ in 0..300 {
            for (id, failures) in (1..).zip(&mut failures) {
                failures.step(&mut world, id, is_broken);
            }
            assert_eq!(world.loads().values().sum::<usize>(), 12);
        }
    }
    world.run(31_000);
    assert!(world.is_even(12), "{:?}", world.loads());
}

/// Each replica has one share that keeps being retried, and three that run undisturbed.
#[test]
fn harmless_errors_do_not_prolong_a_probation() {
    let mut world = World::new(2, 8);
    for unfit in [Vec::from_iter(0..8), Vec::new()] {
        for id in [1, 2] {
            world.tell(id, Input::SetUnfitShares(unfit.clone()));
        }
        world.run(1_000);
    }
    let retry = |world: &mut World, id| {
        let (share, token, ..) = world.replicas[&id].shares().next().unwrap();
        world.tell(id, Input::SharesDone(vec![(share, token)]));
    };
    for _ in 0..2 {
        world.run(10_000);
        retry(&mut world, 2);
    }
    // Both have passed by then. A replica on probation would lose the share to the other one.
    world.run(11_000);
    retry(&mut world, 2);
    world.run(1_000);
    assert_eq!((world.moves, world.loads()[&2]), (0, 4));
}

#[test]
fn a_replica_that_only_stalled_takes_free_shares_at_once_but_no_running_ones() {
    let mut world = established(3, 12);
    let stalled = world.another();
    world.stalled.insert(stalled, world.now + ms(3_000));
    world.run(8_000);
    assert_eq!((world.loads()[&stalled], world.moves), (0, 4));
    world.stop(6 - stalled - world.leader());
    world.run(1_000);
    assert!(world.is_even(12), "{:?}", world.loads());
}
