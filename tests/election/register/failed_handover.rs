//! When a leader repeats a handover that has failed, and what it logs while a handover does not advance.

use streamraft::register_election::Input;
use support::traces::listen;
use tracing::Level;

use super::world::World;
use crate::cluster::ms;

/// The leader is unfit, and its successor cannot reach the register during the first attempt.
fn fail_once(world: &mut World) {
    let (leader, other) = (world.leader(), world.another());
    world.tell(leader, Input::SetFit(false));
    world.tell(other, Input::SetFit(true));
    fail_next_attempt(world);
}

fn fail_next_attempt(world: &mut World) {
    let (leader, leases) = (world.leader(), world.leases.len());
    world.cut_off.insert(world.another());
    let deadline = world.now + ms(40_000);
    while world.leases.len() == leases {
        assert!(world.now < deadline, "the leader has made no attempt");
        world.run(10);
    }
    world.cut_off.clear();
    world.run(500);
    assert_eq!(world.leader(), leader);
}

#[test]
fn the_first_failure_of_each_leadership_is_retried_within_two_seconds() {
    let mut world = World::new(2, 0);
    for _ in 0..3 {
        let other = world.another();
        fail_once(&mut world);
        world.run(1_500);
        assert_eq!(world.leader(), other);
        world.run(2_000);
    }
}

#[test]
fn a_drain_that_outlasts_the_lifetime_does_not_make_each_failure_count_as_the_first() {
    let mut world = World::with_lifetime(2, 0, ms(2_500));
    world.is_job_endless = true;
    fail_once(&mut world);
    fail_next_attempt(&mut world);
    world.run(1_500);
    assert!(!world.replicas[&world.leader()].is_draining());
}

#[test]
fn a_leader_without_a_successor_repeats_a_refused_write_at_once() {
    for (input, is_free) in [(Input::Stop, true), (Input::Resign, false)] {
        let mut world = World::new(1, 0);
        world.run(2_000);
        world.is_away = true;
        world.tell(world.leader(), input);
        world.run(400);
        world.forget();
        world.is_away = false;
        world.run(300);
        let record = &world.value.as_ref().unwrap().record;
        assert_eq!((world.writes, record.is_free), (1, is_free));
    }
}

#[test]
fn a_refused_write_to_a_limited_register_gives_the_successor_no_second_turn() {
    let mut world = World::new(2, 0);
    world.throttle();
    world.run(2_000);
    let leases = world.leases.len();
    world.cut_off.insert(world.another());
    world.is_read_only = true;
    world.tell(world.leader(), Input::Resign);
    world.run(2_200);
    world.is_read_only = false;
    world.run(500);
    assert_eq!(world.leases.len(), leases + 1);
}

#[test]
fn a_handover_that_has_been_wanted_for_ten_seconds_logs_what_it_waits_for() {
    let outage: fn(&mut World) = |world| {
        world.is_away = true;
        world.tell(world.leader(), Input::SetFit(false));
    };
    let failures: fn(&mut World) = |world| {
        fail_once(world);
        fail_next_attempt(world);
    };
    for (block, text) in [
        (outage, "a successful write"),
        (failures, "its next attempt"),
    ] {
        let mut world = World::with_lifetime(2, 0, ms(300_000));
        let (log, _guard) = listen(Level::WARN);
        block(&mut world);
        for (time, lines) in [(7_000, 0), (5_000, 1), (10_000, 1)] {
            world.run(time);
            let line = format!("the handover is waiting for {text}");
            assert_eq!(log.count(&line), lines, "{:?}", log.lines());
        }
    }
}
