//! Another program on the same Lease. Its writes keep the token and the number of the last record.

use super::*;

/// A free record that another program has left in the Lease.
fn released(token: u64) -> Record<u8> {
    let mut record = record(token, None, &[]);
    (record.is_free, record.number) = (true, token.min(1));
    record.more.insert("others".into(), "true".into());
    record
}

fn held(token: u64) -> Record<u8> {
    let mut record = released(token);
    (record.is_free, record.lifetime) = (false, Duration::from_secs(16));
    record.more.insert("holder".into(), "go".into());
    record
}

/// Case 13.
#[test]
fn each_renewal_of_another_program_restarts_the_wait() {
    // The token 0 stands for a Lease without a record.
    for token in [0, 1_000] {
        let mut replica = Replica::new();
        replica.finds(&held(token));
        replica.at(10_000);
        replica.is_changed_to(&held(token));
        replica.at(26_000);
        assert_eq!(replica.writes(), None);
        replica.at(26_500);
        let written = replica.writes().unwrap();
        assert!(written.leader == Some(1) && !written.more.contains_key("holder"));
    }
}

/// Case 15.
#[test]
fn a_released_lease_is_taken_at_the_next_read_and_renewed_twice_as_often() {
    for token in [0, 1_000] {
        let mut replica = Replica::new();
        replica.finds(&released(token));
        replica.is_changed_to(&held(token));
        replica.done(Outcome::Conflict);
        replica.is_changed_to(&held(token));
        replica.at(500);
        replica.is_changed_to(&released(token));
        replica.at(2_500);
        assert_eq!(replica.writes().unwrap().lifetime.as_secs(), 15);
        replica.swapped();
        replica.at(7_500);
        assert!(replica.writes().is_some() && replica.lease().is_some());
    }
}

/// Case 14.
#[test]
fn a_leader_yields_to_a_program_that_has_taken_the_lease_too_early() {
    let mut replica = Replica::leading(&[]);
    replica.at(10_000);
    replica.is_changed_to(&held(0));
    replica.done(Outcome::Conflict);
    assert_eq!((replica.lease(), replica.writes()), (None, None));
}

#[test]
fn a_late_heartbeat_with_a_fallen_token_overwrites_no_holder() {
    let mut replica = Replica::new();
    replica.finds(&record(2_000, 8, &[]));
    let fallen = record(1_000, 9, &[]);
    replica.is_changed_to(&fallen);
    replica.at(500);
    replica.hears(&fallen);
    assert!(replica.writes().is_some());
    replica.is_changed_to(&held(1_000));
    replica.done(Outcome::Conflict);
    assert_eq!(replica.writes(), None);
}

/// Case 14.
#[test]
fn a_lease_ends_before_the_shorter_lifetime() {
    let mut replica = Replica::new();
    replica.finds(&released(1_000));
    replica.swapped();
    replica.at(13_400);
    assert_eq!(replica.lease(), Some(13_500));
}

/// Case 9.
#[test]
fn an_old_copy_with_a_shorter_lifetime_does_not_shorten_the_wait() {
    let mut shared = record(1_000, 8, &[]);
    shared.lifetime /= 2;
    for copy in [held(0), shared] {
        let mut replica = Replica::new();
        // This leader may be cut off, and then has a lease for 27 s.
        replica.finds(&record(2_000, 9, &[]));
        replica.is_changed_to(&copy);
        replica.at(LIFETIME);
        assert_eq!(replica.writes(), None);
        replica.at(LIFETIME + PROMISE);
        assert!(replica.writes().is_some());
    }
}
