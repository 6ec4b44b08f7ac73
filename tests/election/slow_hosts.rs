//! Random runs have hosts that degrade. The work leaves such a host: with a register in a handover under an extended
//! lease, and with a peer list when a stall outlasts the lease.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use streamraft::Config;
use streamraft::register_election::Settings;
use streamraft::sim::{Builder, Cluster, Event, Faults, Invariant, Protocol, World};
use support::cores::on_all_cores;

use crate::cluster::ms;

const LEASE: Duration = Duration::from_millis(150);

/// The simulator's own durations would keep the lease fixed.
fn adaptive(config: Config<u64>) -> Config<u64> {
    config.lease_duration(LEASE).max_lease_duration(LEASE * 16)
}

/// Notices when a leader with an extended lease is replaced before that lease has run out, which only a handover allows.
#[derive(Debug)]
struct Handovers {
    /// The last holder of a lease, and the end of that lease if it is extended.
    holder: Option<(u64, Option<Duration>)>,
    /// The length of that holder's first lease. Some replicas with a register are configured with a longer one.
    configured: Option<Duration>,
    is_seen: Rc<Cell<bool>>,
    /// Any other holder counts, too.
    counts_failovers: bool,
}

impl<P: Protocol<Id = u64>> Invariant<P> for Handovers {
    fn name(&self) -> &'static str {
        "a record of the handovers"
    }

    fn check(&mut self, event: &Event<'_, P>, world: &World<P>) -> Result<(), String> {
        let (Event::Drained { .. }, Some((&id, state))) = (event, world.lease_holders().next())
        else {
            return Ok(());
        };
        if self.holder.is_none_or(|(last, _)| last != id) {
            let end = self.holder.and_then(|(_, end)| end);
            let is_failover = self.counts_failovers && self.holder.is_some();
            (self.is_seen).update(|it| it || is_failover || Some(world.now()) < end);
            self.configured = state.lease_duration();
        }
        let end = state
            .lease()
            .filter(|_| state.lease_duration() > self.configured);
        self.holder = Some((id, end.and_then(|end| world.time_when(&id, end))));
        Ok(())
    }
}

/// Each run has one pause or crash beside its degrading host, if any. Without commands, only the stalls can cause a handover.
fn check<P: Protocol<Id = u64>>(what: &str, few: u64, cluster: impl Fn(u64) -> Builder<P> + Sync) {
    let counts_failovers = what != "register";
    let run = |seed| {
        let is_seen = Rc::new(Cell::new(false));
        let shared = Rc::clone(&is_seen);
        let cluster = cluster(seed).invariant(move || Handovers {
            holder: None,
            configured: None,
            is_seen: Rc::clone(&shared),
            counts_failovers,
        });
        let cluster = cluster.faults(Faults::none().pauses().crashes().steps(1, 1));
        let summary = cluster.last_inputs(|_, _| None).run(seed).unwrap();
        let has_degraded = summary.faults.contains_key("degrade");
        [true, has_degraded, has_degraded && is_seen.get()].map(u64::from)
    };
    let add = |sum: &mut [u64; 3], run: &[u64; 3]| *sum = [0, 1, 2].map(|at| sum[at] + run[at]);
    let [seeds, degraded, handovers] = on_all_cores(few, run, add);
    println!(
        "evidence | degrading hosts, {what} | seeds={seeds} degraded={degraded} handovers={handovers}"
    );
    // In the other runs, a stall outlasts the lease, or the host recovers early.
    assert!(
        seeds < few || handovers * 3 > degraded,
        "too few runs move the work"
    );
}

#[test]
fn random_runs_move_the_work_off_a_degrading_host_with_a_peer_list() {
    check("peer list", 24, |seed| {
        let drain = ms(seed / 2 % 2 * 100);
        Cluster::elections(1..=3 + seed % 2 * 2).config(move |it| adaptive(it).drain_timeout(drain))
    });
    check("witness", 12, |_| {
        Cluster::witnessed(1..=2_u64, 9).config(adaptive)
    });
    check("log", 12, |_| Cluster::logs(1..=3_u64).config(adaptive));
}

#[test]
fn random_runs_move_the_work_off_a_degrading_host_with_a_register() {
    check("register", 12, |seed| {
        Cluster::register_elections(1..=2 + seed % 2, 9, move |_| Settings {
            promise: LEASE,
            lifetime: LEASE * 32,
            drain_timeout: ms(seed / 2 % 2 * 150),
            ..Settings::default()
        })
    });
}

/// A simulated leader would keep its lease for the whole drain, which is no fault of the election.
#[test]
fn no_host_degrades_if_the_drain_would_outlast_its_stalls() {
    let faults = Faults::none().pauses().crashes().steps(1, 1);
    let peers = Cluster::elections(1..=3_u64).config(|it| adaptive(it).drain_timeout(LEASE * 40));
    let replicas = Cluster::register_elections(1..=3_u64, 9, |_| Settings {
        promise: LEASE,
        lifetime: LEASE * 32,
        drain_timeout: LEASE * 40,
        ..Settings::default()
    });
    let (peers, replicas) = (peers.faults(faults), replicas.faults(faults));
    for seed in 0..12 {
        for summary in [peers.run(seed).unwrap(), replicas.run(seed).unwrap()] {
            assert!(!summary.faults.contains_key("degrade"));
        }
    }
}

#[test]
fn a_degrading_host_restarts_no_node_in_a_run_without_crashes() {
    // A host degrades only if it leads, so earlier steps must leave time for an election.
    let faults = Faults::none().pauses().steps(4, 4);
    let cluster = Cluster::elections(1..=3_u64)
        .config(adaptive)
        .faults(faults);
    let faults = Vec::from_iter((0..60).flat_map(|seed| cluster.run(seed).unwrap().faults));
    let has = |name: &str| faults.iter().any(|(it, _)| *it == name);
    assert!(has("degrade") && !has("restart"), "{faults:?}");
}
