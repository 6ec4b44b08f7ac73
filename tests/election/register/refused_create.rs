//! The register has no value, and does not let this replica create one.

use super::*;

fn creates(replica: &Replica) -> bool {
    matches!(replica.operation, Some((_, Action::Swap(None, _))))
}

/// When a replica begins a create in its first 20 s, if each one is refused or hangs.
fn times_of_creates(is_refused: bool) -> Vec<u64> {
    let (mut replica, mut times) = (Replica::new(), Vec::new());
    for time in (0..20_000).step_by(100) {
        replica.at(time);
        if replica.reads() {
            replica.done(Outcome::Read(None));
        }
        if creates(&replica) {
            times.push(time);
            match is_refused {
                true => replica.done(Outcome::Unknown),
                false => replica.operation = None,
            }
        }
    }
    times
}

#[test]
fn a_read_that_finds_no_value_resets_neither_the_backoff_nor_the_timeout() {
    let backoff = [0, 100, 200, 400, 800, 1_600, 3_200, 6_400, 11_400, 16_400];
    assert_eq!(times_of_creates(true), backoff);
    assert_eq!(times_of_creates(false), [0, 1_000, 3_000, 7_000, 15_000]);
}

#[test]
fn a_replica_finds_the_value_that_someone_else_has_created() {
    for can_lead in [true, false] {
        let mut replica = Replica::with(Settings {
            can_lead,
            ..Settings::default()
        });
        replica.done(Outcome::Read(None));
        assert!(creates(&replica));
        replica.done(Outcome::Unknown);
        replica.at(100);
        let created = record(1_000, 9, &[]);
        replica.finds(&created);
        assert!(replica.hears(&created).expect("an answer").is_fit);
    }
}

/// Case 9.
#[test]
fn a_leader_puts_its_deleted_record_into_the_value_that_someone_else_has_created() {
    let mut leader = Replica::leading(&[]);
    let token = leader.election.token();
    leader.value = None;
    leader.at(10_000);
    leader.done(Outcome::Conflict);
    for time in [10_100, 10_200] {
        leader.done(Outcome::Read(None));
        assert!(creates(&leader));
        leader.done(Outcome::Unknown);
        leader.at(time);
    }
    leader.finds(&record(0, None, &[]));
    leader.swapped();
    assert_eq!(leader.election.lease().map(|it| it.0), Some(token));
    assert_eq!(leader.election.outage_deadline(), None);
}
