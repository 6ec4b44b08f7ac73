//! The comparison of replicas, the check of commands and the flow control in the simulator, with a hostile network, restarts and mixed
//! releases. `tests/model/standing.rs` explores the verdicts in every order.

mod node;

use std::collections::BTreeSet;
use std::rc::Rc;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use streamraft::Command;
use streamraft::agreement::{History, Standing};
use streamraft::sim::{Cluster, Conditions, World};
use support::seeds::{Repeat, seeds};

use crate::ms;
use node::{Build, Host, Hosts, Input, Node};

struct Run {
    cluster: Cluster<Node>,
    hosts: Hosts,
    serial: u64,
    /// The node of each accepted write whose process still runs, its serial number, and whether it may be refused.
    accepted: Vec<(u64, u64, bool)>,
}

impl Run {
    /// The nodes count from 1. Those after the first `voters` wait to be added.
    fn new(seed: u64, builds: &[Build], voters: u64) -> Self {
        let host = |&build| Host {
            build,
            history: History::default(),
        };
        let hosts = Hosts::new(
            (1..)
                .zip(builds.iter().map(host))
                .collect::<std::collections::BTreeMap<_, _>>()
                .into(),
        );
        let shared = Rc::clone(&hosts);
        let builder = Cluster::of(1..=voters, move |boot| Node::new(boot, &shared));
        let mut cluster = builder
            .joiners(voters + 1..=builds.len() as u64)
            .build(seed)
            .unwrap();
        cluster.start_all().unwrap();
        cluster.run(ms(2_000)).unwrap();
        Self {
            cluster,
            hosts,
            serial: 0,
            accepted: Vec::new(),
        }
    }

    fn write(&mut self, id: u64, len: usize, is_new: bool) {
        self.serial += 1;
        let serial = self.serial;
        if self
            .cluster
            .ask(
                &id,
                Input::Write {
                    serial,
                    len,
                    is_new,
                },
            )
            .unwrap()
            == Some(true)
        {
            self.accepted.push((id, serial, is_new));
        }
    }

    /// As after a clean stop, the replay counts as checked.
    fn restart(&mut self, id: u64, build: Build, has_new_disk: bool) {
        self.hosts
            .borrow_mut()
            .get_mut(&id)
            .unwrap()
            .history
            .executable = 0;
        self.crash_and_restart(id, build, has_new_disk);
    }

    fn crash_and_restart(&mut self, id: u64, build: Build, has_new_disk: bool) {
        self.cluster.crash(&id).unwrap();
        self.accepted.retain(|it| it.0 != id);
        let mut host = self.hosts.borrow()[&id].clone();
        host.history.standing = host.history.standing.stored();
        if has_new_disk {
            self.cluster.wipe(&id).unwrap();
            host.history = History::default();
        }
        self.hosts.borrow_mut().insert(id, Host { build, ..host });
        self.cluster.start(&id).unwrap();
    }

    fn standings(&self) -> Vec<Standing> {
        Vec::from_iter(self.cluster.world().running().map(|it| it.1.standing()))
    }

    /// Runs until `is_done`, and checks after each step that no comparison has blamed a node.
    fn run_unblamed(&mut self, millis: u64, is_done: impl Fn(&World<Node>) -> bool) -> bool {
        let is_done = |world: &World<Node>| {
            for (id, node) in world.running() {
                let is_blamed = matches!(node.standing(), Standing::Doubted | Standing::Outvoted);
                assert!(!is_blamed, "node {id} has the acknowledged state");
            }
            is_done(world)
        };
        self.cluster
            .run_until(ms(millis), is_done)
            .unwrap()
            .is_some()
    }

    /// Runs until the nodes have these standings. Meanwhile, no changed state may be served, and node 1 must not be outvoted.
    fn expect_standings(&mut self, expected: [Standing; 3]) {
        let is_done = |world: &World<Node>| {
            assert!(world.running().all(|it| !it.1.serves_changed_state()));
            assert_ne!(world.node(&1).unwrap().standing(), Standing::Outvoted);
            world.running().map(|it| it.1.standing()).eq(expected)
        };
        let reached = self.cluster.run_until(ms(120_000), is_done).unwrap();
        assert!(reached.is_some(), "{:?}", self.standings());
    }

    /// All nodes become ready, and each accepted write reaches them all, unless a release cannot decode it.
    fn settle(&mut self) {
        let accepted = self.accepted.clone();
        let is_settled = |world: &World<Node>| {
            let has_arrived = |&(id, serial, is_new): &(u64, u64, bool)| {
                let is_refused = world.node(&id).unwrap().refused.contains(&serial);
                assert!(
                    is_new || !is_refused,
                    "every release decodes write {serial}"
                );
                is_refused || (world.running()).all(|it| it.1.state().serials.contains(&serial))
            };
            world
                .running()
                .all(|it| it.1.is_ready && it.1.open.is_empty())
                && accepted.iter().all(has_arrived)
        };
        assert!(
            self.run_unblamed(60_000, is_settled),
            "{:?}",
            self.standings()
        );
        self.accepted.clear();
    }
}

fn hostile(rng: &mut StdRng) -> Conditions {
    let conditions = Conditions::good().delay(ms(1), ms(*[1, 3, 10].choose(rng).unwrap()));
    let mut chance = || *[0, 20, 100].choose(rng).unwrap();
    (conditions.loss(chance()).duplication(chance())).late(chance(), ms(30))
}

#[test]
fn a_healthy_cluster_becomes_ready_and_gets_every_write_whatever_its_releases() {
    const BUILDS: [Build; 3] = [Build::Earlier, Build::Current, Build::Rebuilt];
    for seed in seeds(6) {
        let (_repeat, rng) = (Repeat::new(Some(seed)), &mut StdRng::seed_from_u64(seed));
        let count = *[3, 3, 5].choose(rng).unwrap();
        let builds = Vec::from_iter((0..count).map(|_| *BUILDS.choose(rng).unwrap()));
        let mut run = Run::new(seed, &builds, count);
        for _ in 0..3 {
            run.cluster.set_conditions(hostile(rng));
            // More than one new disk at a time could cost the quorum.
            let mut may_lose_disk = true;
            for _ in 0..10 {
                let id = rng.random_range(1..=count);
                match rng.random_range(0..6) {
                    0 => run.restart(
                        id,
                        *BUILDS.choose(rng).unwrap(),
                        std::mem::take(&mut may_lose_disk),
                    ),
                    1 => run.restart(id, *BUILDS.choose(rng).unwrap(), false),
                    _ => run.write(
                        id,
                        *[1, 1, 9_000, 70_000].choose(rng).unwrap(),
                        rng.random_ratio(1, 4),
                    ),
                }
                run.run_unblamed(rng.random_range(0..400), |_| false);
            }
            run.cluster.set_conditions(Conditions::good());
            run.settle();
        }
    }
}

#[test]
fn a_command_that_a_running_release_cannot_decode_is_refused_on_every_other_node() {
    for seed in seeds(3) {
        let _repeat = Repeat::new(Some(seed));
        let mut run = Run::new(seed, &[Build::Earlier, Build::Current, Build::Rebuilt], 3);
        let conditions = Conditions::good().duplication(100).late(100, ms(10));
        run.cluster.set_conditions(conditions);
        for id in [2, 3] {
            run.write(id, 70_000, true);
            run.write(id, 70_000, false);
        }
        run.settle();
        let node = run.cluster.world().node(&1).unwrap();
        assert_eq!(node.state().serials, BTreeSet::from([2, 4]));
    }
}

#[test]
fn one_new_disk_with_a_changed_apply_is_outvoted_and_outvotes_nobody() {
    for seed in seeds(4) {
        let (_repeat, rng) = (Repeat::new(Some(seed)), &mut StdRng::seed_from_u64(seed));
        let builds = [(); 3].map(|()| *[Build::Earlier, Build::Current].choose(rng).unwrap());
        let mut run = Run::new(seed, &builds, 3);
        run.write(1, 1, false);
        run.settle();
        run.cluster.set_conditions(hostile(rng));
        run.restart(3, Build::Changed, true);
        let is_outvoted = |world: &World<Node>| {
            let standings = [1, 2, 3].map(|id| world.node(&id).unwrap().standing());
            assert!(!standings[..2].contains(&Standing::Outvoted));
            standings[2] == Standing::Outvoted
        };
        assert!(
            run.cluster
                .run_until(ms(120_000), is_outvoted)
                .unwrap()
                .is_some()
        );
    }
}

const ONLY_FIRST: [Standing; 3] = [Standing::Trusted, Standing::Outvoted, Standing::Outvoted];

#[test]
fn two_new_nodes_with_a_changed_apply_serve_nothing_and_outvote_nobody() {
    for seed in seeds(4) {
        let (_repeat, rng) = (Repeat::new(Some(seed)), &mut StdRng::seed_from_u64(seed));
        let mut run = Run::new(seed, &[Build::Current, Build::Changed, Build::Changed], 1);
        run.write(1, 1, false);
        run.cluster.set_conditions(hostile(rng));
        let grow = Input::Command(Command::SetNodes(vec![1, 2, 3]));
        run.cluster.ask(&1, grow).unwrap();
        run.expect_standings(ONLY_FIRST);
    }
}

#[test]
fn after_crashes_other_executables_wait_for_the_member_that_can_confirm_them() {
    for seed in seeds(4) {
        let _repeat = Repeat::new(Some(seed));
        for (build, expected) in [
            (Build::Changed, ONLY_FIRST),
            (Build::Rebuilt, [Standing::Trusted; 3]),
        ] {
            let mut run = Run::new(seed, &[Build::Current; 3], 3);
            run.write(1, 1, false);
            run.settle();
            // A loss could hide node 1 for a whole round, and then nobody can confirm the others.
            run.cluster
                .set_conditions(Conditions::good().duplication(100).late(100, ms(30)));
            for id in [2, 3] {
                run.crash_and_restart(id, build, false);
            }
            assert_eq!(run.standings()[1..], [Standing::Unchecked; 2]);
            run.expect_standings(expected);
        }
    }
}

#[test]
fn a_new_release_starts_after_a_crash_of_all_nodes() {
    for seed in seeds(4) {
        let (_repeat, rng) = (Repeat::new(Some(seed)), &mut StdRng::seed_from_u64(seed));
        let mut run = Run::new(seed, &[Build::Current; 3], 3);
        run.write(1, 1, false);
        run.settle();
        run.cluster.set_conditions(hostile(rng));
        for id in 1..=3 {
            run.crash_and_restart(id, Build::Rebuilt, false);
        }
        run.expect_standings([Standing::Trusted; 3]);
    }
}
