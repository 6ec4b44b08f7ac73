//! Nodes, meshes and sockets in turmoil's simulation: partitions, held messages, crashes and restarts. The time is
//! simulated, and a seed always gives the same run.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::{future, stream};
use streamraft::store::MemoryStore;
use streamraft::transport::PeerAddr;
use streamraft::{NodeId, NodeType};
use support::seeds::one_seed;
use turmoil::Sim;
use turmoil::net::{TcpListener, TcpStream};

use crate::mesh::net::*;

const HOSTS: [&str; 5] = ["a", "b", "c", "d", "e"];
const PORT: u16 = 7000;

/// A state that a node has shown, with its time.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Shown {
    at: Duration,
    id: &'static str,
    leads: bool,
    term: u64,
    leader: Option<String>,
}

/// A cluster with one node per host, and all states that its nodes have shown.
struct World<'a> {
    sim: Sim<'a>,
    shown: Rc<RefCell<Vec<Shown>>>,
}

/// Runs a node from its start to its crash.
async fn live(
    id: &'static str,
    seed: u64,
    disk: MemoryStore,
    shown: Rc<RefCell<Vec<Shown>>>,
) -> turmoil::Result {
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
    let incoming = stream::unfold(listener, |listener| async move {
        let accepted = listener.accept().await;
        Some((accepted.map(|(socket, _)| future::ok(socket)), listener))
    });
    let dial = |addr: PeerAddr| async move { TcpStream::connect(addr.to_string()).await };
    let mut builder = Mesh::builder(CLUSTER, NodeId::new(id)?)
        .idle_timeout(Duration::from_secs(1))
        .handshake_timeout(Duration::from_millis(500))
        .seed(seed);
    for host in HOSTS {
        builder = builder.peer(NodeId::new(host)?, format!("{host}:{PORT}"));
    }
    let mut config = Config::new(id, HOSTS)?
        .cluster(CLUSTER)
        .seed(seed)
        .first_term(1);
    if let Some(saved) = disk.saved() {
        config = config.restore(saved);
    }
    let node = TinyRaft::new(config)?.durable(disk);
    let mut node = node.over(builder.build_over(incoming, dial)?);
    while let Some(state) = node.next().await {
        // An error means a lost connection. The mesh dials again.
        let Ok(state) = state else { continue };
        shown.borrow_mut().push(Shown {
            at: turmoil::sim_elapsed().unwrap(),
            id,
            leads: state.node_type() == NodeType::Leader,
            term: state.term(),
            leader: state.leader().map(ToString::to_string),
        });
    }
    Ok(())
}

impl World<'_> {
    fn new(seed: u64) -> Self {
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .simulation_duration(Duration::from_secs(600))
            .tick_duration(Duration::from_millis(5))
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(Duration::from_millis(20))
            .build();
        let shown = Rc::new(RefCell::new(Vec::new()));
        for (number, id) in (0..).zip(HOSTS) {
            let (disk, shown) = (MemoryStore::new(), Rc::clone(&shown));
            sim.host(id, move || {
                live(id, seed * 10 + number, disk.clone(), Rc::clone(&shown))
            });
        }
        Self { sim, shown }
    }

    fn run(&mut self, time: Duration) {
        let until = self.sim.elapsed() + time;
        while self.sim.elapsed() < until {
            self.sim.step().unwrap();
        }
        self.check();
    }

    /// Checks that each term has one leader, and that no node's term decreases.
    fn check(&self) {
        let (mut leaders, mut terms) = (BTreeMap::new(), BTreeMap::new());
        for shown in &*self.shown.borrow() {
            if shown.leads {
                let leader = leaders.entry(shown.term).or_insert(shown.id);
                assert_eq!(*leader, shown.id, "two leaders in term {}", shown.term);
            }
            let before = terms.insert(shown.id, shown.term).unwrap_or(0);
            assert!(before <= shown.term, "{shown:?} after term {before}");
        }
    }

    fn last(&self, id: &str) -> Shown {
        let shown = self.shown.borrow();
        let last = shown.iter().rev().find(|shown| shown.id == id);
        last.unwrap_or_else(|| panic!("{id} has shown nothing"))
            .clone()
    }

    /// The leader that all of these nodes follow in the same term, and that term.
    fn agreed(&self, ids: &[&'static str]) -> (&'static str, u64) {
        let all: Vec<_> = ids.iter().map(|id| self.last(id)).collect();
        let leads: Vec<_> = all.iter().filter(|shown| shown.leads).collect();
        let &[leader] = &leads[..] else {
            panic!("not one leader: {all:#?}");
        };
        for shown in &all {
            assert_eq!(shown.term, leader.term, "{all:#?}");
            assert_eq!(shown.leader.as_deref(), Some(leader.id), "{all:#?}");
        }
        (leader.id, leader.term)
    }

    fn others(than: &[&str]) -> Vec<&'static str> {
        HOSTS.into_iter().filter(|id| !than.contains(id)).collect()
    }
}

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

/// Runs through everything that turmoil can do to a cluster. Returns all states shown.
fn story(seed: u64) -> Vec<Shown> {
    let mut world = World::new(seed);
    world.run(secs(3));
    world.agreed(&HOSTS);
    let shown = world.shown.borrow().clone();
    let cold_start = shown.iter().find(|shown| shown.leads).unwrap().at;
    assert!(cold_start < secs(2), "{cold_start:?} of simulated time");
    world.leader_alone(Sim::partition, Sim::repair);
    world.leader_alone(Sim::hold, Sim::release);
    world.two_against_three();
    world.crash_and_bounce();
    world.shown.take()
}

type Between<'a> = fn(&Sim<'a>, &'static str, &'static str);

impl<'a> World<'a> {
    fn between(&self, some: &[&'static str], others: &[&'static str], what: Between<'a>) {
        for one in some {
            for other in others {
                what(&self.sim, one, other);
            }
        }
    }

    /// Cuts the leader off from the others, who elect a new one. Then messages pass again, or arrive late.
    fn leader_alone(&mut self, cut: Between<'a>, mend: Between<'a>) {
        let (first, term) = self.agreed(&HOSTS);
        let rest = Self::others(&[first]);
        self.between(&[first], &rest, cut);
        self.run(secs(3));
        let second = self.agreed(&rest);
        assert!(second.1 > term);
        assert!(!self.last(first).leads, "it has no quorum");
        self.between(&[first], &rest, mend);
        self.run(secs(3));
        assert_eq!(
            self.agreed(&HOSTS),
            second,
            "who is back takes it from nobody"
        );
    }

    fn two_against_three(&mut self) {
        let (leader, _) = self.agreed(&HOSTS);
        let few = [leader, Self::others(&[leader])[0]];
        let many = Self::others(&few);
        self.between(&few, &many, Sim::partition);
        self.run(secs(3));
        let next = self.agreed(&many);
        assert!(few.iter().all(|id| !self.last(id).leads));
        self.between(&few, &many, Sim::repair);
        self.run(secs(3));
        assert_eq!(self.agreed(&HOSTS), next);
    }

    /// Crashes the leader, then all nodes at once. After the restart, they must know their terms.
    fn crash_and_bounce(&mut self) {
        let (leader, term) = self.agreed(&HOSTS);
        self.sim.crash(leader);
        self.run(secs(3));
        let next = self.agreed(&Self::others(&[leader]));
        assert!(next.1 > term);
        self.sim.bounce(leader);
        self.run(secs(3));
        assert_eq!(self.agreed(&HOSTS), next);

        for id in HOSTS {
            self.sim.crash(id);
        }
        for id in HOSTS {
            self.sim.bounce(id);
        }
        self.run(secs(3));
        assert!(self.agreed(&HOSTS).1 > next.1, "terms are on disk");
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn partitions_delays_and_crashes_leave_one_leader_per_term() {
    let (seed, _repeat) = one_seed(7);
    // A seed always gives the same run.
    assert!(story(seed) == story(seed));
}

/// Links slow down and break at random, many times.
#[test]
fn random_link_failures_never_cause_two_leaders_in_a_term() {
    let (seed, _repeat) = one_seed(3);
    let mut world = World::new(seed);
    world.sim.set_fail_rate(0.005);
    world.run(secs(20));
    world.sim.set_fail_rate(0.0);
    world.run(secs(4));
    world.agreed(&HOSTS);
}
