//! The register loses its value while replicas run, and dates may be wrong.

use super::*;

impl Replica {
    /// The replica's read finds no value, so it creates one. Returns that record.
    fn finds_nothing(&mut self) -> Record<u8> {
        self.done(Outcome::Read(None));
        let first = self.writes().cloned().expect("it creates the value");
        self.is_changed_to(&first);
        self.swapped();
        first
    }
}

/// The version in S3 is a digest of the value. A replica that has missed a leader in between would go on counting.
#[test]
fn no_first_record_equals_an_earlier_one() {
    let mut replica = Replica::new();
    let first = replica.finds_nothing();
    replica.value = None;
    replica.at(PROMISE);
    assert_ne!(replica.finds_nothing(), first);
}

/// Case 8. An older release always creates the same bytes.
#[test]
fn nobody_counts_the_time_on_a_record_that_can_come_back() {
    let mut plain = Replica::new().finds_nothing();
    plain.more.clear();
    let mut replica = Replica::new();
    replica.finds(&plain);
    let unique = replica.writes().cloned().expect("it replaces the record");
    assert!(unique != plain && unique.leader.is_none() && !unique.is_free);
    replica.at(400);
    replica.is_changed_to(&unique);
    replica.swapped();
    replica.at(LIFETIME + 399);
    assert_eq!(replica.writes(), None);
    replica.at(LIFETIME + 400);
    assert_eq!(replica.writes().expect("it leads").leader, Some(1));
}

/// Case 6.
#[test]
fn a_successor_does_not_replace_another_leader_with_the_same_token() {
    let old = record(1_000, 9, &[]);
    let mut successor = Replica::new();
    successor.finds(&old);
    successor.hears_that(&old, true);
    assert!(successor.writes().is_some());
    // The value was deleted, and the date of 8 gave it the same token.
    successor.is_changed_to(&Record {
        number: 2,
        ..record(1_000, 8, &[])
    });
    successor.done(Outcome::Conflict);
    successor.at(LIFETIME - 1);
    assert_eq!(successor.writes(), None);
}

/// Case 9. The leader is cut off from the register, and knows nothing of the deletion.
#[test]
fn heartbeats_do_not_bring_back_a_record_that_the_register_has_lost() {
    let lost = record(1_000, 9, &[1]);
    let mut standby = Replica::new();
    standby.finds(&lost);
    standby.value = None;
    standby.at(PROMISE);
    standby.finds_nothing();
    for time in (600..=LIFETIME + PROMISE).step_by(100) {
        assert_eq!(standby.writes(), None);
        standby.at(time);
        standby.hears(&lost);
    }
    assert_eq!(standby.writes().expect("it takes over").leader, Some(1));
}

#[test]
fn tokens_follow_a_date_that_was_corrected_after_the_start() {
    let mut replica = Replica::new();
    replica.finds_nothing();
    replica.at(LIFETIME - 1_000);
    replica.election.set_date(replica.now, 1_000_000);
    replica.at(LIFETIME);
    assert_eq!(replica.writes().expect("it leads").token, 1_000_512);
}

/// Case 12. After a deletion, the new leader's token came from a date that was behind that of the last leader.
#[test]
fn a_leader_whose_token_has_fallen_learns_of_it_and_takes_a_greater_one() {
    let mut leader = Replica::leading(&[]);
    let fallen = leader.election.record().expect("it leads").clone();

    let mut other = Replica::new();
    other.finds(&record(50_000, 9, &[]));
    let fallen = Record {
        leader: Some(8),
        ..fallen
    };
    other.is_changed_to(&fallen);
    other.at(PROMISE);
    assert_eq!(other.hears(&fallen), None);
    let told = other.writes().cloned().expect("it tells the leader");
    assert_eq!(told.leader, Some(8));

    leader.at(LIFETIME / 3);
    leader.is_changed_to(&Record {
        leader: Some(1),
        ..told
    });
    leader.done(Outcome::Conflict);
    leader.swapped();
    leader.handle(Input::WorkDone);
    leader.swapped();
    assert!(leader.election.lease().expect("it leads again").0 > 50_016);
}
