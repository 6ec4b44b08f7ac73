//! With a register, a leader whose stalls add up hands over, but only if that can help.

use streamraft::register_election::Input;
use streamraft::sim::Cluster;
use support::traces::listen;
use tracing::Level;

use super::durations;
use super::{GROUPS, PeerList, REGISTER, SHARES, Service, Start, Victim};
use crate::cluster::ms;
use crate::register::world::World;

pub(super) const HANDS_OVER: &str = "this node keeps stalling, so it hands over to";

/// Does not end the lease, but lengthens it if the leader bridges its stalls.
pub(super) const FIRST_STALL: u64 = 345;

pub(super) const NOBODY: [u64; 0] = [];

/// Stalls one host for `first`, and then `count` times for a second. Returns the holder of each new lease.
pub(super) fn degrade(service: &mut dyn Service, host: u64, first: u64, count: usize) -> Vec<u64> {
    let mut leases = vec![service.await_lease()];
    for stall in [first].into_iter().chain(vec![1_000; count]) {
        service.pause(host, stall);
        service.run(stall);
        for _ in 0..15 {
            service.run(100);
            leases.extend(service.holder());
        }
    }
    leases.dedup();
    leases[1..].iter().map(|(id, _)| *id).collect()
}

#[test]
fn the_job_leaves_a_stalling_host_in_one_handover() {
    for (name, start, count) in [("register", REGISTER, 3), ("two replicas", REGISTER, 2)] {
        let ((log, _guard), mut service) = (listen(Level::WARN), start(count));
        let (host, _) = service.await_lease();
        assert_eq!(
            degrade(&mut *service, host, FIRST_STALL, 3),
            NOBODY,
            "{name}"
        );
        let leaders = degrade(&mut *service, host, 1_000, 0);
        assert!(
            leaders.len() == 1 && leaders[0] != host,
            "{name}: {leaders:?}"
        );
        assert_eq!(degrade(&mut *service, host, 1_000, 4), NOBODY, "{name}");
        assert_eq!(log.count(HANDS_OVER), 1, "{name}: {:#?}", log.lines());
    }
}

#[test]
fn groups_shares_and_fixed_leases_never_hand_over_for_stalls() {
    const FIXED: Start = |count| {
        let nodes =
            Cluster::elections(1..=count).config(|it| durations(it).max_lease_duration(ms(500)));
        Box::new(PeerList(nodes.build(0).unwrap(), (1..=count).collect()))
    };
    const FIXED_PROMISE: Start = |count| {
        let mut world = World::new(count as u8, 0);
        (world.replicas.values_mut()).for_each(|it| it.set_min_promise(ms(8_000)));
        Box::new(world)
    };
    for (name, start, stall) in [
        ("groups", GROUPS, 1_000),
        ("shares", SHARES, 700),
        ("fixed lease", FIXED, 520),
        ("fixed promise", FIXED_PROMISE, 6_600),
    ] {
        let ((log, _guard), mut service) = (listen(Level::WARN), start(3));
        service.await_lease();
        service.run(2_000);
        let (leader, _) = service.await_lease();
        for stall in [FIRST_STALL].into_iter().chain([stall; 12]) {
            service.stall(Victim::Host, stall);
            // These stalls outlast a fixed lease, so an election may follow. But the job never leaves a node that holds a lease.
            let lease = service.await_lease();
            assert!(lease.0 == leader || name == "fixed lease", "{name}");
            service.run(1_000);
            assert_eq!(service.holder(), Some(lease), "{name}");
        }
        assert_eq!(log.count(HANDS_OVER), 0, "{name}");
    }
}

/// A first stall that outlasts the lease ends the leadership, but a preferred node takes it back, together with a long lease.
#[test]
fn a_preferred_replica_stays_away_until_it_has_not_stalled_for_three_minutes() {
    for first in [FIRST_STALL, 800, 2_000] {
        let mut service = World::new(3, 0);
        let (host, _) = service.await_lease();
        service.tell(host as u8, Input::SetPriority(9));
        if first > FIRST_STALL {
            service.stall(Victim::Leader, first);
            service.run(4_000);
        }
        assert_eq!(service.await_lease().0, host, "{first} ms");
        let leaders = degrade(&mut service, host, FIRST_STALL, 8);
        assert!(
            leaders.len() == 1 && leaders[0] != host,
            "{first} ms: {leaders:?}"
        );
        if first == FIRST_STALL {
            service.run(160_000);
            assert_eq!(service.await_lease().0, leaders[0]);
            service.run(25_000);
            assert_eq!(service.await_lease().0, host);
        }
    }
}

#[test]
fn an_overload_of_all_hosts_costs_one_handover_and_a_job_that_blocks_one_per_node() {
    for (victim, most) in [(Victim::Host, 1), (Victim::Leader, 3)] {
        let ((log, _guard), mut service) = (listen(Level::WARN), REGISTER(3));
        service.stall(victim, FIRST_STALL);
        service.run(500);
        let restarts = [(); 3].map(|()| service.restarts(victim, 1_000, 1_500));
        let handovers = log.count(HANDS_OVER);
        assert!((1..=most).contains(&handovers), "{victim:?}: {handovers}");
        assert_eq!(restarts[2], 0, "{victim:?}");
    }
}

/// The second leader inherits the lease of a single stall, which has ended by the time of its election.
#[test]
fn a_long_lease_that_has_ended_does_not_keep_the_job_on_the_next_leader() {
    let mut service = REGISTER(5);
    service.stall(Victim::Host, 2_000);
    service.run(1_000);
    service.failover();
    service.run(31_000);
    let (host, _) = service.await_lease();
    assert_eq!(degrade(&mut *service, host, FIRST_STALL, 6).len(), 1);
}

/// Distance lengthens the promise too, but is no sign of a shared overload.
#[test]
fn the_job_leaves_a_stalling_host_among_distant_replicas() {
    let mut world = World::new(4, 0);
    world.delay = ms(20);
    world.run(5_000);
    world.failover();
    world.run(35_000);
    let (host, _) = world.await_lease();
    assert_eq!(degrade(&mut world, host, FIRST_STALL, 6).len(), 1);
}

#[test]
fn a_stalling_leader_stays_without_a_fit_successor() {
    let mut world = World::new(2, 0);
    world.tell(world.another(), Input::SetFit(false));
    let (host, _) = world.await_lease();
    assert_eq!(degrade(&mut world, host, FIRST_STALL, 6), NOBODY);
}

/// Without the machines, the youngest replica would succeed. The long drain outlasts the stalls.
#[test]
fn a_stalling_replica_prefers_a_successor_on_another_machine() {
    for drain_timeout in [ms(3_000), ms(20_000)] {
        let mut world = World::new(0, 0);
        (world.drain_timeout, world.is_job_endless) = (drain_timeout, true);
        for machine in [1, 2, 1] {
            let id = world.start(0);
            world.replicas.get_mut(&id).unwrap().set_machine(machine);
            Service::run(&mut world, 5_000);
        }
        assert_eq!(world.await_lease().0, 1);
        degrade(&mut world, 1, FIRST_STALL, 4);
        Service::run(&mut world, 25_000);
        assert_eq!(world.await_lease().0, 2, "{drain_timeout:?}");
    }
}

/// One replica on each of these machines. Replica 1 leads, and is about to hand over at its next stall.
fn replicas_before_a_handover(machines: &[u64]) -> World {
    let mut world = World::new(0, 0);
    for machine in machines {
        let id = world.start(0);
        world.replicas.get_mut(&id).unwrap().set_machine(*machine);
        world.run(3_000);
    }
    assert_eq!(world.await_lease().0, 1);
    assert_eq!(degrade(&mut world, 1, FIRST_STALL, 3), NOBODY);
    world
}

/// Stalls the leader once more, so that it begins to drain its job.
fn begin_handover(world: &mut World) {
    world.is_job_endless = true;
    world.pause(1, 1_000);
    world.run(1_050);
    assert!(world.replicas[&1].is_draining());
}

/// The job returns after half a second.
fn finish_drain(world: &mut World) {
    world.run(500);
    world.is_job_endless = false;
    world.tell(1, Input::WorkDone);
    world.run(10);
}

#[test]
fn a_stalling_replica_waits_for_successors_that_stall_too() {
    for count in [2_u8, 3] {
        // Their stall ends during the drain, just after the release, or after the usual time for a takeover.
        for stall in [450, 1_000, 3_000] {
            let mut world = replicas_before_a_handover(&vec![1; count.into()]);
            let leases = world.leases.len();
            begin_handover(&mut world);
            (2..=count).for_each(|id| world.pause(id.into(), stall));
            finish_drain(&mut world);
            world.run(stall);
            assert_ne!(world.await_lease().0, 1, "{count} replicas, {stall} ms");
            world.run(10_000);
            assert_eq!(world.leases.len(), leases + 1, "{count}, {stall} ms");
        }
    }
}

#[test]
fn a_successor_on_another_machine_goes_first_although_it_stalls() {
    for stall in [700, 1_000] {
        let mut world = replicas_before_a_handover(&[1, 2, 1]);
        begin_handover(&mut world);
        (2..=3).for_each(|id| world.pause(id, stall));
        finish_drain(&mut world);
        assert_eq!(world.await_lease().0, 2, "{stall} ms");
    }
}

#[test]
fn a_new_replica_does_not_end_the_wait_for_a_successor_that_stalls() {
    let mut world = replicas_before_a_handover(&[1, 1]);
    begin_handover(&mut world);
    world.pause(2, 2_000);
    finish_drain(&mut world);
    world.start(0);
    assert_ne!(world.await_lease().0, 1);
}

#[test]
fn a_stalling_replica_does_not_drain_for_a_successor_that_has_just_died() {
    let mut world = replicas_before_a_handover(&[1, 1]);
    let holder = world.await_lease();
    world.kill(2);
    world.run(500);
    degrade(&mut world, 1, 1_000, 0);
    assert_eq!(world.holder(), Some(holder));
}

#[test]
fn a_successor_that_dies_during_the_drain_delays_the_job_only_if_it_was_the_last() {
    for (count, leader, most) in [(3, 2, 0), (2, 1, 4_000)] {
        let mut world = replicas_before_a_handover(&vec![1; count.into()]);
        begin_handover(&mut world);
        world.kill(count);
        finish_drain(&mut world);
        world.run(most);
        assert_eq!(world.holder().map(|it| it.0), Some(leader), "{count}");
    }
}

#[test]
fn a_stop_ends_the_wait_for_a_successor_that_stalls() {
    let mut world = replicas_before_a_handover(&[1, 1]);
    begin_handover(&mut world);
    world.pause(2, 10_000);
    finish_drain(&mut world);
    world.stop(1);
    world.run(600);
    assert!(world.value.as_ref().unwrap().record.is_free);
}
