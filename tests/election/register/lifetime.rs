//! A lifetime other than the default, and outages of the register that hit everybody or only the leader.

use super::world::World;
use super::*;
use crate::cluster::ms;

const MINUTES: u64 = 300_000;

impl Replica {
    fn living(millis: u64) -> Self {
        let mut replica = Self::new();
        replica.election.set_lifetime(ms(millis));
        replica
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_job_and_all_shares_outlast_four_minutes_without_the_register() {
    let mut world = World::with_lifetime(5, 10, ms(MINUTES));
    world.run(30_000);
    assert_eq!(world.writes, 3, "it still renews every 10 s");
    world.is_away = true;
    world.run(15_000);
    let deadline = world.replicas[&world.leader()].outage_deadline();
    let left = deadline.expect("it knows when the job stops") - (world.start + world.now);
    assert!((ms(245_000)..ms(256_000)).contains(&left), "{left:?}");
    world.run(225_000);
    world.is_away = false;
    world.run(2_000);
    assert_eq!((world.leases.len(), world.longest_gap), (1, ms(0)));
    assert_eq!(world.replicas[&world.leader()].outage_deadline(), None);
    world.kill(world.leader());
    world.run(510);
    assert_eq!(world.leases.len(), 2);
}

#[test]
fn a_long_lifetime_slows_down_no_retry_and_no_read() {
    let reads = |lifetime| {
        let mut world = World::with_lifetime(6, 0, ms(lifetime));
        world.is_away = true;
        world.kill(world.leader());
        world.run(25_000);
        world.reads
    };
    assert_eq!(reads(3_600_000), reads(LIFETIME));
}

#[test]
fn a_leader_that_loses_all_peers_but_not_the_register_keeps_its_job() {
    for phase in [0, 30, 60, 90] {
        let mut world = World::new(5, 0);
        world.run(phase);
        let before = (world.leader(), world.leases.clone());
        world.lost = (Duration::MAX, |_| true);
        world.run(120_000);
        assert_eq!((world.leader(), world.leases.clone()), before);
    }
}

#[test]
fn with_a_short_lifetime_replicas_that_cannot_connect_take_over_within_seconds() {
    let mut world = World::with_lifetime(1, 0, ms(5_000));
    world.lost = (Duration::MAX, |_| true);
    world.start(0);
    world.run(20_000);
    assert_eq!(world.leases.len(), 1);
    world.kill(1);
    world.run(6_000);
    assert_eq!(world.leader(), 2);
}

/// Case 8.
#[test]
fn without_a_value_a_replica_waits_for_the_longest_lifetime_that_it_has_configured_or_seen() {
    for (configured, seen) in [(MINUTES, LIFETIME), (LIFETIME, MINUTES), (5_000, MINUTES)] {
        // Either this replica creates the first record, or one of 0.1.2 does.
        for creates in [true, false] {
            let mut replica = Replica::living(configured);
            replica.finds(&Record {
                lifetime: ms(seen),
                ..record(1_000, 9, &[])
            });
            replica.value = None;
            replica.at(PROMISE);
            replica.done(Outcome::Read(None));
            let mut first = replica.writes().cloned().expect("it creates the value");
            assert_eq!(first.lifetime, ms(MINUTES));
            first.lifetime = ms(if creates { MINUTES } else { LIFETIME });
            replica.is_changed_to(&first);
            replica.done(Outcome::Conflict);
            replica.at(PROMISE + MINUTES - 1);
            assert_eq!(replica.writes(), None);
            replica.at(PROMISE + MINUTES);
            assert_eq!(replica.writes().expect("it leads").lifetime, ms(configured));
        }
    }
}

#[test]
fn a_new_replica_waits_for_its_own_lifetime_on_a_shorter_first_record_but_not_on_an_empty_value() {
    let mut first = record(0, None, &[]);
    first.more.insert("salt".into(), "\"1\"".into());
    for (is_free, wait) in [(false, MINUTES), (true, 0)] {
        let mut replica = Replica::living(MINUTES);
        replica.finds(&Record {
            is_free,
            ..first.clone()
        });
        replica.at(wait.saturating_sub(1));
        assert_eq!(replica.writes().is_some(), is_free);
        replica.at(wait);
        assert!(replica.writes().is_some());
    }
}

/// Case 14.
#[test]
fn the_setting_does_not_count_on_a_lease_that_other_programs_use() {
    for configured in [5_000, MINUTES] {
        let mut shared = Record {
            is_free: true,
            ..record(1_000, None, &[])
        };
        shared.more.insert("others".into(), "true".into());
        let mut replica = Replica::living(configured);
        replica.finds(&shared);
        assert_eq!(replica.writes().expect("it leads").lifetime, ms(15_000));
    }
}

/// Case 20. The leader's writes either do not arrive, or take effect without an answer. In the second run, its job is slow to drain.
#[test]
fn a_leader_that_has_lost_the_register_hands_over_to_the_standby_that_can_write() {
    for loses_answers in [false, true] {
        let mut world = World::with_lifetime(6, 0, ms(MINUTES));
        let leader = world.leader();
        let able = world.replicas[&leader].record().expect("it leads").members[1];
        world.cut_off = (1..=6).filter(|id| *id != able).collect();
        (world.loses_answers, world.is_job_endless) = (loses_answers, loses_answers);
        world.run(21_000);
        assert_eq!((world.leader(), world.leases.len()), (able, 2));
        assert!(
            world.longest_without_leader <= ms(20),
            "{:?}",
            world.longest_without_leader
        );
    }
}

/// Case 20. Only the heartbeats of its successor can tell the old leader who leads.
#[test]
fn a_leader_that_has_lost_the_register_follows_its_successor_and_keeps_its_shares() {
    let mut world = World::with_lifetime(3, 6, ms(MINUTES));
    let old = world.leader();
    world.cut_off.insert(old);
    world.run(21_000);
    let new = world.leader();
    assert_ne!(new, old);
    assert_eq!(world.replicas[&old].leader(), Some(&new));
    assert!(world.starts.is_empty(), "{:?}", world.starts);
}

/// Case 20.
#[test]
fn a_leader_without_the_register_follows_the_standby_that_has_replaced_it_during_a_stall() {
    let mut world = World::with_lifetime(3, 0, ms(MINUTES));
    let old = world.leader();
    world.cut_off.insert(old);
    world.stalled.insert(old, world.now + ms(2_000));
    world.run(8_000);
    assert_ne!(world.leader(), old);
    assert_eq!(world.replicas[&old].leader(), Some(&world.leader()));
}

/// Case 20. The leader hands over before a write has failed, so it chooses the youngest replica, which is no standby.
#[test]
fn a_leader_without_the_register_follows_a_successor_that_was_no_standby() {
    let mut world = World::new(2, 0);
    let (old, new) = (world.leader(), world.start(0));
    world.run(500);
    world.cut_off.insert(old);
    world.tell(old, Input::Resign);
    world.run(2_000);
    assert_eq!(world.leader(), new);
    assert_eq!(world.replicas[&old].leader(), Some(&new));
}

/// Cases 20 and 24. The leader becomes unfit during its handover, and the work on its shares never ends.
#[test]
fn a_slow_share_does_not_hold_up_a_leader_that_has_lost_the_register() {
    let mut world = World::with_lifetime(3, 6, ms(MINUTES));
    let old = world.leader();
    world.cut_off.insert(old);
    (world.is_job_endless, world.is_endless) = (true, true);
    while !world.replicas[&old].is_draining() {
        world.run(100);
        assert!(world.now < ms(MINUTES));
    }
    world.tell(old, Input::SetFit(false));
    world.run(10);
    world.is_job_endless = false;
    world.run(300);
    assert_ne!(world.leader(), old);
}

/// Case 20.
#[test]
fn a_leader_stays_if_no_standby_can_write() {
    let mut world = World::with_lifetime(3, 0, ms(MINUTES));
    world.is_read_only = true;
    world.run(60_000);
    // The outage ends for the standbys a moment before it ends for the leader.
    (world.is_read_only, world.cut_off) = (false, [world.leader()].into());
    world.run(2_000);
    world.cut_off.clear();
    world.run(20_000);
    assert_eq!(
        (world.leases.len(), world.longest_without_leader),
        (1, ms(0))
    );
}

#[test]
fn a_leader_does_not_hand_over_to_an_unfit_standby_while_it_has_a_lease() {
    let mut world = World::with_lifetime(2, 0, ms(MINUTES));
    world.tell(world.another(), Input::SetFit(false));
    world.cut_off.insert(world.leader());
    world.run(60_000);
    assert_eq!((world.leases.len(), world.writes), (1, 0));
}

/// It stalls either before the leader has asked it for evidence, or afterwards.
#[test]
fn a_standby_that_stalls_during_an_outage_ends_the_lease_only_until_it_answers_again() {
    for stalls_after in [0, 20_000] {
        let mut world = World::with_lifetime(3, 0, ms(MINUTES));
        world.is_away = true;
        world.run(stalls_after);
        let id = world.another();
        let stalled = world.replicas.remove(&id).expect("it runs");
        world.run(25_000);
        world.replicas.insert(id, stalled);
        world.run(3_000);
        assert_eq!(world.leases.len(), 2, "the lease has resumed");
    }
}

/// Case 20. A released lease would not resume before the register is back.
#[test]
fn a_leader_waits_six_seconds_for_a_stalled_standby_even_if_the_others_give_no_evidence() {
    let mut world = World::with_lifetime(3, 0, ms(MINUTES));
    world.lost = (Duration::MAX, |it| *it == Message::CheckRegister);
    world.is_away = true;
    world.run(20_000);
    let (leader, id) = (world.leader(), world.another());
    let stalled = world.replicas.remove(&id).expect("it runs");
    world.run(5_000);
    world.replicas.insert(id, stalled);
    world.run(3_000);
    assert_eq!((world.leader(), world.leases.len()), (leader, 2));
}

#[test]
fn a_lone_leader_without_a_lease_does_not_block_a_newcomer() {
    let mut world = World::with_lifetime(1, 0, ms(MINUTES));
    world.cut_off.insert(1);
    world.run(MINUTES);
    let newcomer = world.start(0);
    world.run(500);
    assert_eq!(world.leader(), newcomer);
}

/// Case 20. The standby has died, so the lease cannot resume.
#[test]
fn a_leader_without_register_and_lease_releases_to_a_newcomer_within_ten_seconds() {
    for (lifetime, starts_after) in [(LIFETIME, 0), (MINUTES, 0), (MINUTES, 20_000)] {
        let mut world = World::with_lifetime(2, 0, ms(lifetime));
        let (leader, standby) = (world.leader(), world.another());
        world.cut_off.insert(leader);
        world.kill(standby);
        world.run(starts_after);
        let newcomer = world.start(0);
        world.run(7_500);
        assert_eq!(world.leader(), newcomer);
    }
}

/// Case 7.
#[test]
fn standbys_that_stop_during_an_outage_do_not_pause_the_job() {
    for (shares, stops_after) in [(0, 0), (0, 20_050), (6, 0), (6, 20_050)] {
        let mut world = World::with_lifetime(3, shares, ms(MINUTES));
        world.is_away = true;
        world.run(stops_after);
        for _ in 0..2 {
            world.stop(world.another());
            world.run(5_000);
        }
        assert_eq!(world.replicas.len(), 1);
        world.run(120_000);
        world.is_away = false;
        world.run(2_000);
        assert_eq!(
            (world.leases.len(), world.longest_without_leader),
            (1, ms(0))
        );
        assert!(world.value.unwrap().record.members.is_empty());
    }
}

/// Cases 3 and 7. The first write of the outage either fails, or takes effect without an answer.
#[test]
fn clean_stops_during_an_outage_do_not_pause_the_job_in_any_order() {
    for (spare_stops_at, loses_answers) in (0..4).flat_map(|at| [(at, false), (at, true)]) {
        let mut world = World::with_lifetime(5, 0, ms(MINUTES));
        let (mut order, spare) = standbys_and_spare(&world);
        order.insert(spare_stops_at, spare);
        (world.cut_off, world.loses_answers) = ([world.leader()].into(), loses_answers);
        for id in order {
            world.stop(id);
            world.run(100);
            world.is_read_only = true;
            world.run(4_500);
        }
        assert_eq!(world.replicas.len(), 1);
        (world.is_read_only, world.cut_off) = (false, [].into());
        world.run(2_000);
        let found = (world.leases.len(), world.longest_without_leader);
        assert_eq!(found, (1, ms(0)), "{spare_stops_at} {loses_answers}");
    }
}

fn standbys_and_spare(world: &World) -> (Vec<u8>, u8) {
    let record = &world.value.as_ref().expect("it has a leader").record;
    let is_spare = |id: &u8| record.leader != Some(*id) && !record.members.contains(id);
    let spare = world.replicas.keys().copied().find(is_spare);
    (record.members.clone(), spare.expect("it has five replicas"))
}

/// Case 3.
#[test]
fn a_replacement_becomes_a_standby_only_after_the_removal_is_stored() {
    for crashes in [false, true] {
        let mut world = World::with_lifetime(5, 0, ms(MINUTES));
        let (standbys, spare) = standbys_and_spare(&world);
        world.is_away = true;
        world.stop(standbys[0]);
        world.run(5_000);
        if crashes {
            world.kill(spare);
        }
        world.run(5_000);
        world.is_away = false;
        world.run(1_000);
        let found = (world.leases.len(), world.longest_without_leader);
        assert_eq!(found, (1, ms(0)));
        let members = &world.value.as_ref().unwrap().record.members;
        assert_eq!(members.contains(&spare), !crashes);
    }
}

/// Case 7. The outage begins between the write that admits the newcomer and the one that adds it.
#[test]
fn a_replica_that_stops_while_an_unanswered_write_adds_it_does_not_pause_the_job() {
    for (shares, loses_answers) in [(0, false), (0, true), (4, false), (4, true)] {
        let mut world = World::with_lifetime(1, shares, ms(MINUTES));
        let newcomer = world.start(shares);
        world.run(700);
        (world.cut_off, world.loses_answers) = ([1].into(), loses_answers);
        world.run(2_000);
        world.stop(newcomer);
        world.run(10_000);
        assert_eq!(world.replicas.len(), 1);
        world.cut_off.clear();
        world.run(2_000);
        let found = (world.leases.len(), world.longest_without_leader);
        assert_eq!(found, (1, ms(0)), "{shares} {loses_answers}");
    }
}

/// Case 7. The leader falls silent at each moment of the standby's shutdown.
#[test]
fn a_standby_either_abstains_or_takes_over_but_never_both() {
    let mut outcomes = std::collections::BTreeSet::new();
    for silent_from in (100..4_000).step_by(100) {
        let (mut replica, record) = (Replica::new(), record(1_000, 9, &[1]));
        replica.finds(&record);
        replica.handle(Input::Stop);
        let mut has_abstained = false;
        for time in (0..silent_from).step_by(100) {
            replica.at(time);
            replica.hears(&record);
            has_abstained |= replica.sent.contains(&(9, Message::Abstain));
        }
        replica.at(3_999);
        outcomes.insert((has_abstained, replica.writes().is_some()));
    }
    assert!(outcomes.into_iter().eq([(false, true), (true, false)]));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn followers_do_not_all_write_at_once_when_the_lease_ends_in_an_outage() {
    let mut world = World::with_lifetime(12, 0, ms(LIFETIME));
    world.is_away = true;
    for _ in 0..400 {
        let before = world.writers.len();
        world.run(100);
        assert!(world.writers.len() <= before + 3, "{:?}", world.writers);
    }
    world.is_away = false;
    world.run(1_500);
    assert_eq!(world.leases.len(), 2);
}

/// Cases 6 and 20. The old leader is the only successor, and cannot take over.
#[test]
fn a_stopping_leader_frees_the_record_if_its_only_successor_has_lost_the_register() {
    let mut world = World::with_lifetime(2, 0, ms(MINUTES));
    world.cut_off.insert(world.leader());
    world.run(21_000);
    let stopped = world.leader();
    world.stop(stopped);
    world.run(5_000);
    assert!(!world.replicas.contains_key(&stopped));
    let replacement = world.start(0);
    world.run(100);
    assert_eq!(world.leader(), replacement);
}
