use std::time::Instant;

use super::*;
use crate::register_election::{Election, Input, Outcome, Record, VersionedRecord};

/// Gives the replica an assignment, and returns its shares, each with whether its work must finish. The assignment confirms the ack of
/// the time `last_ack`, in milliseconds.
fn apply(
    replica: &mut Election<u8>,
    now: Instant,
    token: AssignmentId,
    last_ack: u64,
    shares: &[u32],
) -> Vec<(u32, bool)> {
    let assignment = Assignment {
        token,
        count: 4,
        hold: 2_000_000,
        acked_at: Some(last_ack * 1_000),
        shares: Some(shares.iter().copied().collect()),
    };
    replica.handle(now, Input::Message(1, Message::Order(Box::new(assignment))));
    replica.shares().map(|it| (it.0, it.3)).collect()
}

/// A replica with four shares that has read a record in which replica 1 leads.
fn follower(start: Instant) -> Election<u8> {
    let settings = Settings {
        shares: 4,
        ..Settings::default()
    };
    let mut replica = Election::new(2, settings, start);
    let mut record = Record::first(false, settings.lifetime);
    // A record that lists the replica admits it at once.
    (record.leader, record.members) = (Some(1), vec![2]);
    let version = Some("1".into());
    replica.handle_timeout(start);
    let found = Outcome::Read(Some(VersionedRecord { version, record }.into()));
    replica.handle(start, Input::Done(1, found));
    replica
}

#[test]
fn late_and_repeated_assignments_give_nothing_back() {
    let start = Instant::now();
    let at = |millis| start + Duration::from_millis(millis);
    let mut replica = follower(start);
    let shares = apply(&mut replica, at(0), (2, 1), 0, &[0, 1]);
    assert_eq!(shares, [(0, false), (1, false)]);
    let shares = apply(&mut replica, at(100), (2, 2), 0, &[0]);
    assert_eq!(shares, [(0, false), (1, true)]);
    // 90 % of the time for which the leader waits, from the sending of the ack.
    assert!(replica.shares().all(|it| it.2 == at(1_800)));
    // The work may have finished already, so it cannot go on with this token.
    let shares = apply(&mut replica, at(200), (2, 3), 100, &[0, 1]);
    assert_eq!(shares, [(0, false), (1, true)]);

    // The leader may have heard of it, and others may own these shares by now.
    let done = replica.shares().map(|it| (it.0, it.1)).collect();
    replica.handle(at(300), Input::SharesDone(done));
    for late in [(2, 3), (2, 2), (2, 3), (1, 9), (2, 3)] {
        assert_eq!(apply(&mut replica, at(300), late, 200, &[0, 1]), []);
    }

    // The lease ends after 2.1 s. An assignment that extends it comes too late.
    let shares = apply(&mut replica, at(400), (2, 4), 300, &[2]);
    assert_eq!(shares, [(2, false)]);
    assert_eq!(apply(&mut replica, at(2_150), (2, 4), 400, &[2]), []);
    // This assignment was under way for longer than the lease that it gives.
    assert_eq!(apply(&mut replica, at(5_000), (2, 5), 2_150, &[3]), []);
    // This one confirms an ack that was never sent, and the next one lists a share that does not exist.
    assert_eq!(apply(&mut replica, at(5_100), (2, 6), 9_000, &[3]), []);
    assert_eq!(
        apply(&mut replica, at(5_200), (2, 7), 5_000, &[3, 4]),
        [(3, false)]
    );
}

#[test]
fn a_repeated_assignment_gives_nothing_back_after_a_long_silence() {
    let start = Instant::now();
    let at = |millis| start + Duration::from_millis(millis);
    let mut replica = follower(start);
    assert_eq!(apply(&mut replica, at(0), (2, 1), 0, &[0]), [(0, false)]);
    // The leader is silent for the whole `hold`. The lease ends, and an ack reports that the share is free to move.
    replica.handle_timeout(at(2_000));
    assert_eq!(replica.shares().count(), 0);
    // Both assignments confirm that ack and give a lease, but only the new one may return the share (case 16).
    assert_eq!(apply(&mut replica, at(2_100), (2, 1), 2_000, &[0]), []);
    let shares = apply(&mut replica, at(2_200), (2, 2), 2_000, &[0]);
    assert_eq!(shares, [(0, false)]);
}

#[test]
fn tokens_grow_even_if_a_leader_has_used_up_its_sequence_numbers() {
    let (origin, settings) = (Instant::now(), Settings::default());
    let mut now = Timestamp::new(origin, origin);
    let mut state = ShareState::<u8>::new(1, now);
    let (mut token, mut last, mut owners) = (1, 0, 0);
    for _ in 0..100 {
        now = now + nanos(settings.promise) / 5;
        let lead = Lead {
            token,
            record_token: 1,
            lease_end: None,
            is_overloaded: false,
            followers: Vec::new(),
        };
        state.expire(now);
        state.step(now, &settings, &1, true, Some(lead));
        token += u64::from(state.needs_token());
        let owned: Vec<(u32, u64)> = state.owned().map(|it| (it.0, it.1)).collect();
        for (_, owned) in &owned {
            assert!(*owned > last, "{owned} after {last}");
            (last, owners) = (*owned, owners + 1);
        }
        state.release(&owned);
        if let Some(mut assignor) = state.assignor.take() {
            if token == 1 && assignor.number > 1 {
                assignor.number = assignor.number.max((1 << SEQUENCE_BITS) - 2);
            }
            state.assignor.activate(assignor);
        }
    }
    assert!(token > 1 && owners > 10, "{token}, {owners}");
}
