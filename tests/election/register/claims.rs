//! Only the register makes a leader, and a leader counts only on replicas that have read it.

use super::world::World;
use super::*;
use crate::cluster::ms;

/// A record as a leader of this release writes it.
fn guarded(token: u64, leader: u8, standbys: &[u8]) -> Record<u8> {
    let mut record = record(token, leader, standbys);
    let secrets = format!("\"{token:x} 0 c b a\"");
    record.more.insert("words".into(), secrets);
    record
}

impl Replica {
    /// A replica whose next secret is `0xd`, and that has read this record.
    fn guarding(record: &Record<u8>) -> Self {
        let mut replica = Self::new();
        replica.election.set_next_secret(0xd);
        replica.finds(record);
        replica
    }

    /// Replaces leader 9.
    fn succeeding(record: &Record<u8>) -> Self {
        let mut replica = Self::guarding(record);
        replica.handle(Input::Message(9, Message::Ended));
        replica.swapped();
        replica.value = None;
        replica
    }
}

/// Case 11. Even a standby has only shown that it can read the register.
#[test]
fn no_heartbeat_gives_a_right_before_the_register_names_its_sender() {
    let real = guarded(1_000, 9, &[1, 2]);
    for sender in [2, 7] {
        let forged = record(1 << 61, sender, &[1]);
        let mut leader = Replica::succeeding(&real);
        assert_eq!(leader.hears_that(&forged, true), None);
        assert_eq!(leader.lease(), Some(450));

        let mut standby = Replica::guarding(&real);
        standby.hears_that(&forged, true);
        standby.handle(Input::Message(sender, Message::Ended));
        assert_eq!((standby.writes(), standby.election.token()), (None, 1_000));
        assert!(standby.hears(&real).is_some());
    }
}

/// Cases 6 and 20. The real successor may take over at any time, because it was told of the release.
#[test]
fn a_leader_that_has_followed_a_false_successor_gets_no_lease_under_the_record_that_it_has_released()
 {
    let mut leader = Replica::succeeding(&guarded(1_000, 9, &[1, 2]));
    leader.run(0, 1_000, &[2]);
    leader.handle(Input::Resign);
    leader.handle(Input::WorkDone);
    let mut released = leader.election.record().unwrap().clone();
    assert!(leader.hears(&guarded(1 << 40, 2, &[])).is_some());
    assert_eq!(leader.election.leader(), Some(&2));
    // A standby has rewritten the record, to show that it reaches the register.
    released.number += 1;
    leader.finds(&released);
    assert!(leader.election.leads());
    for time in (1_100..2_500).step_by(100) {
        leader.run(time, time, &[2]);
        if leader.writes().is_some() {
            leader.swapped();
        }
        assert_eq!(leader.lease(), None);
    }
}

/// A stopping leader that has followed this record's claim, until a read that began before the takeover showed its own record.
/// Also returns whether it has abstained.
fn stop_during_a_slow_read(claimed: &Record<u8>) -> (Replica, bool) {
    let mut leader = Replica::succeeding(&guarded(1_000, 9, &[1, 2]));
    leader.run(0, 500, &[2]);
    leader.handle(Input::Stop);
    leader.run(600, 1_200, &[2]);
    leader.handle(Input::WorkDone);
    let released = Some(Arc::new(VersionedRecord {
        version: Some(leader.versions.to_string().into()),
        record: leader.election.record().unwrap().clone(),
    }));
    assert!(leader.hears(claimed).is_some());
    let has_abstained = leader.sent.contains(&(2, Message::Abstain));
    leader.at(1_500);
    leader.done(Outcome::Read(released.clone()));
    leader.value = released;
    (leader, has_abstained)
}

/// Case 7. The old leader may still route requests, so it must also find its successor again.
#[test]
fn an_old_leader_only_reads_after_it_has_abstained() {
    let successor = guarded(1 << 40, 2, &[3]);
    let (mut leader, has_abstained) = stop_during_a_slow_read(&successor);
    assert!(has_abstained);
    leader.at(4_000);
    assert_eq!(leader.writes(), None);
    leader.is_changed_to(&successor);
    // The first heartbeat causes a read.
    leader.hears(&successor);
    assert!(leader.hears(&successor).is_some());
    assert_eq!(leader.election.leader(), Some(&2));
    assert!(leader.election.is_done());
}

#[test]
fn a_slow_read_does_not_delay_an_old_leaders_exit_if_its_successor_falls_silent() {
    let successor = guarded(1 << 40, 2, &[3]);
    let (mut leader, _) = stop_during_a_slow_read(&successor);
    leader.finds(&successor);
    assert!(leader.election.is_done());
}

#[test]
fn a_stopping_leader_frees_its_record_after_a_false_claim_unless_it_has_abstained() {
    let (mut leader, has_abstained) = stop_during_a_slow_read(&guarded(1 << 40, 2, &[1]));
    assert!(!has_abstained);
    leader.at(4_000);
    assert!(leader.writes().is_some_and(|record| record.is_free));
}

#[test]
fn a_standby_answers_a_new_leader_before_a_slow_register_has_confirmed_it() {
    let mut standby = Replica::guarding(&guarded(1_000, 9, &[1, 2]));
    standby.at(PROMISE);
    assert!(standby.writes().is_some());
    standby.value = None;
    let winner = guarded(2_000, 2, &[1]);
    assert!(standby.hears(&winner).is_some());
    assert_eq!(standby.election.leader(), Some(&2));
    standby.done(Outcome::Conflict);
    standby.at(900);
    standby.finds(&winner);
    standby.at(900 + PROMISE - 1);
    assert_eq!(standby.writes(), None, "it waits from the read on");
}

#[test]
fn an_unexpected_leader_costs_three_reads_and_then_one_in_ten_seconds() {
    let real = guarded(1_000, 9, &[1]);
    let mut standby = Replica::guarding(&real);
    let (value, mut reads) = (standby.value.take(), 0);
    for round in 0..250 {
        standby.at(round * 100);
        assert!(standby.hears(&real).is_some());
        standby.hears_that(&record(5_000 + round, 7, &[]), true);
        if standby.reads() {
            reads += 1;
            standby.done(Outcome::Read(value.clone()));
        }
    }
    assert_eq!(reads, 5);
}

#[test]
fn a_new_leader_adds_a_secret_and_sends_none() {
    let leader = Replica::succeeding(&guarded(30 * 512, 9, &[1, 2]));
    assert_eq!(leader.election.secrets(), [0xd, 0xc, 0xb]);
    assert!(leader.last_heartbeat(2).is_some());
    assert!(!format!("{:?}", leader.sent).contains("words"));
    assert!(!format!("{:?}", leader.election).contains("d c b"));
}

/// A leader of 0.1.1 has stored such a record, after it had sent the secrets to anybody.
#[test]
fn secrets_that_were_stored_under_another_token_do_not_count() {
    let leader = Replica::succeeding(&Record {
        token: 2_000,
        ..guarded(1_000, 9, &[1, 2])
    });
    assert_eq!(leader.election.secrets(), [0xd]);
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_change_of_the_leader_costs_a_dozen_reads_however_many_follow() {
    let mut world = World::new(24, 0);
    for end in [World::kill, World::kill_with_proof, World::stop] {
        // The youngest replica is the successor, and no standby.
        world.start(0);
        world.run(2_000);
        world.forget();
        let leader = world.leader();
        end(&mut world, leader);
        world.run(1_500);
        let next = world.leader();
        assert!(next != leader && world.reads <= 12, "{}", world.reads);
        assert!(world.replicas.values().all(|it| it.leader() == Some(&next)));
    }
    world.run(16_000);
    let next = Some(world.leader());
    let mut records = world.replicas.values().filter_map(Election::record);
    assert!(records.all(|it| it.leader == next), "all have read by now");
}

/// Without standbys, only the register can name the next leader.
#[test]
fn a_follower_delays_its_read_by_seconds_only_if_it_can_greet_the_next_leader() {
    for (known, expected) in [
        (guarded(1_000, 9, &[2]), 2_000..=7_000),
        (guarded(1_000, 9, &[]), PROMISE..=PROMISE),
        (record(1_000, 9, &[2]), 2_000..=7_000),
    ] {
        let mut follower = Replica::guarding(&known);
        follower.value = None;
        follower.hears(&known);
        let read_at = (0..LIFETIME).step_by(100).find(|time| {
            follower.at(*time);
            follower.reads()
        });
        assert!(
            read_at.is_some_and(|at| expected.contains(&at)),
            "{read_at:?} with {known:?}"
        );
    }
}

#[test]
fn a_leader_that_the_register_has_not_confirmed_gives_no_share() {
    let mut world = World::new(8, 64);
    world.kill(world.leader());
    world.run(1_000);
    world.is_away = true;
    let (leader, before) = (Some(world.leader()), world.loads());
    world.run(4_000);
    let is_unsure = |id: &&u8| world.replicas[id].record().expect("a record").leader != leader;
    let unsure: Vec<&u8> = before.keys().filter(is_unsure).collect();
    assert!(!unsure.is_empty() && unsure.iter().all(|id| world.loads()[id] <= before[id]));
    assert_eq!(world.loads().values().sum::<usize>(), 64);
    world.is_away = false;
    world.run(12_000);
    assert!(world.is_even(64), "{:?}", world.loads());
}

/// The register refutes the claim either at once, or only after the lease of the false assignment has ended.
#[test]
fn assignments_of_a_false_leader_block_no_later_ones() {
    for outage in [0, 3_000] {
        let mut world = World::new(3, 6);
        let (leader, standby) = (world.leader(), world.another());
        let victim = 6 - leader - standby;
        let order = serde_json::json!({ "token": [1_u64 << 40, 1], "count": 6, "hold": u64::MAX, "reported_at": 1, "shares": [] });
        let order = Message::Order(serde_json::from_value(order).expect("an order"));
        world.tell(victim, Input::Message(standby, order.clone()));
        world.run(100);
        assert_eq!(world.longest_gap, ms(0), "nobody follows the sender");

        let (version, record) = (None, record(1 << 40, standby, &[victim]));
        let (round, entry, is_over) = (1, Arc::new(VersionedRecord { version, record }), false);
        world.tell(
            victim,
            Input::Message(leader, Message::Heir(standby.into())),
        );
        world.tell(
            victim,
            Input::Message(
                standby,
                Message::Heartbeat {
                    round,
                    entry,
                    is_over,
                },
            ),
        );
        world.tell(victim, Input::Message(standby, order));
        world.cut_off.insert(victim);
        world.run(outage);
        world.cut_off.clear();
        world.run(40_000);
        assert!(
            world.longest_gap > ms(0) && world.is_even(6),
            "{:?}",
            world.loads()
        );
    }
}

#[test]
fn followers_keep_their_shares_while_leaders_change_faster_than_they_read() {
    let mut world = World::new(10, 10);
    for _ in 0..4 {
        world.tell(world.leader(), Input::Resign);
        world.run(2_200);
    }
    assert_eq!((world.leases.len(), world.longest_gap), (5, ms(0)));
}

#[test]
fn no_claim_counts_after_the_register_has_refuted_one() {
    let real = guarded(1_000, 9, &[2]);
    let mut replica = Replica::guarding(&real);
    // Without a newer record, the replica would take its register for a copy, and ignore all heartbeats for that reason (case 21).
    replica.is_changed_to(&Record { number: 2, ..real });
    for time in (PROMISE..20_000).step_by(100) {
        replica.at(time);
        let is_followed = replica.hears(&record(2_000, 2, &[3])).is_some();
        assert!(is_followed || time >= 2_000, "it has not read yet");
        assert!(!is_followed || time < 17_000);
    }
}

#[test]
fn an_unconfirmed_leader_gets_no_promise_beyond_the_lifetime() {
    let mut standby = Replica::guarding(&guarded(1_000, 9, &[1, 2]));
    let promise = ms(LIFETIME + 1);
    assert_eq!(
        standby.hears(&Record {
            promise,
            ..record(2_000, 2, &[1])
        }),
        None
    );
}

#[test]
fn a_heartbeat_with_an_invalid_record_or_with_that_of_another_leader_is_ignored() {
    let real = guarded(1_000, 9, &[1]);
    let mut standby = Replica::guarding(&real);
    for forged in [
        record(u64::MAX, 9, &[1]),
        record(2_000, 8, &[1]),
        record(2_000, 9, &[9]),
    ] {
        let (round, entry, is_over) = (1, standby.entry(&forged), true);
        standby.handle(Input::Message(
            9,
            Message::Heartbeat {
                round,
                entry,
                is_over,
            },
        ));
        assert_eq!(standby.election.record(), Some(&real));
    }
}

/// Case 11. An answer would let both leaders count on this standby.
#[test]
fn a_standby_that_follows_a_claim_neither_answers_nor_replaces_the_old_leader() {
    let old = guarded(1_000, 9, &[1, 2]);
    let mut standby = Replica::guarding(&old);
    standby.at(400);
    assert!(
        standby.hears(&record(1_000, 2, &[3])).is_none(),
        "no greater token"
    );
    assert!(standby.hears(&record(2_000, 2, &[3])).is_some());
    assert_eq!(standby.hears(&old), None);
    standby.handle(Input::Message(9, Message::Ended));
    assert_eq!(standby.writes(), None);
}

/// Case 11.
#[test]
fn a_claim_extends_the_lease_of_shares_for_at_most_a_lifetime() {
    let mut world = World::with_lifetime(8, 8, ms(300_000));
    world.kill(world.leader());
    world.run(600);
    let standbys = world
        .value
        .clone()
        .expect("a record")
        .record
        .members
        .clone();
    let leader = world.leader();
    let is_unsure = |id: &u8| *id != leader && !standbys.contains(id);
    world.cut_off = world.replicas.keys().copied().filter(is_unsure).collect();
    let owned = |world: &World| {
        world
            .cut_off
            .iter()
            .map(|id| world.loads()[id])
            .sum::<usize>()
    };
    world.run(28_000);
    assert!(owned(&world) > 0);
    world.run(5_000);
    assert_eq!(owned(&world), 0);
}

/// Case 11. The shares of the dead leader are assigned to replicas whose read hangs. On a throttled register, it times out only after 2.2 s.
#[test]
fn a_replica_that_cannot_accept_another_share_keeps_the_lease_of_its_own() {
    let mut world = World::new(8, 64);
    world.throttle();
    world.kill(world.leader());
    world.run(1_500);
    (world.register_delay, world.is_endless) = (ms(10_000), true);
    let before = world.loads();
    world.run(3_700);
    assert!(before.iter().all(|(id, count)| world.loads()[id] >= *count));
}

/// A standby whose takeover the register refuses, after its leader has named these successors. Then replica 2 claims the lead.
fn refused_and_overtaken(successors: &[u8]) -> Replica {
    let (mut replica, old) = (Replica::new(), record(1_000, 9, &[1, 2, 3]));
    replica.finds(&old);
    replica.hears(&old);
    for id in successors {
        replica.handle(Input::Message(9, Message::Heir((*id).into())));
    }
    replica.at(550);
    assert!(replica.writes().is_some());
    replica.value = None;
    replica.done(Outcome::Unknown);
    for _ in 0..2 {
        assert!(replica.hears(&record(2_000, 2, &[1, 3])).is_some());
    }
    replica.at(700);
    replica
}

#[test]
fn the_loser_of_a_race_reads_the_winners_record_instead_of_repeating_its_refused_write() {
    for successors in [&[][..], &[2, 1]] {
        let (mut replica, new) = (refused_and_overtaken(successors), record(2_000, 2, &[1, 3]));
        replica.finds(&new);
        assert!(replica.hears(&new).expect("an answer").is_fit);
        assert_eq!(replica.writes(), None);
    }
}

/// Case 1.
#[test]
fn a_refused_takeover_stays_pending_if_a_read_refutes_the_claim() {
    let mut replica = refused_and_overtaken(&[]);
    let (version, old) = (Some("1".into()), record(1_000, 9, &[1, 2, 3]));
    let record = old.clone();
    assert!(replica.reads());
    replica.done(Outcome::Read(Some(
        VersionedRecord { version, record }.into(),
    )));
    assert!(replica.writes().is_some() && replica.hears(&old).is_none());
}

/// If a read made these replicas fit, every leader would hand over to a preferred replica that can only read.
#[test]
fn a_replica_that_may_be_unable_to_write_keeps_trying_under_the_next_leader() {
    for successors in [[1, 2], [3, 2]] {
        assert!(refused_and_overtaken(&successors).writes().is_some());
    }
    let mut old = Replica::leading(&[2]);
    old.value = None;
    old.run(0, 12_000, &[2]);
    old.at(13_000);
    assert!(old.hears(&record(1 << 40, 2, &[1])).is_some());
    old.done(Outcome::Unknown);
    old.at(14_000);
    assert!(old.writes().is_some());
}

/// Case 11. The share of a stopping replica is assigned to the follower just as its claim becomes too old.
#[test]
fn a_replica_whose_claim_has_expired_declines_a_share_at_once() {
    let mut world = World::with_lifetime(3, 6, ms(5_000));
    let (old, unsure) = (world.leader(), world.another());
    let next = 6 - old - unsure;
    world.cut_off.insert(unsure);
    world.tell(next, Input::SetPriority(1));
    while world.replicas[&unsure].leader() != Some(&next) {
        world.run(1);
    }
    world.run(4_998);
    assert_eq!(world.loads()[&unsure], 2);
    world.stop(old);
    world.run(50);
    assert_eq!(world.loads()[&next], 6);
    world.cut_off.clear();
    world.run(15_000);
    assert!(world.is_even(6), "{:?}", world.loads());
}

/// Case 11. The replica still acknowledges assignments, and its work would drain for 3 s.
#[test]
fn an_expired_claim_neither_adds_a_share_nor_extends_the_lease_of_a_draining_one() {
    let mut world = World::with_lifetime(3, 6, ms(5_000));
    let unsure = world.another();
    world.cut_off.insert(unsure);
    world.is_endless = true;
    world.tell(6 - world.leader() - unsure, Input::SetPriority(1));
    world.run(6_000);
    let all = serde_json::json!({ "token": [1_u64 << 40, 1], "count": 6, "hold": 0, "reported_at": 1, "shares": [0b11_1111] });
    let order = Message::Order(serde_json::from_value(all).expect("an order"));
    world.tell(unsure, Input::Message(world.leader(), order));
    world.run(1);
    assert_eq!(world.loads()[&unsure], 2);
    world.run(1_500);
    assert_eq!(world.loads()[&unsure], 0);
}

/// The first choice may be dead, and the shares expire after 2 s whatever the promise.
#[test]
fn a_follower_gives_way_to_the_leaders_first_choice_for_at_most_875_ms() {
    for (promise, wait) in [(200, 350), (2_000, 875)] {
        let mut replica = Replica::with(Settings {
            promise: ms(promise),
            ..Settings::default()
        });
        let old = record(1_000, 9, &[1, 2]);
        replica.finds(&old);
        replica.hears(&old);
        replica.handle(Input::Message(9, Message::Heir(2.into())));
        replica.at(500);
        replica.done(Outcome::Unknown);
        replica.at(499 + wait);
        assert_eq!(replica.writes(), None);
        replica.at(500 + wait);
        assert!(replica.writes().is_some());
    }
}
