//! When a leader repeats a handover that has failed, and what it logs while a handover does not advance.

use streamraft::register_election::Input;
use support::traces::listen;
use tracing::Level;

use super::Replica;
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
fn a_failure_counts_as_the_first_again_after_a_lifetime_without_an_attempt() {
    let mut world = World::new(2, 0);
    let other = world.another();
    fail_once(&mut world);
    world.tell(world.leader(), Input::SetFit(true));
    world.run(31_000);
    fail_once(&mut world);
    world.run(1_500);
    assert_eq!(world.leader(), other);
}

/// The successor's health check fails just when the drain ends.
#[test]
fn the_job_runs_for_a_second_after_a_handover_was_called_off() {
    let mut world = World::new(2, 0);
    let (leader, other) = (world.leader(), world.another());
    world.is_job_endless = true;
    for id in [leader, other] {
        world.tell(id, Input::SetFit(false));
        world.run(200);
    }
    world.tell(leader, Input::WorkDone);
    world.tell(other, Input::SetFit(true));
    for (time, is_draining) in [(900, false), (200, true)] {
        world.run(time);
        assert_eq!(world.replicas[&leader].is_draining(), is_draining);
    }
}

/// The lengths cover each order in which the two replicas could repeat their writes.
#[test]
fn the_successor_keeps_its_turn_if_the_register_briefly_refuses_the_leader_too() {
    for length in [600, 625, 650, 675] {
        let mut world = World::new(2, 0);
        let other = world.another();
        world.is_read_only = true;
        world.tell(world.leader(), Input::Resign);
        world.run(length);
        world.is_read_only = false;
        world.run(300);
        assert_eq!(world.leader(), other, "after {length} ms");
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
    let outranked: fn(&mut World) = |world| {
        world.tell(world.another(), Input::SetPriority(1));
        fail_next_attempt(world);
        fail_next_attempt(world);
    };
    for (block, text) in [
        (outage, "a successful write"),
        (failures, "its next attempt"),
        (outranked, "its next attempt"),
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

#[test]
fn a_leader_that_has_resigned_logs_that_its_job_is_still_draining() {
    let (log, _guard) = listen(Level::INFO);
    let mut leader = Replica::leading(&[2]);
    leader.handle(Input::Resign);
    leader.run(0, 10_100, &[2]);
    assert_eq!(log.count("is waiting for the job to finish"), 1);
}

#[test]
fn an_unfit_leader_logs_no_waiting_handover_if_it_is_alone_or_has_just_recovered() {
    for (replicas, recovers, lines) in [(2, false, 1), (1, false, 0), (2, true, 0)] {
        let mut world = World::new(replicas, 0);
        let (log, _guard) = listen(Level::WARN);
        for id in (1..=replicas).rev() {
            world.run(200);
            world.tell(id, Input::SetFit(false));
        }
        world.run(9_950);
        // The leader handles this input when the warning is already due.
        world.tell(world.leader(), Input::SetFit(recovers));
        world.now += ms(100);
        world.run(1_000);
        assert_eq!(log.count("the handover is waiting"), lines);
    }
}

/// The reads keep its connection open. They would only delay a successor whose requests are always slow.
#[test]
fn a_quick_standby_that_has_missed_a_handover_keeps_reading_for_two_lifetimes() {
    for (delay, expected) in [(1, [19, 0]), (300, [1, 0])] {
        let mut world = World::new(2, 0);
        fail_once(&mut world);
        world.tell(world.leader(), Input::SetFit(true));
        world.register_delay = ms(delay);
        let reads = [60_000, 10_000].map(|time| {
            world.forget();
            world.run(time);
            world.reads
        });
        assert_eq!(reads, expected);
    }
}
