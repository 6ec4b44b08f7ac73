//! With a peer list, a leader that stalls is replaced, and the lease grows only if that has not helped.

use streamraft::Command;
use streamraft::sim::Cluster;
use support::traces::listen;
use tracing::Level;

use super::handover::{FIRST_STALL, HANDS_OVER, NOBODY, degrade};
use super::{PEERS, Service, Start, Victim, peer_list, peers};
use crate::cluster::ms;

const WITNESS: Start = |_| peer_list(Cluster::witnessed(1..=2_u64, 9), 2);
const LOG: Start = |count| peer_list(Cluster::logs(1..=count), count);

#[test]
fn the_job_leaves_a_stalling_host_at_its_first_lost_lease() {
    for (name, start, count) in [
        ("peer list", PEERS, 3),
        ("five peers", PEERS, 5),
        ("witness", WITNESS, 2),
        ("log", LOG, 3),
    ] {
        // After the shorter stall, the leader wakes before another node has campaigned.
        for stall in [460, 1_000] {
            let mut service = start(count);
            let (host, _) = service.await_lease();
            assert_eq!(degrade(&mut *service, host, 300, 0), NOBODY, "{name}");
            let leaders = degrade(&mut *service, host, stall, 0);
            assert!(
                leaders.len() == 1 && leaders[0] != host,
                "{name}, {stall} ms: {leaders:?}"
            );
        }
    }
}

#[test]
fn a_failover_stays_fast_after_the_leader_has_stalled_up_to_three_times() {
    for (stalls, time) in [(1, 1_000), (2, 1_000), (3, 1_000), (3, 300)] {
        let mut service = peers(3);
        for _ in 0..stalls {
            service.stall(Victim::Leader, time);
            service.run(3_000);
        }
        let took = service.failover();
        assert!(took <= 600, "{stalls} stalls of {time} ms: {took} ms");
    }
}

#[test]
fn stalls_that_follow_the_job_or_hit_all_hosts_soon_stop_restarting_it() {
    for (victim, count, most) in [
        (Victim::Leader, 3, 4),
        (Victim::Leader, 5, 4),
        (Victim::Host, 3, 2),
    ] {
        let mut service = peers(count);
        let restarts = [(); 2].map(|()| service.restarts(victim, 1_000, 10_000));
        assert!(
            restarts[0] <= most && restarts[1] == 0,
            "{victim:?}, {count}: {restarts:?}"
        );
    }
}

#[test]
fn a_leader_that_still_stalls_after_an_overload_hands_over_once_the_others_are_calm() {
    let ((log, _guard), mut service) = (listen(Level::WARN), peers(3));
    service.overload();
    let (host, _) = service.await_lease();
    assert_eq!(degrade(&mut service, host, 1_000, 60), NOBODY);
    let leaders = degrade(&mut service, host, 1_000, 20);
    assert!(leaders.len() == 1 && leaders[0] != host, "{leaders:?}");
    assert_eq!(log.count(HANDS_OVER), 1, "{:#?}", log.lines());
}

#[test]
fn a_leader_that_nobody_can_succeed_bridges_its_stalls() {
    let mut service = peers(3);
    let (host, _) = service.await_lease();
    for id in (1..=3).filter(|id| *id != host) {
        service.0.ask(&id, Command::SetFit(false)).unwrap();
    }
    service.run(2_000);
    assert_eq!(degrade(&mut service, host, FIRST_STALL, 6), NOBODY);
}

/// The hung disk would keep any new term from being saved.
#[test]
fn the_leader_of_a_bare_majority_bridges_its_stalls() {
    for count in [2, 3] {
        let mut service = peers(count);
        let (host, _) = service.await_lease();
        if count == 3 {
            service.0.crash(&((host + 1) % 3 + 1)).unwrap();
        }
        service.run(2_000);
        assert_eq!(degrade(&mut service, host, FIRST_STALL, 1), NOBODY);
        service.0.stall(&(host % count + 1), ms(60_000));
        assert_eq!(degrade(&mut service, host, 1_000, 6), NOBODY, "{count}");
    }
}

#[test]
fn a_job_that_blocks_only_after_calm_minutes_finishes_in_the_end() {
    let mut service = peers(3);
    let finishes = |_: &u8| {
        service.run(200_000);
        let (host, _) = service.await_lease();
        degrade(&mut service, host, FIRST_STALL, 6).is_empty()
    };
    assert!((0..4).find(finishes).is_some());
}

#[test]
fn a_preferred_peer_with_regular_spells_soon_stays_away() {
    let mut service = peers(3);
    let (host, first) = service.await_lease();
    service.0.ask(&host, Command::SetPriority(9)).unwrap();
    for _ in 0..4 {
        degrade(&mut service, host, 1_000, 2);
        service.run(270_000);
    }
    assert_eq!(service.await_lease().1 - first, 3);
}

#[test]
fn a_preferred_peer_stays_away_until_it_has_not_stalled_for_three_minutes() {
    let mut service = peers(3);
    let (host, _) = service.await_lease();
    service.0.ask(&host, Command::SetPriority(9)).unwrap();
    let leaders = degrade(&mut service, host, 1_000, 8);
    assert!(leaders.len() == 1 && leaders[0] != host, "{leaders:?}");
    service.run(160_000);
    assert_eq!(service.await_lease().0, leaders[0]);
    service.run(25_000);
    assert_eq!(service.await_lease().0, host);
}

#[test]
fn a_follower_that_has_stalled_succeeds_last() {
    for (offset, crashes) in [(1, false), (2, false), (1, true), (2, true)] {
        let mut service = peers(3);
        let (leader, _) = service.await_lease();
        let stalled = (leader + offset - 1) % 3 + 1;
        service.pause(stalled, 1_000);
        service.run(60_000);
        match crashes {
            true => service.crash(leader),
            false => _ = service.0.ask(&leader, Command::Resign).unwrap(),
        }
        service.run(1_000);
        assert_eq!(service.await_lease().0, 6 - leader - stalled, "{crashes}");
    }
}
