//! Rules that matter only when two rare events meet.

use super::world::World;
use super::*;
use crate::cluster::ms;

/// Case 3. The promise has grown, and the newcomer has answered only the shorter one.
#[test]
fn a_new_standby_is_added_only_when_its_promise_covers_the_running_lease() {
    let mut leader = Replica::leading(&[]);
    leader.handle(Input::Message(2, Message::Hello));
    leader.run(0, 900, &[2]);
    leader.election.set_min_promise(Duration::from_secs(4));
    leader.at(1_110);
    assert_eq!((leader.lease(), leader.writes()), (Some(4_600), None));
    leader.is_answered_by(2);
    leader.at(1_130);
    assert_eq!(leader.writes().expect("it adds 2").members, [2]);
}

/// Case 2. After a deletion another leader can have the same token, and after a failed handover the same leader has another token.
#[test]
fn a_leader_is_new_if_its_id_or_its_token_differs() {
    for (token, leader) in [(1_000, 8), (2_000, 9)] {
        let mut standby = Replica::new();
        standby.finds(&record(1_000, 9, &[1]));
        standby.is_changed_to(&Record {
            number: 2,
            ..record(token, leader, &[1])
        });
        standby.at(2 * PROMISE - 1);
        assert_eq!(standby.writes(), None);
        standby.at(2 * PROMISE);
        assert!(standby.writes().is_some());
    }
}

/// Case 9.
#[test]
fn a_backup_does_not_make_a_former_leader_lead_again() {
    let mut replica = Replica::leading(&[]);
    let backup = replica.election.record().expect("it leads").clone();
    replica.at(LIFETIME / 3);
    replica.is_changed_to(&record(50_000, 2, &[]));
    replica.done(Outcome::Conflict);
    replica.is_changed_to(&backup);
    replica.at(LIFETIME / 3 + LIFETIME);
    assert!(!replica.election.leads() && replica.writes().is_none());
}

/// Case 12. The next leader starts above these 16 tokens.
#[test]
fn a_leader_that_has_used_up_its_tokens_gets_no_lease_before_it_has_written_a_new_one() {
    let mut leader = Replica::leading(&[]);
    let first = leader.election.token();
    for _ in 0..16 {
        assert!(leader.lease().is_some());
        leader.handle(Input::LeaseSeenToEnd);
    }
    assert_eq!(leader.lease(), None);
    leader.swapped();
    assert!(leader.election.lease().expect("it leads again").0 > first + 16);
}

#[test]
fn an_operation_without_an_answer_is_repeated() {
    let mut replica = Replica::taking_over(&[]);
    let (number, first) = replica.operation.take().expect("it takes over");
    replica.at(999);
    assert_eq!(replica.operation, None);
    replica.at(1_000);
    assert_eq!(replica.operation, Some((number + 1, first)));
    // The timeout has doubled.
    replica.operation = None;
    replica.at(2_999);
    assert_eq!(replica.operation, None);
}

#[test]
fn a_delayed_answer_does_not_replace_a_newer_one() {
    let mut leader = Replica::leading(&[2]);
    leader.run(0, 1_000, &[2]);
    let standing = Standing {
        is_fit: true,
        ..Standing::default()
    };
    leader.handle(Input::Message(2, Message::Answer { round: 2, standing }));
    leader.at(1_090);
    assert_eq!(leader.writes(), None, "2 is not silent");
}

#[test]
fn a_repeated_heartbeat_extends_no_promise() {
    let old = record(1_000, 9, &[1]);
    let mut standby = Replica::new();
    standby.finds(&old);
    standby.hears(&old);
    standby.at(400);
    standby.round -= 1;
    assert_eq!(standby.hears(&old), None);
    standby.at(PROMISE);
    assert!(standby.writes().is_some());
}

#[test]
fn a_leader_forgets_a_silent_follower_but_not_a_standby_that_it_cannot_remove() {
    let mut leader = Replica::leading(&[2]);
    leader.handle(Input::Message(3, Message::Hello));
    leader.run(0, 200, &[2, 3]);
    assert_eq!(leader.election.followers().count(), 2);
    leader.at(3_500);
    assert_eq!(leader.election.followers().count(), 0);
    leader.sent.clear();
    leader.at(3_600);
    assert_eq!(
        [2, 3].map(|id| leader.last_heartbeat(id).is_some()),
        [true, false]
    );
}

#[test]
fn a_replica_that_has_exited_is_never_the_successor() {
    let mut leader = Replica::leading(&[2, 3]);
    leader.at(100);
    leader.is_answered(2, 0, false);
    leader.is_answered(3, 9, false);
    leader.handle(Input::Message(2, Message::Ended));
    leader.handle(Input::Resign);
    leader.handle(Input::WorkDone);
    assert!(leader.last_heartbeat(3).expect("a heartbeat").1);
}

/// Case 11. Replica 2 is a standby, and 7 is not.
#[test]
fn only_a_standby_of_an_overdue_leader_is_followed_before_a_read() {
    let old = record(1_000, 9, &[2]);
    for (sender, time, is_free, is_followed) in [
        (2, 300, false, true),
        (2, 250, false, false),
        (7, 300, false, false),
        (2, 300, true, false),
    ] {
        let mut replica = Replica::new();
        replica.finds(&old);
        replica.hears(&old);
        replica.handle(Input::Message(7, Message::Heir(7.into())));
        replica.at(time);
        let answer = replica.hears(&Record {
            is_free,
            ..record(2_000, sender, &[])
        });
        assert_eq!(answer.is_some(), is_followed, "{sender} after {time} ms");
    }
}

#[test]
fn extreme_records_count_as_no_value_and_extreme_settings_overflow_nothing() {
    let valid = record(1_000, 9, &[1]);
    for invalid in [
        Record {
            token: u64::MAX,
            ..valid.clone()
        },
        Record {
            number: u64::MAX,
            ..valid.clone()
        },
        Record {
            promise: Duration::MAX,
            ..valid.clone()
        },
        Record {
            lifetime: Duration::MAX,
            ..valid
        },
    ] {
        let mut replica = Replica::new();
        replica.finds(&invalid);
        assert!(
            matches!(replica.operation, Some((_, Action::Swap(None, _)))),
            "{invalid:?}"
        );
    }
    let (promise, lifetime) = (Duration::MAX, Duration::MAX);
    let (date, shares, clock_drift) = (u64::MAX, u32::MAX, u8::MAX);
    let mut replica = Replica::with(Settings {
        promise,
        lifetime,
        date,
        shares,
        clock_drift,
        ..Settings::default()
    });
    replica.election.set_date(replica.now, u64::MAX);
    replica.finds(&Record {
        is_free: true,
        ..record(0, None, &[])
    });
    replica.swapped();
    assert!(replica.lease().is_some());
}

/// After a deletion, the real leader may have a smaller token than the last one, and other secrets.
#[test]
fn the_secrets_of_an_older_record_are_added_to_the_known_ones() {
    let with_secret = |token: u64, secret: &str| {
        let mut record = record(token, 9, &[]);
        record
            .more
            .insert("words".into(), format!("\"{token:x} 0 {secret}\""));
        record
    };
    let mut replica = Replica::new();
    replica.finds(&with_secret(2_000, "a"));
    replica.is_changed_to(&with_secret(1_000, "b"));
    replica.at(20_000);
    assert_eq!(replica.election.secrets(), [0xb, 0xa]);
}

/// Case 17.
#[test]
fn a_draining_share_ends_with_the_lease_and_keeps_its_stopping_owner_running_until_then() {
    let mut world = World::new(2, 2);
    world.is_endless = true;
    let owner = world.another();
    world.stop(owner);
    world.run(200);
    world.lost = (Duration::MAX, |it| {
        matches!(it, Message::Order(_) | Message::Report(_))
    });
    world.run(1_000);
    let (_, _, end, is_draining) = world.replicas[&owner].shares().next().expect("a share");
    assert!(is_draining && end <= world.start + world.now + ms(800));
    world.run(1_000);
    assert!(!world.replicas.contains_key(&owner));
}

/// Case 2. The first lease counts from the sending of the write.
#[test]
fn a_slow_takeover_begins_no_lease_that_would_end_before_the_first_answer() {
    for (written_at, lease) in [(420, Some(450)), (449, None)] {
        let mut leader = Replica::taking_over(&[2]);
        leader.at(written_at);
        leader.swapped();
        assert_eq!(leader.lease(), lease);
        let token = leader.election.token();
        leader.at(written_at + 8);
        leader.is_answered_by(2);
        assert_eq!(leader.lease(), Some(u128::from(written_at) + 450));
        assert_eq!(leader.election.token(), token);
    }
}
