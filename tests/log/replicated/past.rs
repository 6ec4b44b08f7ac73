//! A cluster with a past is as small and as fast as a fresh one with the same data.
//!
//! A past is a series of writes, each followed by an episode such as a deployment, a crash or a crowd of clients. After a calm hour on
//! virtual time, the cluster is compared with one that has only received the writes.

mod cluster;

use std::time::{Duration, UNIX_EPOCH};

use streamraft::Replica;
use streamraft::sim::Rng;
use support::cores::on_all_cores;

use cluster::{Cluster, ELECTION_TIMEOUT, TRAILING};

/// A session with one small answer takes less than this in a snapshot. A node that cannot close its session may leave one behind.
const SMALL_SESSION: u64 = 64;

#[derive(Clone, Copy, Debug)]
enum Episode {
    /// All nodes are restarted cleanly, one at a time.
    Deployment,
    /// The node that took the writes crashes, and restarts.
    Crash,
    /// All nodes crash together.
    PowerFailure,
    /// A node with a new id replaces the one that took the writes, which has crashed or is stopped afterwards.
    Replacement { has_crashed: bool },
    /// Remote clients write once each, and exit.
    Clients { count: u64, closes: bool },
}

#[derive(Clone, Copy, Debug)]
struct Step {
    /// The node that takes the writes. 0 is the leader.
    node: usize,
    /// The size of the large commands, and the number of the concurrent small ones that follow them.
    bytes: usize,
    burst: u64,
    episode: Episode,
}

#[derive(Debug)]
struct Footprint {
    /// The most bytes of entries on one node: after the calm period, and at any time.
    log: u64,
    peak_log: u64,
    /// The size of the next snapshot, and so of a backup.
    snapshot: u64,
    /// The memory of all nodes, without their stores.
    heap: u64,
    /// How long a write takes when the leader has just crashed.
    failover: Duration,
}

fn random_past(seed: u64) -> Vec<Step> {
    let mut rng = Rng::new(seed);
    let replacement = |has_crashed| Episode::Replacement { has_crashed };
    let clients = |count, closes| Episode::Clients { count, closes };
    // Each seed has only some kinds of episodes, because one kind can clean up after another.
    let mut kinds = vec![
        Episode::Deployment,
        Episode::Crash,
        Episode::PowerFailure,
        replacement(false),
        replacement(true),
        clients(100, true),
        clients(rng.up_to(1_000), false),
    ];
    let count = 1 + rng.below(4);
    while kinds.len() > count {
        kinds.remove(rng.below(kinds.len()));
    }
    let (steps, nodes) = (20 + rng.up_to(40), rng.below(2)..3);
    let step = |_| Step {
        node: nodes.start + rng.below(nodes.len()),
        bytes: (64 << 10) + rng.below(TRAILING as usize / 2),
        burst: 1 + rng.up_to(300),
        episode: kinds[rng.below(kinds.len())],
    };
    (0..steps).map(step).collect()
}

/// Runs the steps, or only their writes if the cluster `is_fresh`.
fn footprint(seed: u64, past: &[Step], is_fresh: bool) -> Footprint {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    let (cluster, mut footprint) = runtime.block_on(async {
        Replica::begin_simulation(seed, UNIX_EPOCH + Duration::from_secs(1_800_000_000));
        let mut cluster = Cluster::new(seed).await;
        for step in past {
            let id = cluster.leader_first()[step.node];
            cluster.write_bytes(id, step.bytes).await;
            cluster.write_burst(id, step.burst).await;
            match step.episode {
                // The sessions of clients that never close them stay until they are evicted, as the reference says.
                Episode::Clients { count, closes } if !is_fresh || !closes => {
                    cluster.serve_clients(count, closes).await;
                }
                Episode::Clients { .. } => {}
                _ if is_fresh => {}
                Episode::Deployment => cluster.deploy().await,
                Episode::Crash => cluster.crash_and_restart(&[id]).await,
                Episode::PowerFailure => cluster.crash_and_restart(&cluster.leader_first()).await,
                Episode::Replacement { has_crashed } => cluster.replace(id, has_crashed).await,
            }
        }
        let minutes = if is_fresh { 1 } else { 60 };
        cluster.stay_calm(minutes).await;
        let footprint = Footprint {
            log: cluster.log_bytes(),
            snapshot: cluster.next_snapshot_len().await,
            failover: cluster.fail_over().await,
            peak_log: cluster.peak_log,
            heap: 0,
        };
        (cluster, footprint)
    });
    let mut stores = Vec::with_capacity(3);
    let freed = allocation_counter::measure(|| {
        stores.extend(cluster.into_stores());
        // The runtime owns the state machines.
        drop(runtime);
    });
    footprint.heap = freed.bytes_current.unsigned_abs();
    footprint
}

fn check(seed: u64, past: &[Step]) {
    let [aged, fresh] = [false, true].map(|is_fresh| footprint(seed, past, is_fresh));
    let leftovers = SMALL_SESSION * 3 * past.len() as u64;
    let excess = [
        ("log", aged.log > fresh.peak_log * 5 / 4),
        ("peak of the log", aged.peak_log > fresh.peak_log * 3 / 2),
        ("snapshot", aged.snapshot > fresh.snapshot + leftovers),
        ("heap", aged.heap > fresh.heap * 5 / 4 + (64 << 10)),
        (
            "failover",
            aged.failover > fresh.failover + ELECTION_TIMEOUT,
        ),
    ];
    let excess = Vec::from_iter(excess.iter().filter(|it| it.1).map(|it| it.0));
    let figures = format!("with the past: {aged:?}\nfresh: {fresh:?}");
    assert!(
        excess.is_empty(),
        "too large: {excess:?}\n{figures}\n{past:?}"
    );
    if support::seeds::is_repeated() {
        println!("{figures}");
    }
}

/// Repeats one step on a follower.
fn routine(count: usize, bytes: usize, burst: u64, episode: Episode) -> Vec<Step> {
    let step = Step {
        node: 1,
        bytes,
        burst,
        episode,
    };
    vec![step; count]
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_log_is_purged_although_no_run_of_its_node_fills_it() {
    check(
        0,
        &routine(10, TRAILING as usize / 2, 1, Episode::Deployment),
    );
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn one_leader_forgets_all_the_nodes_that_were_replaced() {
    let episode = Episode::Replacement { has_crashed: false };
    check(0, &routine(12, 0, 200, episode));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn random_pasts_leave_no_trace() {
    let run = |seed| {
        let past = random_past(seed);
        check(seed, &past);
        past.len()
    };
    let episodes = on_all_cores(2, run, |sum, steps| *sum += steps);
    println!("evidence | pasts of typed state | episodes={episodes}");
}
