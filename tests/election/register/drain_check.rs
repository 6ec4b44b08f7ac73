//! On a slow register, a read replaces the last renewal before the drain timeout.

use super::*;
use crate::cluster::ms;

/// An unfit leader whose write at 2 s has taken 0.7 s. It is now 4 s, and the drain times out at 5.4 s.
fn checking() -> Replica {
    let mut leader = Replica::with(Settings {
        drain_timeout: ms(2_700),
        ..Settings::default()
    });
    leader.handle(Input::Message(9, Message::Ended));
    leader.finds(&record(1_000, 9, &[1, 2]));
    leader.value = None;
    leader.swapped();
    leader.run(0, 2_000, &[2]);
    leader.handle(Input::SetFit(false));
    leader.run(2_100, 2_700, &[2]);
    leader.swapped();
    leader.run(2_700, 3_900, &[2]);
    assert_eq!(leader.operation, None);
    leader.run(4_000, 4_000, &[2]);
    assert!(leader.election.is_draining() && leader.reads());
    leader
}

fn answer_read(leader: &mut Replica) {
    assert!(leader.reads(), "{:?}", leader.operation);
    let record = leader.election.record().expect("it leads").clone();
    let version = Some(leader.versions.to_string().into());
    let value = Arc::new(VersionedRecord { version, record });
    leader.done(Outcome::Read(Some(value)));
}

/// An outage of writes only looks the same, so the leader releases its lease into it.
#[test]
fn one_successful_read_is_enough() {
    let mut leader = checking();
    answer_read(&mut leader);
    leader.run(4_100, 5_300, &[2]);
    assert!(leader.operation.is_none() && leader.lease().is_some());
    leader.at(5_400);
    assert_eq!(leader.lease(), None);
}

#[test]
fn a_read_in_flight_does_not_delay_the_release_beyond_the_drain_timeout() {
    let mut leader = checking();
    leader.handle(Input::WorkDone);
    leader.run(4_100, 5_300, &[2]);
    assert!(leader.lease().is_some());
    leader.at(5_400);
    assert_eq!(leader.lease(), None);
}

#[test]
fn the_leader_stays_if_its_reads_fail_and_repeats_them_until_the_register_is_back() {
    for has_finished in [false, true] {
        let mut leader = checking();
        let (token, mut reads) = (leader.election.token(), 0);
        leader.handle(Input::SetFit(true));
        if has_finished {
            leader.handle(Input::WorkDone);
        }
        for time in (4_000..8_000).step_by(10) {
            leader.run(time, time, &[2]);
            if leader.reads() {
                reads += 1;
                leader.done(Outcome::Unknown);
            }
        }
        assert!((15..30).contains(&reads), "{reads}");
        assert_eq!(leader.election.lease().map(|it| it.0), Some(token + 1));
        leader.run(8_000, 8_600, &[2]);
        answer_read(&mut leader);
        assert_eq!(leader.election.outage_deadline(), None);
    }
}

#[test]
fn a_single_failed_read_does_not_call_the_handover_off() {
    let mut leader = checking();
    leader.done(Outcome::Unknown);
    leader.handle(Input::WorkDone);
    leader.run(4_100, 4_800, &[2]);
    assert!(leader.election.is_draining());
    answer_read(&mut leader);
    assert_eq!(leader.lease(), None);
}
