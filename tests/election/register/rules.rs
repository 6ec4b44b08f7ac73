//! The basic rules, one by one. "Case N" refers to the proof in `src/guide/contributing/register_election.md`.

use super::*;

/// Cases 1 and 2.
#[test]
fn a_lease_ends_before_any_standby_may_take_over() {
    let mut leader = Replica::taking_over(&[2, 3]);
    leader.at(30);
    leader.swapped();
    assert_eq!(leader.lease(), Some(450), "since the write was sent");
    leader.at(130);
    leader.is_answered_by(2);
    assert_eq!(leader.lease(), Some(450), "3 may take over 500 ms after 0");
    leader.is_answered_by(3);
    assert_eq!(leader.lease(), Some(580));
}

/// Case 5.
#[test]
fn a_lease_ends_before_the_lifetime_of_its_last_write() {
    let mut leader = Replica::leading(&[]);
    leader.at(9_990);
    assert_eq!(leader.writes(), None);
    leader.at(10_010);
    let first = leader.writes().cloned().expect("it renews its record");
    leader.done(Outcome::Unknown);
    // The first write may have taken effect, and others count from then.
    leader.at(10_500);
    assert_eq!(leader.writes(), Some(&first));
    leader.swapped();
    leader.at(36_900);
    assert!(leader.lease().is_some());
    leader.at(37_010);
    assert_eq!(leader.lease(), None);
}

/// Case 3.
#[test]
fn while_a_change_of_the_standbys_is_undecided_the_old_and_the_new_ones_must_answer() {
    let mut leader = Replica::leading(&[2]);
    leader.handle(Input::Message(3, Message::Hello));
    leader.run(0, 1_200, &[2, 3]);
    assert_eq!(leader.writes().expect("it adds 3").members, [2, 3]);
    let end = leader.lease();
    leader.run(1_300, 2_000, &[2]);
    assert_eq!(
        (end, leader.lease()),
        (Some(1_650), None),
        "3 may be a standby already"
    );

    let mut leader = Replica::leading(&[2]);
    leader.run(0, 400, &[]);
    assert!(leader.writes().expect("it removes 2").members.is_empty());
    assert_eq!(leader.lease(), Some(450), "2 may still be a standby");
    leader.swapped();
    assert_eq!(leader.lease(), Some(850));
}

#[test]
fn a_replica_that_has_answered_for_a_while_becomes_a_standby() {
    let mut leader = Replica::leading(&[]);
    leader.handle(Input::Message(2, Message::Hello));
    leader.handle(Input::Message(3, Message::Hello));
    leader.run(0, 1_000, &[2]);
    assert_eq!(
        leader.writes(),
        None,
        "2 has answered for less than a second"
    );
    leader.run(1_100, 1_200, &[2]);
    assert_eq!(leader.writes().expect("it adds 2").members, [2]);
}

#[test]
fn a_standby_is_removed_after_three_heartbeats_without_an_answer() {
    let mut leader = Replica::leading(&[2]);
    leader.run(0, 0, &[2]);
    // The leader itself has paused, and sends one heartbeat.
    leader.now += Duration::from_millis(400);
    leader.handle(Input::SetPriority(0));
    assert_eq!(leader.writes(), None, "one heartbeat has no answer yet");

    let mut leader = Replica::leading(&[2]);
    leader.run(0, 400, &[2]);
    leader.at(710);
    assert_eq!(leader.writes(), None, "the third heartbeat needs time");
    leader.at(730);
    assert!(leader.writes().expect("it removes 2").members.is_empty());
}

/// Case 4.
#[test]
fn a_standby_that_was_removed_without_knowing_it_waits_for_the_lifetime() {
    let mut standby = Replica::new();
    standby.finds(&record(1_000, 9, &[1]));
    standby.at(PROMISE);
    assert!(standby.writes().is_some(), "it takes itself for a standby");
    let number = 2;
    standby.is_changed_to(&Record {
        number,
        ..record(1_000, 9, &[])
    });
    standby.done(Outcome::Conflict);
    standby.at(PROMISE + LIFETIME - 1);
    assert_eq!(standby.writes(), None);
    standby.at(PROMISE + LIFETIME);
    assert!(standby.writes().is_some());
}

/// Case 7.
#[test]
fn a_standby_that_died_while_it_waited_does_not_shorten_the_lease() {
    let mut leader = Replica::leading(&[2]);
    leader.run(0, 100, &[2]);
    leader.handle(Input::Message(2, Message::Ended));
    leader.run(200, 300, &[]);
    assert_eq!(leader.lease(), Some(750));

    let mut leader = Replica::leading(&[2]);
    leader.run(0, 500, &[]);
    leader.handle(Input::Message(2, Message::Ended));
    leader.run(600, 700, &[]);
    assert_eq!(leader.lease(), None, "2 may have taken over before it died");
}

/// Case 1.
#[test]
fn a_standby_takes_over_when_its_promise_has_ended() {
    let old = record(1_000, 9, &[1, 2]);
    let mut standby = Replica::new();
    standby.finds(&old);
    standby.at(100);
    assert!(standby.hears(&old).is_some());
    standby.at(599);
    assert_eq!(standby.writes(), None);
    // While the register is unavailable, the standby continues to answer.
    let value = standby.value.take();
    standby.at(610);
    assert!(standby.reads() && standby.hears(&old).is_some());
    standby.value = value;
    standby.at(3_000);
    let next = standby.writes().expect("it takes over");
    assert_eq!((next.leader, &next.members[..]), (Some(1), &[2][..]));
}

/// Case 5.
#[test]
fn a_replica_that_is_no_standby_takes_over_after_the_lifetime_of_the_record() {
    let mut outsider = Replica::new();
    outsider.finds(&record(1_000, 9, &[2]));
    outsider.at(LIFETIME - 1);
    assert_eq!(outsider.writes(), None);
    outsider.at(LIFETIME);
    let next = outsider.writes().expect("it takes over");
    assert_eq!((next.leader, &next.members[..]), (Some(1), &[][..]));
}

/// Case 2.
#[test]
fn a_standby_that_learns_of_a_new_leader_waits_as_long_as_that_leader_says() {
    let mut standby = Replica::new();
    standby.finds(&record(1_000, 9, &[1]));
    standby.at(400);
    // A rolling update has brought another promise.
    let slow = Record {
        promise: Duration::from_millis(800),
        ..record(2_000, 2, &[1])
    };
    standby.is_changed_to(&slow);
    standby.handle(Input::Message(9, Message::Ended));
    standby.done(Outcome::Conflict);
    standby.at(1_199);
    assert_eq!(standby.writes(), None);
    standby.at(1_200);
    assert!(standby.writes().is_some());
}

/// Case 1.
#[test]
fn a_replica_that_may_have_taken_over_answers_no_heartbeat() {
    let old = record(1_000, 9, &[1]);
    let mut standby = Replica::new();
    standby.finds(&old);
    standby.at(500);
    assert!(standby.writes().is_some());
    assert_eq!(standby.hears(&old), None);
    // The outcome becomes known: another replica was first.
    let winner = record(2_000, 2, &[1]);
    standby.is_changed_to(&winner);
    standby.done(Outcome::Conflict);
    assert!(standby.hears(&winner).is_some());
}

#[test]
fn a_leader_with_an_older_token_gets_no_answer() {
    let mut standby = Replica::new();
    standby.finds(&record(2_000, 2, &[1]));
    assert_eq!(standby.hears(&record(1_000, 9, &[1])), None);
    assert!(standby.hears(&record(2_000, 2, &[1])).is_some());
}

#[test]
fn one_of_several_that_take_over_wins_and_the_others_follow_it() {
    let mut standby = Replica::taking_over(&[2]);
    let winner = record(1_200, 2, &[1]);
    standby.is_changed_to(&winner);
    standby.done(Outcome::Conflict);
    assert!(standby.hears(&winner).is_some());
    assert!(!standby.election.leads());
}

#[test]
fn a_write_of_unknown_outcome_is_repeated_until_the_outcome_is_known() {
    let mut standby = Replica::taking_over(&[2]);
    let first = standby.operation.clone().expect("it takes over").1;
    standby.done(Outcome::Unknown);
    standby.at(1_000);
    let second = standby.operation.clone().expect("it tries again").1;
    assert_eq!(first, second);
    // The first write had taken effect.
    let Action::Swap(_, own) = first else {
        unreachable!("it writes")
    };
    standby.is_changed_to(&own);
    standby.done(Outcome::Conflict);
    assert!(standby.election.leads());
    assert_eq!(standby.lease(), None, "450 ms after the first try are over");
}

#[test]
fn a_leader_shows_in_the_register_that_it_lives() {
    let mut leader = Replica::leading(&[]);
    let before = leader.election.record().expect("it leads").clone();
    leader.at(LIFETIME / 3 + 100);
    let next = leader.writes().expect("a third of the lifetime is over");
    assert_eq!((next.token, next.number), (before.token, before.number + 1));
}

/// Case 8.
#[test]
fn a_replica_that_finds_no_value_creates_one_and_waits_for_its_lifetime() {
    let mut replica = Replica::new();
    replica.done(Outcome::Read(None));
    let first = replica.writes().cloned().expect("it creates the value");
    assert_eq!((first.leader, first.is_free), (None, false));
    replica.is_changed_to(&first);
    replica.swapped();
    replica.at(LIFETIME - 1);
    assert_eq!(replica.writes(), None);
    replica.at(LIFETIME);
    assert_eq!(replica.writes().expect("it leads").leader, Some(1));

    let mut replica = Replica::new();
    let is_free = true;
    replica.finds(&Record { is_free, ..first });
    assert_eq!(replica.writes().expect("it leads at once").leader, Some(1));
}

/// Case 9.
#[test]
fn an_old_copy_of_the_record_gives_no_rights() {
    let mut standby = Replica::new();
    standby.finds(&record(2_000, 2, &[]));
    standby.is_changed_to(&record(1_000, 9, &[1]));
    standby.at(LIFETIME - 1);
    assert_eq!(standby.writes(), None);
}

/// Case 9.
#[test]
fn a_leader_repairs_the_register_only_while_its_lease_runs() {
    for has_lease in [true, false] {
        let mut leader = Replica::leading(&[2]);
        leader.run(0, 9_900, &[2]);
        leader.at(10_010);
        assert!(leader.writes().is_some(), "it renews its record");
        if has_lease {
            leader.is_answered_by(2);
        } else {
            leader.at(10_900);
        }
        leader.is_changed_to(&record(1_000, 9, &[3]));
        leader.done(Outcome::Conflict);
        let own = leader.writes().filter(|record| record.leader == Some(1));
        assert_eq!(own.is_some(), has_lease);
        assert_eq!(leader.election.leads(), has_lease);
    }
}

/// Case 12.
#[test]
fn tokens_grow_with_every_lease_and_with_the_date() {
    let mut leader = Replica::leading(&[2]);
    let (first, _) = leader.election.lease().expect("it has a lease");
    assert!(first > 1_000);
    leader.run(0, 600, &[]);
    assert_eq!(leader.lease(), None);
    leader.run(700, 800, &[2]);
    let (second, _) = leader.election.lease().expect("it has another lease");
    assert!(second > first);

    let date = 1_000_000;
    let mut replica = Replica::with(Settings {
        date,
        ..Settings::default()
    });
    replica.at(500);
    replica.finds(&Record {
        is_free: true,
        ..record(0, None, &[])
    });
    assert!(replica.writes().expect("it leads at once").token >= date + 256);
}

/// Case 6. Scaling down and draining a machine stop several replicas, one shortly after the other.
#[test]
fn a_leader_that_stops_hands_over_to_the_youngest_replica_that_stays() {
    let mut leader = Replica::leading(&[2, 3, 4]);
    leader.at(100);
    for (id, age) in [(2, 60_000), (3, 1_000), (4, 0)] {
        leader.is_answered(id, age, false);
    }
    leader.handle(Input::Stop);
    assert!(!leader.election.is_draining() && leader.lease().is_some());
    leader.at(200);
    leader.is_answered(4, 0, true);
    leader.at(350);
    assert!(leader.election.is_draining() && leader.lease().is_some());
    leader.handle(Input::WorkDone);
    assert_eq!(leader.lease(), None);
    let is_successor = [2, 3, 4].map(|id| leader.last_heartbeat(id).expect("a heartbeat").1);
    assert_eq!(is_successor, [false, true, false]);
    leader.run(400, 600, &[2, 3]);
    assert_eq!(leader.lease(), None, "it has given up its lease for good");
    assert!(!leader.election.is_done());
    leader.is_changed_to(&record(5_000, 3, &[2]));
    leader.done(Outcome::Conflict);
    assert!(leader.election.is_done());

    let mut alone = Replica::leading(&[]);
    alone.handle(Input::Stop);
    alone.handle(Input::WorkDone);
    assert!(alone.writes().expect("it says that nobody leads").is_free);
    alone.swapped();
    assert!(alone.election.is_done());
}

/// This holds without shares, too.
#[test]
fn a_leader_that_stops_has_the_whole_drain_timeout_for_its_work() {
    let drain = Settings::default().drain_timeout.as_millis() as u64;
    let mut leader = Replica::leading(&[2]);
    leader.run(100, 300, &[2]);
    leader.handle(Input::Stop);
    leader.run(400, drain, &[2]);
    assert!(leader.election.is_draining() && leader.lease().is_some());
    leader.run(drain + 100, drain + 1_000, &[2]);
    assert_eq!(leader.lease(), None, "the work has had its time");
}

#[test]
fn a_standby_that_stops_is_needed_until_the_register_no_longer_lists_it() {
    let old = record(1_000, 9, &[1]);
    let mut standby = Replica::new();
    standby.finds(&old);
    standby.handle(Input::Stop);
    assert!(standby.hears(&old).expect("it answers").is_leaving);
    assert!(!standby.election.is_done());
    // The leader dies. Another standby would take over first.
    standby.at(699);
    assert_eq!(standby.writes(), None);
    standby.at(700);
    assert!(standby.writes().expect("it says that nobody leads").is_free);

    let mut standby = Replica::new();
    standby.finds(&old);
    standby.handle(Input::Stop);
    let number = 2;
    standby.hears(&Record {
        number,
        ..record(1_000, 9, &[])
    });
    assert!(standby.election.is_done());
}

/// The register is away, so the leader's record has become too old for a lease. The leader still sends heartbeats.
#[test]
fn a_leader_that_cannot_renew_its_record_leads_nobody() {
    let old = record(1_000, 9, &[1]);
    let mut standby = Replica::new();
    standby.finds(&old);
    standby.value = None;
    for time in (100..27_000).step_by(100) {
        standby.at(time);
        standby.hears(&old).expect("it answers");
        assert_eq!(standby.election.leader(), Some(&9), "after {time} ms");
    }
    assert!(!standby.reads());
    standby.at(27_000);
    standby.hears(&old).expect("it still waits");
    assert_eq!(standby.election.leader(), None);
    assert!(standby.reads(), "it asks why");

    let number = 2;
    let renewed = Record { number, ..old };
    standby.hears(&renewed).expect("the register is back");
    assert_eq!(standby.election.leader(), Some(&9));
}

/// Without this line, the operator would look for a fault of the network or of the register.
#[test]
fn a_leader_that_was_suspended_logs_for_how_long() {
    let (traced, _listening) = support::traces::listen(Level::WARN);
    let mut leader = Replica::leading(&[2]);
    leader.run(100, 1_000, &[2]);
    // The replica's next event was due after 25 ms.
    leader.now += Duration::from_millis(2_025);
    leader.handle(Input::SetFit(true));
    let reason = "stepped down: this node stalled for 2s ";
    assert_eq!(traced.count(reason), 1, "{:#?}", traced.lines());

    // The other replica is silent.
    let mut leader = Replica::leading(&[2]);
    leader.at(2_000);
    assert_eq!(leader.lease(), None);
    assert_eq!(traced.count("stepped down"), 1, "{:#?}", traced.lines());
}
