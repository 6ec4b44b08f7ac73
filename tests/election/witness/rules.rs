//! When a witness votes, and how often its register is used.

use super::*;

/// How long there is no leader after the leader was killed.
fn takeover(voters: &[u64], latency: Duration, lease: Duration, seed: u64) -> Duration {
    run(async {
        let mut cluster = Cluster::new(voters.iter().copied(), latency, lease, seed);
        let leader = cluster.settled().await;
        cluster.kill(leader).await;
        cluster.leader().await.1
    })
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_witness_delays_a_takeover_by_at_most_three_operations() {
    const RUNS: u32 = 6;
    for (latency, lease) in [(2, 600), (30, 600), (200, 1_000)] {
        let (latency, lease) = (ms(latency), ms(lease));
        let mean = |voters: &[u64]| {
            let times = (0..RUNS).map(|seed| takeover(voters, latency, lease, seed.into()));
            times.sum::<Duration>() / RUNS
        };
        let (pair, three) = (mean(&[1, 2, WITNESS]), mean(&[1, 2, 3]));
        println!(
            "evidence | takeover with a lease of {lease:?} | three nodes {three:?}, two and a register that answers in {latency:?} {pair:?}"
        );
        assert!(pair <= three + latency * 3 + ms(20));
    }
}

/// Each heartbeat then goes to the witness too, and renews its promise.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_witness_delays_a_takeover_further_with_a_heartbeat_of_half_the_lease() {
    let lease = ms(1_000);
    for seed in 0..6 {
        let took = run(async {
            let voters = [1, 2, WITNESS];
            let mut pair = Cluster::with_heartbeat_interval(voters, ms(2), lease, lease / 2, seed);
            let leader = pair.settled().await;
            pair.kill(leader).await;
            pair.leader().await.1
        });
        println!("evidence | takeover with a heartbeat of half the lease | {took:?}");
        assert!(took <= lease * 3, "{took:?}");
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn either_replica_leads_alone_without_interruption() {
    for (latency, lease) in [(2, 600), (30, 600), (200, 1_000)] {
        run(async {
            let mut pair = Cluster::new([1, 2, WITNESS], ms(latency), ms(lease), 0);
            for _ in 0..2 {
                let leader = pair.settled().await;
                // The follower fails, and the leader keeps its lease.
                let follower = 3 - leader;
                pair.kill(follower).await;
                assert_eq!(pair.watch(ms(10_000)).await, Duration::ZERO, "{latency} ms");
                pair.start(follower);
                let leader = pair.settled().await;
                // The leader fails, and the follower takes over.
                pair.kill(leader).await;
                assert_eq!(pair.leader().await.0, 3 - leader);
                assert_eq!(pair.watch(ms(10_000)).await, Duration::ZERO, "{latency} ms");
                pair.start(leader);
            }
        });
    }
}

#[test]
fn an_idle_replica_reads_the_register_once_a_minute() {
    run(async {
        let pair = Cluster::pair(ms(5));
        pair.settled().await;
        // At its first look, a replica tells the witness that it has a vote.
        pair.rest(ms(61_000)).await;
        pair.row.with(|state| (state.reads, state.writes) = (0, 0));
        pair.rest(ms(600_000)).await;
        let (reads, writes) = pair.row.with(|state| (state.reads, state.writes));
        assert_eq!(writes, 0);
        assert!(
            (18..=22).contains(&reads),
            "{reads} reads by two nodes in ten minutes"
        );
    });
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn two_replicas_can_lead_without_the_register_but_one_cannot() {
    run(async {
        let mut pair = Cluster::pair(ms(5));
        pair.settled().await;
        pair.row.with(|state| state.is_away = true);
        pair.rest(ms(600_000)).await;
        let leader = pair.leaders()[0];
        pair.kill(leader).await;
        assert_eq!(
            pair.watch(ms(20_000)).await,
            ms(20_000),
            "one of three votes"
        );
        pair.row.with(|state| state.is_away = false);
        let (next, took) = pair.leader().await;
        assert_eq!(next, 3 - leader);
        assert!(took < ms(3_000), "{took:?}");
    });
}

#[test]
fn a_register_unavailable_at_the_start_gets_its_vote_later() {
    run(async {
        let pair = Cluster::pair(ms(5));
        pair.row.with(|state| state.is_away = true);
        pair.has_voters(&[1, 2]).await;
        pair.rest(ms(100_000)).await;
        pair.row.with(|state| state.is_away = false);
        pair.settled().await;
    });
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_deleted_or_restored_register_has_no_vote_until_both_replicas_run() {
    run(async {
        let mut pair = Cluster::pair(ms(5));
        let leader = pair.settled().await;
        let backup = pair.row.with(|state| state.value.clone());
        // The other replica relies on the witness, which is not in the backup.
        pair.kill(leader).await;
        pair.leader().await;
        pair.start(leader);
        pair.settled().await;
        assert_ne!(pair.row.with(|state| state.value.clone()), backup);
        for value in [backup, None] {
            pair.row.with(|state| state.value = value.clone());
            let leader = pair.leader().await.0;
            pair.kill(3 - leader).await;
            assert!(
                pair.watch(ms(20_000)).await > ms(18_000),
                "a vote without memory counted"
            );
            // No replica that has seen the loss is left.
            pair.kill(leader).await;
            for id in [1, 2] {
                pair.start(id);
            }
            pair.gets_over_a_loss().await;
            pair.row.with(|state| state.value = None);
            pair.gets_over_a_loss().await;
        }
    });
}

#[test]
fn a_cut_between_the_replicas_does_not_depose_the_leader() {
    run(async {
        let pair = Cluster::pair(ms(5));
        let leader = pair.settled().await;
        let before = pair.reigns();
        // The other replica has read the register before it was needed.
        pair.rest(ms(61_000)).await;
        // Both replicas reach the register all the time.
        pair.net.cut.lock().unwrap().push(3 - leader);
        assert_eq!(pair.watch(ms(10_000)).await, Duration::ZERO);
        pair.net.cut.lock().unwrap().clear();
        assert_eq!(pair.watch(ms(10_000)).await, Duration::ZERO);
        assert_eq!(pair.reigns(), before);
    });
}

#[test]
fn the_register_never_gets_the_same_value_twice() {
    run(async {
        let mut pair = Cluster::pair(ms(5));
        for _ in 0..5 {
            let leader = pair.settled().await;
            pair.kill(leader).await;
            pair.leader().await;
            pair.watch(ms(5_000)).await;
            pair.start(leader);
        }
        let written = pair.row.with(|state| state.written.clone());
        let different: BTreeSet<_> = written.iter().collect();
        assert!(written.len() > 20, "only {} writes", written.len());
        assert_eq!(different.len(), written.len());
    });
}

#[test]
fn a_register_that_ignores_a_condition_lets_no_replica_lead_alone() {
    for (ignores, rule) in [(true, "If-Match"), (false, "If-None-Match")] {
        run(async {
            let (log, _listening) = support::traces::listen(tracing::Level::ERROR);
            // An earlier release has given the witness its vote.
            let mut pair = Cluster::pair(ms(5));
            pair.settled().await;
            pair.kill(1).await;
            pair.kill(2).await;
            pair.row.with(|state| state.ignores = Some(ignores));
            pair.start(1);
            assert_eq!(pair.watch(ms(10_000)).await, ms(10_000));
            assert_eq!(log.count(rule), 1, "{:#?}", log.lines());
            pair.start(2);
            pair.leader().await;
        });
    }
}

/// The port of a node that is not part of any running cluster.
fn outside(cluster: &str, row: &Row) -> Witnessed<Port, u64> {
    let config = Config::with_id(1, [1, 2]).unwrap();
    let config = config.cluster(cluster).witness(WITNESS);
    let (net, (outbox, inbox)) = (Net::default(), unbounded());
    net.inboxes.lock().unwrap().insert(1, outbox);
    let port = Port { me: 1, net, inbox };
    Witnessed::new(port, &config, row.clone())
}

#[test]
fn a_register_that_never_answers_counts_as_a_failure() {
    run(async {
        let row = Row::default();
        row.with(|state| state.latency = ms(86_400_000));
        let mut port = outside("orders", &row);
        let message = tokio::time::timeout(ms(180_000), port.next()).await;
        assert!(message.is_err(), "{message:?}");
        assert!((1..=3).contains(&port.failures()), "{}", port.failures());
    });
}

#[test]
fn an_old_outage_hides_no_later_fault_of_the_register() {
    run(async {
        let (log, _listening) = support::traces::listen(tracing::Level::WARN);
        // The first faults are slow answers, and the others are timeouts.
        for (latency, line) in [(400, "register is slow"), (86_400_000, "no response")] {
            let row = Row::default();
            let mut port = Box::pin(outside("orders", &row).for_each(async |_| ()));
            let mut counts = Vec::new();
            for (latency, minutes) in [(latency, 9), (1, 20), (latency, 4)] {
                row.with(|state| state.latency = ms(latency));
                let _ = tokio::time::timeout(ms(minutes * 60_000 - 10_000), &mut port).await;
                counts.push(log.count(line));
            }
            assert!(counts[0] == 4 && counts[2] >= counts[1] + 2, "{counts:?}");
        }
    });
}

#[test]
fn a_register_of_another_cluster_is_refused() {
    run(async {
        let orders = Cluster::pair(ms(5));
        orders.settled().await;
        let value = orders.row.with(|state| state.value.clone());
        let mut port = outside("billing", &orders.row);
        let message = tokio::time::timeout(ms(1_000), port.next()).await;
        assert!(message.is_err(), "{message:?}");
        assert_eq!(port.failures(), 1);
        assert_eq!(orders.row.with(|state| state.value.clone()), value);
    });
}

#[test]
fn raft_and_groups_refuse_a_witness() {
    let config = || Config::with_id(1, [1, 2]).unwrap().witness(WITNESS);
    let log = Raft::new(config(), LogLimits::default(), MemoryLog::new());
    let groups = Groups::<u64, u64>::new(&config());
    for error in [
        log.unwrap_err().to_string(),
        groups.unwrap_err().to_string(),
    ] {
        assert!(
            error.contains("does not support a witness") && error.contains("use a third node"),
            "{error}"
        );
    }
    let listed = Config::with_id(1, [1, 2, WITNESS])
        .unwrap()
        .witness(WITNESS);
    let error = TinyRaft::new(listed).unwrap_err().to_string();
    assert!(error.contains("in the list of nodes"), "{error}");
}
