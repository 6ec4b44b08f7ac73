//! An unfit replica gives up its shares only after the leader has shown that the register works.

use std::time::Duration;

use streamraft::register_election::{Input, Message};

use super::world::World;
use crate::cluster::ms;

fn service() -> World {
    World::with_lifetime(3, 6, ms(300_000))
}

#[test]
fn no_share_moves_or_stops_while_health_checks_fail_in_an_outage() {
    for (is_read_only, order) in [(false, [1, 2, 3]), (true, [3, 2, 1])] {
        let mut world = service();
        (world.is_away, world.is_read_only) = (!is_read_only, is_read_only);
        for is_fit in [false, true] {
            for id in order {
                world.tell(id, Input::SetFit(is_fit));
                world.run(4_000);
            }
        }
        (world.is_away, world.is_read_only) = (false, false);
        world.run(3_000);
        assert_eq!((world.starts.len(), world.longest_gap), (0, ms(0)));
    }
}

/// The leader stalls while the answer to its last write is on its way, so the next heartbeats bring records from before the outage.
#[test]
fn a_write_from_before_the_report_is_no_evidence() {
    for leads in [true, false] {
        let mut world = service();
        let leader = world.leader();
        world.run(500);
        world.tell(leader, Input::RaiseMark("hourly".into(), 1));
        world.run(1);
        world.stalled.insert(leader, world.now + ms(150));
        world.is_away = true;
        world.tell(world.victim(leads), Input::SetFit(false));
        world.run(3_000);
        assert_eq!(world.moves, 0);
    }
}

#[test]
fn a_replica_that_is_still_unfit_after_the_outage_gives_up_its_shares() {
    for leads in [true, false] {
        let mut world = service();
        let unfit = world.victim(leads);
        world.is_away = true;
        world.tell(unfit, Input::SetFit(false));
        world.run(10_000);
        assert_eq!(world.moves, 0);
        world.is_away = false;
        world.run(1_500);
        assert_eq!((world.loads()[&unfit], world.moves), (0, 2));
    }
}

#[test]
fn a_replica_that_alone_has_lost_the_register_gives_up_its_shares() {
    for (leads, time) in [(false, 320), (true, 7_500)] {
        let mut world = service();
        let unfit = world.victim(leads);
        world.cut_off.insert(unfit);
        world.tell(unfit, Input::SetFit(false));
        world.run(time);
        assert_eq!((world.loads()[&unfit], world.moves), (0, 2));
        assert!(world.longest_gap <= ms(10), "{:?}", world.longest_gap);
    }
}

#[test]
fn followers_share_two_writes_although_reports_repeat_and_requests_are_lost() {
    let mut world = service();
    let leader = world.leader();
    world.run(2_000);
    world.forget();
    world.lost = (world.now + ms(300), |it| {
        matches!(it, Message::RequestWrite(..))
    });
    for _ in 0..40 {
        for id in (1..=3).filter(|it| *it != leader) {
            world.tell(id, Input::SetFit(false));
        }
        world.run(50);
    }
    assert_eq!((world.loads()[&leader], world.writes), (6, 2));
}

/// Case 20. A leader without a lease releases its record to a new replica that asks for a write.
#[test]
fn the_request_of_an_unfit_follower_is_not_mistaken_for_that_of_a_new_replica() {
    let mut world = service();
    let (leader, other) = (world.leader(), world.another());
    world.is_away = true;
    world.tell(other, Input::SetFit(false));
    world.run(5_000);
    world.stalled.insert(other, world.now + ms(8_000));
    world.run(10_000);
    assert_eq!(world.leader(), leader);
}

/// Case 20. The new replica would otherwise wait for the whole lifetime.
#[test]
fn a_leader_without_a_lease_yields_to_a_new_replica_that_is_unfit_or_has_not_answered() {
    let troubles: [fn(&mut World); 2] = [
        |world| world.tell(world.started, Input::SetFit(false)),
        |world| world.lost = (Duration::MAX, |it| matches!(it, Message::Answer { .. })),
    ];
    for trouble in troubles {
        let mut world = World::new(2, 0);
        world.cut_off.insert(world.leader());
        world.kill(world.another());
        world.run(7_000);
        let new = world.start(0);
        trouble(&mut world);
        world.run(2_000);
        assert_eq!(world.leader(), new);
    }
}

#[test]
fn an_unfit_leader_without_a_successor_does_not_keep_its_shares_until_its_next_renewal() {
    let mut world = World::new(1, 6);
    world.run(2_000);
    world.tell(1, Input::SetFit(false));
    world.run(100);
    assert_eq!(world.loads()[&1], 0);
}

#[test]
fn an_unfit_follower_costs_no_write_if_it_has_no_shares_or_is_stopping() {
    for (shares, is_stopping) in [(0, false), (6, true)] {
        let mut world = World::new(2, shares);
        let follower = world.another();
        world.run(2_000);
        world.is_endless = true;
        if is_stopping {
            world.stop(follower);
        }
        world.run(500);
        world.forget();
        world.tell(follower, Input::SetFit(false));
        world.run(1_000);
        assert_eq!((world.replicas.len(), world.writes), (2, 0));
    }
}

/// A share that has not moved before the release has no owner until the successor's write has succeeded.
#[test]
fn quick_shares_leave_an_unfit_leader_before_its_release_even_if_the_register_is_slow() {
    let mut world = service();
    let leader = world.leader();
    world.register_delay = ms(200);
    world.tell(leader, Input::SetFit(false));
    world.run(1_000);
    assert!(world.leader() != leader && world.moves == 2);
    assert!(world.longest_gap <= ms(10), "{:?}", world.longest_gap);
}
