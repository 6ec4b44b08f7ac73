//! A seeded simulation of comparisons: a replica that differs is named in the end, whatever the failovers and however slow the digests.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, SinkExt, StreamExt};
use streamraft::raft::{Applied, AppliedStream, Client, LogLimits, Raft};
use streamraft::sim::Rng;
use streamraft::{Command, Config, Inbound};
use support::seeds::seeds;
use support::traces::listen;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tracing::Level;

use crate::ms;
use crate::node::{Group, Troubled};

/// The replica that differs.
const FAULTY: u64 = 3;

/// A state machine that computes its digests in the background, and skips a request while it is busy with `at_once` others.
async fn digest(
    mut applied: AppliedStream,
    client: Client<u64>,
    is_faulty: bool,
    (time, at_once): (Duration, usize),
) {
    let threads = Arc::new(Semaphore::new(at_once));
    while let Some(item) = applied.next().await {
        if let Applied::Compare(index) = item
            && let Ok(thread) = Arc::clone(&threads).try_acquire_owned()
        {
            let client = client.clone();
            tokio::spawn(async move {
                sleep(time).await;
                client.report_state(index, &is_faulty);
                drop(thread);
            });
        }
    }
}

/// Three nodes whose heartbeats are so rare that an hour passes quickly.
fn cluster(time: Duration, at_once: usize) -> Group {
    let mut group = Group::default();
    for id in 1..=3 {
        let config = Config::with_id(id, 1..=3).unwrap().bootstrap().seed(id);
        let config = (config.election_timeout(ms(2_000))).heartbeat_interval(ms(600));
        let mut node = Raft::new(config, LogLimits::default(), Troubled::default()).unwrap();
        let (applied, client) = (node.applied_with_rules(0, 0), node.client());
        tokio::spawn(digest(applied, client, id == FAULTY, (time, at_once)));
        group.nodes.insert(id, node);
    }
    group
}

async fn hand_over(group: &mut Group) {
    let leader = group.leader().unwrap();
    let node = group.nodes.get_mut(&leader).unwrap();
    let transfer = Inbound::FromSelf(Command::Transfer(leader % 3 + 1));
    node.feed(transfer).await.unwrap();
    group.run(ms(100)).await;
    assert_ne!(group.leader(), Some(leader));
}

async fn await_verdict(group: &mut Group, limit: Duration, is_busy: bool) {
    let (leader, end) = (group.leader().unwrap(), Instant::now() + limit);
    while group.nodes[&leader].differing().count() == 0 {
        assert!(Instant::now() < end, "the comparisons have stopped");
        if is_busy {
            group.client(leader).propose("x").now_or_never();
        }
        group.run(ms(5_000)).await;
    }
    let named = group.nodes[&leader].differing().map(|(id, _)| *id);
    assert_eq!(Vec::from_iter(named), [FAULTY]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_has_skipped_its_digest_asks_again_even_if_nobody_writes() {
    let (log, _guard) = listen(Level::WARN);
    let mut group = cluster(ms(100_000), 1);
    group.run(ms(20_000)).await;
    hand_over(&mut group).await;
    await_verdict(&mut group, ms(400_000), false).await;
    // The second request came too early as well, and the third had time enough.
    assert_eq!(log.count("restarts the comparison"), 2);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_differs_is_named_after_random_failovers() {
    for seed in seeds(8) {
        let mut rng = Rng::new(seed);
        let time = ms([100, 12_000, 30_000, 90_000][rng.below(4)]);
        let mut group = cluster(time, 1 + rng.below(2));
        for _ in 0..=rng.up_to(4) {
            group.run(ms(5_000 + rng.up_to(20_000))).await;
            hand_over(&mut group).await;
        }
        await_verdict(&mut group, ms(100_000) + time * 6, true).await;
    }
}
