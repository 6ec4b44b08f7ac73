//! A leader that could stay releases its lease only to a replica that can take over.

use std::sync::Arc;
use std::time::Duration;

use streamraft::register_election::{Input, Message, Settings, VersionedRecord};

use super::world::World;
use super::{Replica, record};
use crate::cluster::ms;

const LIFETIME: u64 = 300_000;

/// The optional reasons for a handover: priority, health and a job that keeps failing.
const REASONS: [fn(&mut World); 3] = [
    |world| world.tell(world.another(), Input::SetPriority(1)),
    |world| world.tell(world.leader(), Input::SetFit(false)),
    |world| world.tell(world.leader(), Input::SetJobFit(false)),
];

/// A service whose leader is draining for a replica with a higher priority. Its job does not finish by itself.
fn draining(shares: u32) -> World {
    let mut world = World::with_lifetime(3, shares, ms(LIFETIME));
    world.is_job_endless = true;
    world.tell(world.another(), Input::SetPriority(1));
    world.run(200);
    assert!(world.replicas[&world.leader()].is_draining());
    world
}

/// Runs until the leader has just renewed its record, so that the next renewal is 10 s away.
fn await_renewal(world: &mut World) {
    world.forget();
    while world.writes == 0 {
        world.run(10);
    }
    world.run(200);
    world.forget();
}

#[test]
fn a_handover_waits_for_the_end_of_an_outage_whether_or_not_a_renewal_has_revealed_it() {
    for want in REASONS {
        for (is_read_only, known_after) in [(false, 0), (true, 0), (false, 12_000), (true, 12_000)]
        {
            let mut world = World::with_lifetime(2, 0, ms(LIFETIME));
            let leader = world.leader();
            await_renewal(&mut world);
            (world.is_away, world.is_read_only) = (!is_read_only, is_read_only);
            world.run(known_after);
            want(&mut world);
            world.run(20_000);
            assert_eq!((world.leader(), world.leases.len()), (leader, 1));
            (world.is_away, world.is_read_only) = (false, false);
            world.run(3_000);
            assert_ne!(world.leader(), leader);
            assert!(world.longest_without_leader <= ms(10));
        }
    }
}

#[test]
fn a_leader_that_alone_has_lost_the_register_yields_once_a_standby_has_kept_writing() {
    for want in REASONS {
        let mut world = World::with_lifetime(2, 0, ms(LIFETIME));
        let leader = world.leader();
        world.cut_off.insert(leader);
        want(&mut world);
        world.run(6_000);
        assert_eq!((world.leader(), world.leases.len()), (leader, 1));
        world.run(2_000);
        assert_ne!(world.leader(), leader);
    }
}

#[test]
fn an_optional_handover_costs_one_more_write_than_a_resignation() {
    let resign: fn(&mut World) = |world| world.tell(world.leader(), Input::Resign);
    let writes = [resign].into_iter().chain(REASONS).map(|want| {
        let mut world = World::new(2, 0);
        let leader = world.leader();
        await_renewal(&mut world);
        want(&mut world);
        world.run(150);
        assert_ne!(world.leader(), leader);
        world.writes
    });
    assert_eq!(writes.collect::<Vec<_>>(), [1, 2, 2, 2]);
}

#[test]
fn the_job_keeps_running_while_a_throttled_register_recovers_from_that_write() {
    for want in REASONS {
        let mut world = World::new(2, 0);
        let leader = world.leader();
        world.throttle();
        await_renewal(&mut world);
        world.run(2_000);
        world.is_job_endless = true;
        want(&mut world);
        world.run(1_000);
        assert!(world.writes == 1 && !world.replicas[&leader].is_draining());
        world.is_job_endless = false;
        world.run(250);
        assert_ne!(world.leader(), leader);
    }
}

#[test]
fn a_handover_is_withdrawn_if_its_reason_goes_away_before_the_drain() {
    let mut world = World::new(2, 0);
    let leader = world.leader();
    world.tell(leader, Input::SetFit(false));
    world.tell(leader, Input::SetFit(true));
    world.run(5_000);
    assert_eq!((world.leader(), world.leases.len()), (leader, 1));
}

/// The write of a watermark reveals the outage. The drain ends when the job does, or at its timeout.
#[test]
fn the_job_restarts_on_the_leader_if_the_register_is_failing_when_the_drain_ends() {
    for has_finished in [true, false] {
        let mut world = draining(0);
        let leader = world.leader();
        world.is_away = true;
        world.tell(leader, Input::RaiseMark("hourly".into(), 1));
        world.run(500);
        world.is_job_endless = !has_finished;
        world.run(30_000);
        assert_eq!((world.leader(), world.leases.len()), (leader, 2));
        assert!(!world.replicas[&leader].is_draining());
        assert_eq!(world.longest_without_leader, ms(0));
        (world.is_away, world.is_job_endless) = (false, false);
        world.run(3_000);
        assert_ne!(world.leader(), leader);
    }
}

#[test]
fn the_shares_survive_an_outage_during_the_drain_even_under_the_last_token_of_the_record() {
    for retries in [0, 15] {
        let mut world = World::with_lifetime(3, 6, ms(LIFETIME));
        let leader = world.leader();
        for _ in 0..retries {
            world.tell(leader, Input::LeaseSeenToEnd);
            world.run(100);
        }
        world.is_job_endless = true;
        world.tell(leader, Input::SetJobFit(false));
        world.run(200);
        assert!(world.replicas[&leader].is_draining());
        world.is_away = true;
        world.tell(leader, Input::RaiseMark("hourly".into(), 1));
        world.run(30_000);
        (world.is_away, world.is_job_endless) = (false, false);
        world.run(3_000);
        assert_ne!(world.leader(), leader);
        assert!(world.starts.is_empty(), "{:?}", world.starts);
    }
}

#[test]
fn the_job_restarts_without_a_write_if_the_last_successor_has_gone_during_the_drain() {
    let mut world = World::new(2, 0);
    let (leader, other) = (world.leader(), world.another());
    world.is_job_endless = true;
    world.tell(other, Input::SetPriority(1));
    world.run(200);
    world.stop(other);
    world.run(1_000);
    world.forget();
    world.is_job_endless = false;
    world.run(200);
    assert_eq!((world.leader(), world.leases.len()), (leader, 2));
    assert_eq!((world.writes, world.longest_without_leader), (0, ms(0)));
}

#[test]
fn a_stop_or_a_resignation_releases_the_lease_even_in_an_outage() {
    for input in [Input::Stop, Input::Resign] {
        let idle = World::with_lifetime(3, 0, ms(LIFETIME));
        for mut world in [idle, draining(0)] {
            let leader = world.leader();
            world.is_away = true;
            world.tell(leader, Input::RaiseMark("hourly".into(), 1));
            world.run(100);
            world.tell(leader, input.clone());
            world.run(10);
            world.is_job_endless = false;
            world.run(300);
            assert_eq!(world.replicas[&leader].lease(), None);
        }
    }
}

/// A stopping leader frees its record at once only if all other replicas are leaving or silent.
#[test]
fn a_replaced_leader_without_the_register_declines_the_lease_of_its_successor() {
    let mut old = Replica::leading(&[2]);
    old.value = None;
    old.run(0, 12_000, &[2]);
    old.at(13_000);
    assert!(old.election.leads() && old.lease().is_none());
    let next = record(1 << 40, 2, &[1]);
    assert!(!old.hears(&next).expect("an answer").is_leaving);
    assert!(old.hears_that(&next, true).expect("an answer").is_leaving);
    assert!(old.hears(&next).expect("an answer").is_leaving);
}

/// The standby has not noticed yet that it cannot take over, so it does not decline.
#[test]
fn a_stopping_leader_frees_the_record_if_nobody_has_taken_over_after_two_seconds() {
    let mut leader = Replica::leading(&[2]);
    leader.value = None;
    leader.run(0, 1_000, &[2]);
    leader.handle(Input::Stop);
    leader.run(1_100, 1_300, &[2]);
    leader.handle(Input::WorkDone);
    let is_over = |(_, it): &(u8, _)| matches!(it, Message::Heartbeat { is_over: true, .. });
    assert!(leader.sent.iter().any(is_over));
    let record = leader.election.record().expect("it leads").clone();
    let version = Some(leader.versions.to_string().into());
    leader.value = Some(Arc::new(VersionedRecord { version, record }));
    leader.run(1_400, 3_200, &[2]);
    assert_eq!(leader.writes(), None);
    leader.run(3_300, 3_400, &[2]);
    assert!(leader.writes().expect("a write").is_free);
}

/// A write that removed the other standby would make the successor's conflict.
#[test]
fn a_stopping_leader_leaves_the_register_to_its_successor_for_one_promise() {
    let mut leader = Replica::leading(&[2, 3]);
    leader.run(0, 1_000, &[2, 3]);
    let record = leader.election.record().expect("it leads").clone();
    let version = Some(leader.versions.to_string().into());
    leader.value = Some(Arc::new(VersionedRecord { version, record }));
    leader.handle(Input::Stop);
    leader.run(1_100, 1_300, &[2, 3]);
    leader.handle(Input::WorkDone);
    leader.handle(Input::Message(2, Message::Ended));
    leader.run(1_400, 1_700, &[3]);
    assert_eq!((leader.lease(), leader.writes()), (None, None));
    leader.run(1_800, 1_900, &[3]);
    assert_eq!(leader.writes().expect("a write").members, [3]);
}

#[test]
fn a_leader_notices_an_outage_that_begins_during_a_long_drain() {
    let mut world = draining(0);
    let leader = world.leader();
    world.is_away = true;
    world.run(10_000);
    assert_eq!((world.leader(), world.leases.len()), (leader, 2));
}

/// The leader's own write can make the successor's fail. The second attempt, a lifetime later, leaves a pause between the two.
#[test]
fn a_handover_completes_on_a_register_that_limits_its_writes_without_saying_so() {
    for phase in [100, 3_000] {
        let mut world = World::new(2, 0);
        let leader = world.leader();
        world.throttle_unannounced();
        await_renewal(&mut world);
        world.run(phase);
        world.tell(leader, Input::SetFit(false));
        world.run(40_000);
        assert_ne!(world.leader(), leader);
        assert!(world.leases.len() <= 3, "{:?}", world.leases);
    }
}

/// The job finishes while the renewal of a long drain is on its way to a slow register.
#[test]
fn a_renewal_during_the_drain_does_not_make_the_successors_write_conflict() {
    let mut world = draining(6);
    let leader = world.leader();
    world.register_delay = ms(600);
    world.run(2_000);
    world.is_job_endless = false;
    world.run(5_000);
    assert_ne!(world.leader(), leader);
    let gap = world.longest_without_leader;
    assert!(gap <= ms(700) && world.starts.is_empty(), "{gap:?}");
}

/// A release at the drain timeout cannot wait for a write. Renewals are due 2 s and 4 s after the write that precedes the drain.
#[test]
fn a_slow_register_gets_no_renewal_just_before_the_drain_timeout() {
    for (latency, drain_timeout, expected) in [(900, 3_500, 1), (900, 4_800, 2), (400, 4_000, 2)] {
        let mut leader = Replica::with(Settings {
            drain_timeout: ms(drain_timeout),
            ..Settings::default()
        });
        leader.handle(Input::Message(9, Message::Ended));
        leader.finds(&record(1_000, 9, &[1, 2]));
        leader.value = None;
        leader.swapped();
        leader.run(0, 2_000, &[2]);
        leader.handle(Input::SetFit(false));
        let mut renewals = 0;
        for sent_at in [2_000, 4_000] {
            leader.run(sent_at + 100, sent_at + latency, &[2]);
            leader.swapped();
            leader.run(sent_at + latency + 100, sent_at + 2_000, &[2]);
            assert!(leader.election.is_draining());
            renewals += u32::from(leader.writes().is_some());
        }
        assert_eq!(renewals, expected, "{latency} ms, {drain_timeout} ms");
    }
}

/// Case 22.
#[test]
fn a_handover_that_waits_for_the_register_does_not_shorten_the_lease_of_the_shares() {
    let mut world = World::with_lifetime(2, 6, ms(LIFETIME));
    let leader = world.leader();
    for _ in 0..3 {
        world.stalled = [1, 2].map(|id| (id, world.now + ms(2_500))).into();
        world.run(2_800);
    }
    assert_eq!(world.leader(), leader);
    world.run(2_000);
    world.is_read_only = true;
    world.lost = (Duration::MAX, |it| *it == Message::CheckRegister);
    world.tell(leader, Input::SetJobFit(false));
    world.run(10_000);
    let lease_end = world.replicas[&leader].shares().map(|it| it.2).min();
    assert!(lease_end > Some(world.start + world.now + ms(2_500)));
}
