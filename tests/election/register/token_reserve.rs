//! Each renewal refills the 16 tokens that a leader can use without the register, and the next leader starts above them (case 12).

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use support::seeds::seeds;

use super::world::World;
use super::*;
use crate::cluster::ms;

/// A leader refills its tokens from this renewal on, in seconds since its takeover.
const LATER: u64 = 310;

/// A leader that has used 16 tokens, and has just sent the renewal that is due at this second.
fn renewing(second: u64) -> Replica {
    let mut leader = Replica::leading(&[]);
    (0..15).for_each(|_| leader.handle(Input::LeaseSeenToEnd));
    for earlier in (10..second).step_by(10) {
        leader.at(earlier * 1_000);
        leader.swapped();
    }
    leader.at(second * 1_000);
    leader
}

/// How many further leases the leader gets without the register.
fn reserve(leader: &mut Replica) -> usize {
    let gets_lease = |_: &u8| {
        leader.handle(Input::LeaseSeenToEnd);
        leader.lease().is_some()
    };
    (0..100).take_while(gets_lease).count()
}

#[test]
fn a_renewal_refills_the_tokens_without_interrupting_the_work() {
    let mut leader = renewing(LATER);
    let token = leader.election.token();
    leader.swapped();
    assert_eq!(leader.election.lease().map(|it| it.0), Some(token));
    assert!(!leader.election.is_draining());
    assert_eq!(reserve(&mut leader), 15);
    assert_eq!(leader.writes().map(|it| it.token > token + 16), Some(true));
}

#[test]
fn an_unanswered_renewal_refills_no_tokens() {
    assert_eq!(reserve(&mut renewing(LATER)), 0);
}

/// A successor that runs 0.1.1 knows only the record's first token and its own clock.
#[test]
fn tokens_are_not_refilled_until_they_are_five_minutes_behind_the_clock() {
    let mut leader = renewing(LATER - 10);
    leader.swapped();
    assert_eq!(reserve(&mut leader), 0);
}

/// The answer to the renewal is lost, and a standby copies the record to show that it can write (case 20).
#[test]
fn a_leader_does_not_mistake_its_own_used_token_for_that_of_a_deleted_record() {
    let mut leader = renewing(LATER);
    let mut copy = leader.writes().unwrap().clone();
    copy.number += 1;
    leader.is_changed_to(&copy);
    leader.done(Outcome::Conflict);
    assert!(!leader.election.is_draining());
    assert_eq!(reserve(&mut leader), 15);
}

#[test]
fn a_follower_remembers_the_used_token_of_a_deleted_record() {
    let mut old = record(1_000_000, 9, &[]);
    old.more.insert("used".into(), "1000100".into());
    let mut follower = Replica::new();
    follower.finds(&old);
    let blank = Record {
        number: 0,
        more: [("salt".into(), "1".into())].into(),
        ..record(0, None, &[])
    };
    follower.is_changed_to(&blank);
    follower.at(LIFETIME * 3 / 2);
    assert_eq!(follower.writes().map(|it| it.token), Some(1_000_117));
}

/// Each leader's clock is ahead of its successor's, so only the record can make the tokens grow.
#[test]
fn tokens_grow_under_random_retries_outages_and_failovers() {
    for seed in seeds(3) {
        let mut world = World::with_lifetime(3, 2, ms(3_000));
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        for hours in 1..=2 {
            let (leader, now) = (world.leader(), world.start + world.now);
            let replica = world.replicas.get_mut(&leader).unwrap();
            replica.set_date(now, hours * 3_600 * 512);
            // The leader takes a record whose token is above all other clocks.
            (0..16).for_each(|_| world.tell(leader, Input::LeaseSeenToEnd));
            world.run(31_000);
            for _ in 0..4 {
                for _ in 0..random.random_range(5..20) {
                    world.tell(leader, Input::LeaseSeenToEnd);
                    world.run(random.random_range(1..200));
                }
                world.is_away = random.random_bool(0.25);
                world.run(random.random_range(200..1_500));
                world.is_away = false;
                world.run(300);
            }
            world.run(1_000);
            match random.random_bool(0.5) {
                true => world.kill(leader),
                false => world.stop(leader),
            }
            world.run(4_000);
        }
        assert!(world.leases.values().is_sorted(), "{:?}", world.leases);
        assert_eq!(
            world.leases.keys().last(),
            Some(&world.replicas[&world.leader()].token())
        );
    }
}
