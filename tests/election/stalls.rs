//! One stall slows down failover for seconds, and repeated stalls do not keep restarting the job. Time is virtual.

mod handover;
mod saves;
mod strikes;

use std::time::Duration;

use streamraft::sim::{Builder, Cluster, Conditions, Protocol};
use streamraft::{Config, Election};
use support::traces::listen;
use tracing::Level;

use crate::cluster::ms;
use crate::register::world::World;

#[derive(Clone, Copy, Debug)]
enum Victim {
    Leader,
    Standby,
    Host,
}

const VICTIMS: [Victim; 3] = [Victim::Leader, Victim::Standby, Victim::Host];

/// Replicas with the default durations. All times are in milliseconds.
trait Service {
    fn run(&mut self, time: u64);
    fn now(&self) -> Duration;
    /// The replica that has the lease, and its token.
    fn holder(&self) -> Option<(u64, u64)>;
    fn running(&self) -> Vec<u64>;
    fn pause(&mut self, id: u64, time: u64);
    fn crash(&mut self, id: u64);

    fn await_lease(&mut self) -> (u64, u64) {
        for _ in 0..4_000 {
            match self.holder() {
                Some(holder) => return holder,
                None => self.run(10),
            }
        }
        panic!("no replica gets a lease");
    }

    /// Returns when the victim runs again.
    fn stall(&mut self, victim: Victim, time: u64) {
        let (leader, _) = self.await_lease();
        let mut ids = self.running();
        match victim {
            Victim::Leader => ids = vec![leader],
            Victim::Standby => ids = Vec::from_iter(ids.into_iter().find(|id| *id != leader)),
            Victim::Host => {}
        }
        ids.into_iter().for_each(|id| self.pause(id, time));
        self.run(time);
    }

    /// Stalls all hosts until the lease has grown.
    fn overload(&mut self) {
        for _ in 0..3 {
            self.stall(Victim::Host, 1_000);
            self.run(3_000);
        }
    }

    /// Crashes the leader, and returns the time until the next lease.
    fn failover(&mut self) -> u128 {
        let ((leader, _), began) = (self.await_lease(), self.now());
        self.crash(leader);
        self.await_lease();
        (self.now() - began).as_millis()
    }

    /// Counts the new leases during eight stalls. The replicas run for `gap` after each.
    fn restarts(&mut self, victim: Victim, time: u64, gap: u64) -> usize {
        let mut leases = vec![self.await_lease()];
        for _ in 0..8 {
            self.stall(victim, time);
            self.run(gap);
            leases.push(self.await_lease());
        }
        leases.dedup();
        leases.len() - 1
    }
}

impl Service for World {
    fn run(&mut self, time: u64) {
        self.run(time);
    }

    fn now(&self) -> Duration {
        self.now
    }

    fn holder(&self) -> Option<(u64, u64)> {
        self.replicas.iter().find_map(|(id, replica)| {
            let (token, end) = replica.lease()?;
            (self.start + self.now < end).then_some((u64::from(*id), token))
        })
    }

    fn running(&self) -> Vec<u64> {
        self.replicas.keys().copied().map(u64::from).collect()
    }

    fn pause(&mut self, id: u64, time: u64) {
        self.stalled.insert(id as u8, self.now + ms(time));
    }

    fn crash(&mut self, id: u64) {
        self.kill(id as u8);
    }
}

struct PeerList<P: Protocol<Id = u64>>(Cluster<P>, Vec<u64>);

impl<P: Protocol<Id = u64>> Service for PeerList<P> {
    fn run(&mut self, time: u64) {
        self.0.run(ms(time)).unwrap();
    }

    fn now(&self) -> Duration {
        self.0.world().now()
    }

    fn holder(&self) -> Option<(u64, u64)> {
        let mut holders = self.0.world().lease_holders();
        holders.next().map(|(id, state)| (*id, state.term()))
    }

    fn running(&self) -> Vec<u64> {
        self.1.clone()
    }

    fn pause(&mut self, id: u64, time: u64) {
        self.0.pause(&id, ms(time));
    }

    fn crash(&mut self, id: u64) {
        self.1.retain(|it| *it != id);
        self.0.lose_power(&id).unwrap();
    }
}

fn durations(config: Config<u64>) -> Config<u64> {
    config
        .election_timeout(ms(1_000))
        .heartbeat_interval(ms(100))
}

fn peer_list<P: Protocol<Id = u64> + 'static>(nodes: Builder<P>, count: u64) -> Box<dyn Service> {
    let nodes = nodes.config(durations);
    let mut service = PeerList(nodes.build(0).unwrap(), (1..=count).collect());
    service.run(5_000);
    Box::new(service)
}

fn peers(count: u64) -> PeerList<Election<u64>> {
    let nodes = Cluster::elections(1..=count).config(durations);
    let mut service = PeerList(nodes.build(0).unwrap(), (1..=count).collect());
    service.run(5_000);
    service
}

type Start = fn(u64) -> Box<dyn Service>;

const REGISTER: Start = |count| Box::new(World::new(count as u8, 0));
const SHARES: Start = |count| Box::new(World::new(count as u8, 6));
const PEERS: Start = |count| peer_list(Cluster::elections(1..=count), count);
const GROUPS: Start = |count| peer_list(Cluster::groups(1..=count, 1), count);

const KINDS: [(&str, Start); 4] = [
    ("register", REGISTER),
    ("shares", SHARES),
    ("peer list", PEERS),
    ("groups", GROUPS),
];

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn failover_is_fast_again_15_seconds_after_a_single_stall() {
    for (name, start) in KINDS {
        for victim in VICTIMS {
            for time in [450, 2_000, 7_900, 25_000] {
                let mut service = start(3);
                service.stall(victim, time);
                service.run(15_000);
                let took = service.failover();
                assert!(took <= 600, "{name}, {victim:?}, {time} ms: {took} ms");
            }
        }
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_new_leader_does_not_prolong_the_lease_that_it_inherits_from_a_single_stall() {
    for (name, start) in KINDS {
        for crash_after in [1_000, 5_000, 11_000] {
            let mut service = start(5);
            service.stall(Victim::Host, 2_000);
            service.run(crash_after);
            service.failover();
            service.run(5_000);
            let took = service.failover();
            assert!(took <= 600, "{name}, {crash_after} ms: {took} ms");
        }
    }
}

/// When only the leader stalls, each stall hits another replica, which must know of the stalls before. With a peer list, the job
/// stays once a node with two strikes is elected. With a register, the handover adds a restart, and the successor's first stall may add one.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn repeated_stalls_soon_stop_restarting_the_job() {
    let kinds = [
        ("register", REGISTER, 4),
        ("peer list", PEERS, 6),
        ("groups", GROUPS, 4),
    ];
    for (name, start, most) in kinds {
        for victim in [Victim::Leader, Victim::Host] {
            for gap in [100, 5_000, 20_000] {
                let restarts = start(3).restarts(victim, 2_000, gap);
                assert!(restarts <= most, "{name}, {victim:?}, {gap} ms: {restarts}");
            }
        }
    }
}

#[test]
fn stalls_that_are_two_minutes_apart_count_as_repeated() {
    let mut service = REGISTER(2);
    for gap in [125_000, 20_000] {
        service.stall(Victim::Host, 700);
        service.run(gap);
    }
    let before = service.holder();
    service.stall(Victim::Host, 700);
    assert_eq!(Some(service.await_lease()), before);
}

#[test]
fn a_leader_that_crashes_and_restarts_does_not_count_as_a_stall() {
    let nodes = Cluster::elections(1..=3_u64).config(durations);
    let mut service = PeerList(nodes.build(0).unwrap(), vec![1, 2, 3]);
    service.run(5_000);
    let (leader, _) = service.await_lease();
    service.0.crash(&leader).unwrap();
    service.run(2_000);
    service.0.restart(&leader).unwrap();
    service.run(10_000);
    // This stall is too short to replace the leader, which is the node that has seen the restart.
    service.stall(Victim::Leader, 300);
    service.run(15_000);
    let took = service.failover();
    assert!(took <= 600, "{took} ms");
}

#[test]
fn a_short_second_stall_restores_the_lease_that_a_long_first_one_called_for() {
    for (name, start) in [("register", REGISTER), ("groups", GROUPS)] {
        let mut service = start(3);
        for time in [2_000, 360] {
            service.stall(Victim::Host, time);
            service.run(16_000);
        }
        let before = service.holder();
        service.stall(Victim::Host, 6_500);
        assert_eq!(Some(service.await_lease()), before, "{name}");
    }
}

#[test]
fn only_a_successor_that_has_waited_for_an_extended_lease_says_so() {
    type End = fn(&mut Cluster, &u64);
    let power_loss: End = |cluster, id| cluster.lose_power(id).unwrap();
    let crash: End = |cluster, id| cluster.crash(id).unwrap();
    let proven_exit: End = |cluster, id| {
        cluster.set_conditions(Conditions::good().no_proxies());
        cluster.crash(id).unwrap();
    };
    let handover: End = |cluster, id| _ = cluster.ask(id, streamraft::Command::Resign).unwrap();
    for (is_extended, end, lines) in [
        (true, power_loss, 1),
        (true, crash, 1),
        (true, proven_exit, 0),
        (true, handover, 0),
        (false, power_loss, 0),
    ] {
        let mut service = peers(3);
        if is_extended {
            service.overload();
        }
        let (log, _guard) = listen(Level::WARN);
        let (leader, _) = service.await_lease();
        let lease = service
            .0
            .world()
            .state(&leader)
            .unwrap()
            .lease_duration()
            .unwrap();
        end(&mut service.0, &leader);
        service.run(9_000);
        assert_ne!(service.await_lease().0, leader);
        let line = format!(
            "the failover has waited for a lease of {lease:?} instead of 500ms, because delays had extended it: `max_lease_duration`"
        );
        let counts = [log.count("the failover has waited"), log.count(&line)];
        assert_eq!(counts, [lines; 2], "{:#?}", log.lines());
    }
}
