//! Which new replicas get work: not one with a copy of the register, and not one that replaces a crashed leader on its machine.

use super::world::World;
use super::*;

impl World {
    fn standbys(&self) -> Vec<u8> {
        self.value.as_ref().expect("a value").record.members.clone()
    }

    fn start_on(&mut self, machine: u64) -> u8 {
        let id = self.start(0);
        self.replicas
            .get_mut(&id)
            .expect("it runs")
            .set_machine(machine);
        self.run(50);
        id
    }
}

/// Case 21. A fresh copy equals the original, and an old one lacks a write or a whole leader.
#[test]
fn a_replica_with_a_copy_of_the_register_gets_no_work_and_leads_its_own_after_a_lifetime() {
    for (age, changes_leader) in [(0, false), (15_000, false), (3_000, true)] {
        let (traced, _listening) = support::traces::listen(Level::WARN);
        let mut world = World::new(2, 20);
        let copy = world.value.clone();
        if changes_leader {
            world.tell(world.leader(), Input::Resign);
        }
        world.run(age);
        world.forget();
        let (leases, staging) = (world.leases.len(), world.start(20));
        world.copies.insert(staging, copy);
        world.tell(staging, Input::SetPriority(9));
        for _ in 0..299 {
            world.run(100);
            assert_eq!((world.standbys().len(), world.loads()[&staging]), (1, 0));
        }
        assert_eq!((world.leases.len(), world.moves), (leases, 0));
        assert!(world.writes <= 4, "{}", world.writes);
        assert_eq!(world.replicas[&staging].leader(), None);
        assert_eq!(traced.count("a copy of another"), 1, "{:?}", traced.lines());
        world.run(3_000);
        assert!(world.replicas[&staging].lease().is_some());
        assert_eq!(world.loads().values().sum::<usize>(), 40);
    }
}

/// Case 21.
#[test]
fn newcomers_of_one_moment_share_one_write_and_can_succeed_the_leader_within_a_third_of_a_second() {
    let mut world = World::new(4, 0);
    world.run(1_000);
    let newcomers = [(); 20].map(|()| world.start(0));
    world.forget();
    world.run(330);
    assert_eq!((world.writes, world.reads), (1, 40));
    world.tell(world.leader(), Input::Resign);
    world.run(20);
    assert!(newcomers.contains(&world.leader()));
}

/// Case 21. Its request is lost, so nothing shows yet whether its register is a copy.
#[test]
fn a_newcomer_gets_no_work_until_it_has_read_a_write() {
    let mut world = World::new(1, 4);
    world.run(1_000);
    world.lost = (Duration::MAX, |it| matches!(it, Message::RequestWrite(..)));
    let newcomer = world.start(4);
    world.tell(newcomer, Input::SetPriority(9));
    world.run(8_000);
    assert_eq!(
        (
            world.leader(),
            world.standbys().len(),
            world.loads()[&newcomer]
        ),
        (1, 0, 0)
    );
    // The leader's next renewal admits it.
    world.run(8_000);
    assert_eq!((world.leader(), world.loads()[&newcomer]), (newcomer, 2));
}

#[test]
fn a_read_from_before_the_write_is_no_sign_of_a_copy() {
    let old = record(1_000, 9, &[]);
    let mut replica = Replica::new();
    replica.finds(&old);
    let value = replica.value.take();
    replica.at(PROMISE);
    let renewed = Record { number: 2, ..old };
    replica.hears(&renewed);
    replica.done(Outcome::Read(value));
    assert!(replica.hears(&renewed).is_some() && replica.reads());
}

#[test]
fn a_leader_that_restarts_after_a_crash_lets_live_standbys_go_first() {
    for (replicas, wait) in [(3, 520), (1, 10)] {
        let mut world = World::new(replicas, 0);
        let crashed = world.leader();
        world.kill(crashed);
        world.run(100);
        let restarted = world.start(0);
        // Only a process on the same machine can prove the exit.
        world.tell(restarted, Input::Message(crashed, Message::Ended));
        world.run(wait);
        assert_eq!(world.leader() == restarted, replicas == 1);
    }
}

#[test]
fn a_restarted_leader_waits_less_than_a_second_for_dead_standbys() {
    let mut world = World::new(3, 0);
    let crashed = world.leader();
    world.replicas.clear();
    let restarted = world.start(0);
    world.tell(restarted, Input::Message(crashed, Message::Ended));
    world.run(720);
    assert_eq!(world.leader(), restarted);
}

#[test]
fn standbys_move_to_other_machines_without_interrupting_the_leader() {
    let mut world = World::new(0, 0);
    for _ in 0..5 {
        world.start_on(1);
    }
    world.run(3_000);
    assert_eq!(world.standbys().len(), 3);
    let others = [2, 2, 3].map(|machine| world.start_on(machine));
    // These are the youngest.
    for _ in 0..3 {
        world.start_on(1);
    }
    world.run(3_000);
    assert!(
        others.iter().all(|id| world.standbys().contains(id)),
        "{:?}",
        world.standbys()
    );
    world.forget();
    world.run(30_000);
    assert_eq!((world.leases.len(), world.writes), (1, 3));
}
