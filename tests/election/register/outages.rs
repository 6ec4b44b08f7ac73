//! Replicas that do not reach the register, and how often they ask it.

use super::*;

#[test]
fn an_unfit_replica_replaces_a_leader_that_is_heard_but_cannot_write() {
    let old = record(1_000, 9, &[1]);
    let mut standby = Replica::new();
    standby.handle(Input::SetFit(false));
    standby.finds(&old);
    for time in (100..=LIFETIME + 200).step_by(100) {
        assert_eq!(standby.writes(), None, "fit replicas go first");
        standby.at(time);
        standby.hears(&old);
    }
    assert_eq!(standby.writes().expect("it takes over").leader, Some(1));
}

#[test]
fn a_leader_with_slower_heartbeats_causes_no_reads() {
    let slow = Record {
        promise: Duration::from_secs(2),
        ..record(1_000, 9, &[1])
    };
    let mut standby = Replica::new();
    standby.finds(&slow);
    standby.value = None;
    for time in (0..10_000).step_by(400) {
        standby.at(time);
        assert!(!standby.reads(), "after {time} ms");
        standby.hears(&slow);
    }
}

/// How many operations a replica begins in the second minute in which all of them fail.
fn requests_per_minute(mut replica: Replica) -> usize {
    replica.value = None;
    let mut requests = 0;
    for time in (0..120_000).step_by(20) {
        replica.at(time);
        if replica.operation.is_some() {
            requests += usize::from(time >= 60_000);
            replica.done(Outcome::Unknown);
        }
    }
    requests
}

#[test]
fn only_the_leader_and_its_standbys_keep_asking_a_failing_register_every_second() {
    let follower = |standbys: &[u8]| {
        let mut replica = Replica::new();
        replica.finds(&record(1_000, 9, standbys));
        replica
    };
    for replica in [Replica::leading(&[]), follower(&[1])] {
        assert!((60..=80).contains(&requests_per_minute(replica)));
    }
    assert_eq!(requests_per_minute(follower(&[2])), 6);
    assert_eq!(requests_per_minute(Replica::new()), 12);
}

#[test]
fn a_replica_that_waits_for_the_register_notices_a_silent_leader() {
    let old = record(1_000, 9, &[]);
    let mut replica = Replica::new();
    replica.finds(&old);
    replica.value = None;
    replica.at(600);
    replica.hears(&old);
    assert!(replica.reads() && replica.election.leader().is_some());
    replica.at(900);
    assert_eq!(replica.election.leader(), None);
    assert!(replica.sent.contains(&(9, Message::Hello)));
}

/// Each handover to it would interrupt the job for two seconds.
#[test]
fn a_preferred_replica_does_not_ask_to_lead_while_it_cannot_reach_the_register() {
    let old = record(1_000, 9, &[]);
    let mut replica = Replica::new();
    replica.handle(Input::SetPriority(5));
    replica.finds(&old);
    let value = replica.value.take();
    replica.at(PROMISE);
    replica.done(Outcome::Unknown);
    let merit = |it: Standing| (it.is_fit, it.priority);
    assert_eq!(replica.hears(&old).map(merit), Some((false, 0)));
    replica.value = value;
    replica.at(PROMISE + 100);
    assert_eq!(replica.hears(&old).map(merit), Some((true, 5)));
}

/// Quick retries outlast a rate limit. They must not add to the load of a long outage.
#[test]
fn a_leader_retries_quickly_only_at_the_start_of_an_outage() {
    let mut world = world::World::with_lifetime(1, 0, Duration::from_secs(3_600));
    world.is_away = true;
    world.tell(1, Input::RaiseMark("hourly".into(), 1));
    let requests = [1_000, 9_000, 50_000, 240_000].map(|time| {
        world.forget();
        world.run(time);
        world.requests
    });
    assert_eq!(requests, [10, 20, 60, 286]);
}
