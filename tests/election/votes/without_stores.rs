//! Without stores, terms follow wall-clock time, so tokens rise although nodes forget their terms.

use streamraft::sim::{Builder, Cluster, Faults};
use streamraft::{Command, Config, Election};
use support::seeds::seeds;

use crate::cluster::{Failed, holder, ms, order, state};

/// Clocks that hardly drift, so that only the most recent tokens are exempt from the check.
fn precise(cluster: Builder<Election<u64>>) -> Builder<Election<u64>> {
    cluster.config(|config| config.max_clock_drift(0.001))
}

#[test]
fn tokens_rise_and_leases_stay_apart_whichever_voters_restart() -> Result<(), Failed> {
    for seed in seeds(12) {
        let cluster = precise(Cluster::elections(1..=3 + seed % 2 * 2));
        let cluster = cluster.inputs(|_, _| Some(Command::Resign));
        let cluster = cluster.last_inputs(|_, _| None);
        cluster.without_stores(ms(seed % 3 * 50)).run(seed)?;
    }
    Ok(())
}

#[test]
fn tokens_rise_although_the_voters_change_and_nodes_restart_with_stale_lists() -> Result<(), Failed>
{
    for seed in seeds(12) {
        let cluster = precise(Cluster::elections(1..=3_u64).joiners([4, 5]));
        cluster.without_stores(ms(seed % 3 * 200)).run(seed)?;
    }
    Ok(())
}

#[test]
fn the_simulator_finds_falling_tokens_if_the_nodes_count_their_terms() {
    let counting = Cluster::of(1..=3_u64, |boot| {
        let config = Config::with_id(*boot.id, 1..=3)?.seed(boot.seed);
        Election::new(
            config.election_timeout(ms(150)).heartbeat_interval(ms(40)),
            boot.now,
        )
    });
    let counting = counting.faults(Faults::none().crashes()).shrinking(0);
    let failure = precise(counting)
        .without_stores(ms(0))
        .check(0..50)
        .unwrap_err();
    assert_eq!(
        failure.invariant(),
        "tokens rise without stores",
        "{failure}"
    );
}

#[test]
fn a_node_with_a_store_counts_its_terms_although_it_knows_the_time() -> Result<(), Failed> {
    let mut cluster = Cluster::of(1..=3_u64, |boot| {
        Election::new(boot.config().wall_clock(ms(1 << 40), boot.now), boot.now)
    })
    .build(1)?;
    let mut terms = Vec::new();
    for _ in 0..4 {
        cluster.run(ms(2_000))?;
        let leader = holder(cluster.world()).expect("a leader");
        terms.push(state(&cluster, leader).term());
        order(&mut cluster, leader, Command::Resign)?;
    }
    assert_eq!(terms, [1, 2, 3, 4]);
    Ok(())
}
