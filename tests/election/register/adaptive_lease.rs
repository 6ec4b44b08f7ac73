//! The promise follows pauses and round trips.

use super::world::World;
use super::*;
use crate::cluster::ms;

impl Replica {
    fn stalls(&mut self, millis: u64) {
        self.now += ms(millis);
        self.handle(Input::SetPriority(0));
    }
}

impl World {
    fn promises(&self) -> Vec<u128> {
        let promises = self.replicas.values().map(Election::promise);
        promises.map(|it| it.as_millis()).collect()
    }

    /// Kills the leader, and returns the time until the next lease, which must last.
    fn fails_over(&mut self) -> Duration {
        let (since, before) = (self.now, self.leases.len());
        self.kill(self.leader());
        self.run(12_000);
        assert_eq!(self.leases.len(), before + 1, "{:?}", self.leases);
        *self.leases.values().last().expect("a lease") - since
    }
}

#[test]
fn a_longer_promise_counts_once_it_was_answered_and_costs_no_write() {
    let mut leader = Replica::leading(&[2]);
    leader.run(0, 1_000, &[2]);
    leader.stalls(400);
    assert_eq!(leader.lease(), Some(1_450), "2 knows nothing of it");
    leader.is_answered_by(2);
    assert_eq!(leader.election.promise(), ms(6_000));
    assert_eq!((leader.lease(), leader.writes()), (Some(6_800), None));
}

/// Case 10. A standby that hears a shorter promise forgets the longer one.
#[test]
fn a_promise_gets_shorter_without_ending_before_the_lease() {
    let mut leader = Replica::leading(&[2]);
    leader.stalls(1_000);
    for time in (1_000..=122_000).step_by(100) {
        leader.at(time);
        leader.is_answered_by(2);
        if leader.writes().is_some() {
            leader.swapped();
        }
        let free_at = u128::from(time) + leader.election.promise().as_millis() * 9 / 10;
        assert!(leader.lease().expect("it leads") <= free_at, "at {time}");
    }
    assert_eq!(leader.election.promise(), ms(PROMISE));
}

/// Case 11. The register still holds the promise with which that leader began.
#[test]
fn a_promise_to_a_leader_counts_even_if_the_register_confirms_it_later() {
    for sender in [2, 7] {
        let mut standby = Replica::new();
        standby.finds(&record(1_000, 9, &[1, 2]));
        let next = record(2_000, sender, &[1]);
        standby.is_changed_to(&next);
        let promise = ms(4_000);
        standby
            .hears(&Record { promise, ..next })
            .expect("an answer");
        standby.at(3_999);
        assert_eq!(standby.writes(), None);
        standby.at(4_000);
        assert!(standby.writes().is_some());
    }
}

#[test]
fn an_overloaded_host_costs_one_lease_and_is_forgotten_after_two_minutes() {
    let (traced, _listening) = support::traces::listen(Level::WARN);
    let mut world = World::new(3, 0);
    for pause in [600, 2_000, 900, 5_000, 300, 3_000, 1_500, 6_000] {
        world.now += ms(pause);
        world.run(20);
    }
    assert_eq!((world.leases.len(), world.promises()), (3, vec![8_000; 3]));
    assert_eq!(traced.count("give it a CPU request"), 3, "once per replica");
    world.run(121_000);
    assert!(world.fails_over() <= ms(510));
    assert_eq!(world.promises(), [500; 2], "a death teaches nothing");
}

#[test]
fn with_shares_short_stalls_lengthen_a_promise_only_to_one_second() {
    let mut world = World::new(2, 4);
    world.now += ms(700);
    world.run(200);
    assert_eq!(world.promises(), [1_000; 2]);
}

#[test]
fn a_replaced_leader_that_only_stalled_lengthens_the_promise() {
    for (sender, promise) in [(9, 8_000), (7, PROMISE)] {
        let old = record(1_000, 9, &[1]);
        let mut standby = Replica::new();
        standby.finds(&old);
        standby.hears(&old);
        standby.at(PROMISE);
        standby.swapped();
        standby.at(900);
        standby.hears(&record(1_000, sender, &[1]));
        standby.at(1_000);
        assert_eq!(standby.election.promise(), ms(promise));
    }
}

#[test]
fn late_answers_lengthen_the_promise() {
    for (late, promise) in [(200, 500), (400, 1_200)] {
        let mut world = World::new(1, 0);
        world.start(0);
        world.run(3_000);
        world.delay = ms(late / 2);
        world.run(600);
        world.delay = ms(1);
        world.run(1_000);
        assert_eq!((world.promises()[0], world.leases.len()), (promise, 1));
    }
}

#[test]
fn far_replicas_take_over_after_half_a_second_and_a_few_round_trips() {
    for delay in [50, 100, 250, 500, 1_000] {
        let mut world = World::new(1, 0);
        world.delay = ms(delay);
        let [_, _, last] = [(); 3].map(|()| world.start(0));
        world.run(12_000);
        world.kill(last);
        world.run(8_000);
        assert_eq!(world.leases.len(), 1, "{delay} ms each way");
        let time = world.fails_over();
        assert!(time <= ms(500 + 8 * delay), "{time:?} with {delay} ms");
    }
}

#[test]
fn a_replica_that_is_too_far_for_the_longest_promise_is_no_standby() {
    let (traced, _listening) = support::traces::listen(Level::WARN);
    let mut world = World::new(1, 2);
    world.delay = ms(420);
    world.start(2);
    world.run(10_000);
    assert_eq!(
        (
            world.leases.len(),
            traced.count("run at least one replica closer")
        ),
        (1, 1)
    );
}

#[test]
fn a_long_promise_delays_neither_a_handover_nor_a_proven_end() {
    for end in [World::stop, World::kill] {
        let mut world = World::new(6, 0);
        world.now += ms(1_000);
        world.run(200);
        let leader = world.leader();
        let standby = world.replicas[&leader].record().expect("it leads").members[0];
        end(&mut world, leader);
        if !world.replicas.contains_key(&leader) {
            world.tell(standby, Input::Message(leader, Message::Ended));
        }
        world.run(1_000);
        let next = world.leader();
        assert!(next != leader && world.replicas.values().all(|it| it.leader() == Some(&next)));
    }
}

#[test]
fn a_leader_that_stops_does_not_wait_for_a_dead_standby_with_a_long_promise() {
    let mut world = World::new(2, 0);
    world.now += ms(1_000);
    world.run(200);
    world.kill(world.another());
    world.run(500);
    world.stop(world.leader());
    world.run(20);
    assert!(world.replicas.is_empty() && world.value.expect("a record").record.is_free);
}

#[test]
fn a_round_trip_that_varies_a_little_is_logged_once() {
    let (traced, _listening) = support::traces::listen(Level::INFO);
    let mut world = World::new(2, 0);
    for delay in [13, 12, 13, 12, 13] {
        world.delay = ms(delay);
        world.run(4_000);
    }
    assert_eq!(traced.count("a round trip"), 1, "{:?}", traced.lines());
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_distance_that_returns_after_a_calm_period_is_logged_again() {
    // Shares limit the promise to a second.
    for (delay, line) in [
        (50, "to other replicas takes"),
        (400, "too long for a lease"),
    ] {
        let (traced, _listening) = support::traces::listen(Level::INFO);
        let mut world = World::new(2, 1);
        for (delay, time) in [(delay, 20_000), (1, 910_000), (delay, 20_000)] {
            world.delay = ms(delay);
            world.run(time);
        }
        assert_eq!(traced.count(line), 2, "{:#?}", traced.lines());
    }
}

#[test]
fn a_stall_is_logged_again_although_distance_keeps_the_promise_long() {
    let mut world = World::new(2, 0);
    world.delay = ms(50);
    world.run(5_000);
    let (traced, _listening) = support::traces::listen(Level::WARN);
    for _ in 0..2 {
        world.stalled.insert(world.leader(), world.now + ms(450));
        world.run(200_000);
    }
    assert_eq!(traced.count("starved of CPU"), 2, "{:#?}", traced.lines());
}

#[test]
fn a_minimum_promise_delays_a_failover_but_not_a_handover() {
    let mut world = World::new(3, 0);
    for replica in world.replicas.values_mut() {
        replica.set_min_promise(ms(4_000));
    }
    world.run(200);
    assert_eq!(world.promises(), [4_000; 3]);
    world.stop(world.leader());
    world.run(300);
    assert_eq!(world.leases.len(), 2);
    assert!((ms(3_900)..ms(4_100)).contains(&world.fails_over()));
}

/// A record holds whole milliseconds, and must outlast the promise.
#[test]
fn a_minimum_promise_is_limited_to_what_a_record_can_back() {
    for (min, promise) in [
        (Duration::MAX, LIFETIME / 2),
        (Duration::from_micros(700_900), 700),
    ] {
        let mut leader = Replica::leading(&[]);
        leader.election.set_min_promise(min);
        leader.at(100);
        assert_eq!(leader.election.promise(), ms(promise));
    }
}

/// Case 6. The record holds a promise of 8 s, and nobody is left to use the head start.
#[test]
fn replicas_that_all_restart_after_a_stall_wait_only_for_the_configured_promise() {
    for (min, expected) in [(0, 700), (2_000, 2_200)] {
        let mut world = World::new(3, 0);
        for _ in 0..6 {
            world.now += ms(1_000);
            world.run(1_000);
        }
        assert_eq!(world.value.as_ref().unwrap().record.promise, ms(8_000));
        let (leader, since) = (world.leader(), world.now);
        (1..=3).for_each(|id| world.kill(id));
        for _ in 0..3 {
            let id = world.start(0);
            world
                .replicas
                .get_mut(&id)
                .unwrap()
                .set_min_promise(ms(min));
        }
        // Only the replica on the leader's machine has proof of the exit.
        world.tell(4, Input::Message(leader, Message::Ended));
        world.run(10_000);
        let took = *world.leases.values().find(|at| **at > since).unwrap() - since;
        assert!(
            (ms(expected)..ms(expected + 50)).contains(&took),
            "{took:?}"
        );
    }
}

/// A promise that is running down no longer shows an overload, unless the standby has also seen it rise.
#[test]
fn a_new_leader_inherits_a_long_promise_unless_it_has_only_seen_it_run_down() {
    for (heard, inherited) in [
        ([4_200, 4_100, 4_000], PROMISE),
        ([4_000, 4_000, 4_000], 4_000),
        ([4_100, 4_000, 4_000], 4_000),
        ([PROMISE, 4_100, 4_000], 4_000),
    ] {
        let (mut standby, mut old) = (Replica::new(), record(1_000, 9, &[1]));
        standby.finds(&old);
        for (time, promise) in [0, 100, 200].into_iter().zip(heard) {
            standby.at(time);
            old.promise = ms(promise);
            standby.hears(&old);
        }
        standby.handle(Input::Message(9, Message::Ended));
        standby.swapped();
        assert_eq!(standby.election.promise(), ms(inherited), "{heard:?}");
    }
}
