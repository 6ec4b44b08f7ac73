//! A stopping leader whose job outlasts its drain. It hands over on time, and still answers the requests that it has accepted.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use futures::future::{join, try_join_all};
use futures::{StreamExt, poll};
use streamraft::raft::{LogLimits, Raft};
use streamraft::replicated::{ReplicatedHandle, RequestError};
use streamraft::{Leadership, Term};
use support::traces::listen;
use tokio::time::{Instant, sleep_until};
use tracing::Level;

use super::{Bank, deposit, start};
use crate::ms;
use crate::node::{Group, Node, Troubled, config};

const DRAIN: u64 = 2_000;

/// A cluster whose leader has just been told to stop. Its job never releases its `Term`.
struct Stopping {
    group: Group,
    leader: u64,
    view: Leadership<u64>,
    /// Stands for requests, whose tasks would not hold the `Term`.
    own: ReplicatedHandle<Bank>,
    other: ReplicatedHandle<Bank>,
    term: Term<u64>,
    /// How often a second job of the leader has started.
    starts: Arc<AtomicU32>,
    began: Instant,
}

impl Stopping {
    async fn new(size: u64) -> Self {
        let mut group = Group::default();
        let banks = Vec::from_iter((1..=size).map(|id| {
            let config = config(id, size).drain_timeout(ms(DRAIN));
            let node = Raft::new(config, LogLimits::default(), Troubled::default()).unwrap();
            node.store().trouble.borrow_mut().flush_time = ms(10);
            group.nodes.insert(id, node);
            start::<Bank>(&mut group, id)
        }));
        let writes = try_join_all(banks.iter().map(|it| it.write(deposit(0))));
        group.until(writes).await.unwrap();
        let leader = group.leader().unwrap();
        let (view, starts) = (group.nodes[&leader].leadership(), Arc::default());
        let counted: Arc<AtomicU32> = Arc::clone(&starts);
        tokio::spawn(view.try_each_boxed(move |_| {
            counted.fetch_add(1, Relaxed);
            pending()
        }));
        let term = group.until(view.terms().next()).await.unwrap();
        group.run(ms(500)).await;
        group.nodes.get_mut(&leader).unwrap().stop();
        Self {
            own: banks[leader as usize - 1].unfenced(),
            other: banks[(leader % size) as usize].clone(),
            began: Instant::now(),
            group,
            leader,
            view,
            term,
            starts,
        }
    }

    fn node(&mut self) -> &mut Node {
        self.group.nodes.get_mut(&self.leader).unwrap()
    }

    /// Runs the nodes until this many milliseconds after the stop.
    async fn run_to(&mut self, millis: u64) {
        self.group.until(sleep_until(self.began + ms(millis))).await;
    }

    /// Runs the nodes until the leader has ended, and returns the milliseconds since the stop.
    async fn end(&mut self) -> u64 {
        self.group.until(self.own.ended()).await;
        assert_eq!(self.starts.load(Relaxed), 1, "the job has restarted");
        self.began.elapsed().as_millis() as u64
    }
}

#[tokio::test(start_paused = true)]
async fn requests_that_are_open_at_the_drain_timeout_are_answered() {
    for size in [1, 2, 3] {
        let (log, _guard) = listen(Level::WARN);
        let mut cluster = Stopping::new(size).await;
        cluster.run_to(DRAIN - 5).await;
        let (own, bound) = (cluster.own.clone(), cluster.own.during(&cluster.term));
        let mut writes = pin!(join(own.write(deposit(1)), bound.write(deposit(10))));
        assert!(poll!(&mut writes).is_pending());
        cluster.run_to(DRAIN - 1).await;
        assert!(cluster.view.is_leader());
        cluster.run_to(DRAIN + 1).await;
        assert!(!cluster.view.is_leader(), "the job gets no more time");
        assert_eq!(own.write(deposit(100)).await, Err(RequestError::Stopped));
        let answers = cluster.group.until(writes).await;
        assert_eq!(answers, (Ok(1), Ok(11)), "{size} nodes");
        assert!(cluster.end().await < 2 * DRAIN, "there is no second drain");
        assert_eq!(log.count("before it could answer"), 0);
        assert_eq!(log.count("without a successor"), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn requests_that_are_open_when_the_lease_runs_out_are_answered() {
    let mut cluster = Stopping::new(3).await;
    cluster.group.deaf = Some(cluster.leader);
    let own = cluster.own.clone();
    let mut write = pin!(own.write(deposit(1)));
    assert!(poll!(&mut write).is_pending());
    cluster.run_to(500).await;
    assert!(
        cluster
            .group
            .leader()
            .is_some_and(|it| it != cluster.leader)
    );
    cluster.group.deaf = None;
    assert_eq!(cluster.group.until(write).await, Ok(1));
    assert!(cluster.end().await < DRAIN);
}

#[tokio::test(start_paused = true)]
async fn requests_of_a_leader_that_is_replaced_during_its_drain_are_answered() {
    let mut cluster = Stopping::new(3).await;
    let (own, other) = (cluster.own.clone(), cluster.other.clone());
    let stalled = cluster.group.nodes.remove(&cluster.leader).unwrap();
    let mut requests = pin!(join(own.write(deposit(1)), own.read(Bank::total)));
    assert!(poll!(&mut requests).is_pending());
    assert_eq!(cluster.group.until(other.write(deposit(10))).await, Ok(10));
    cluster.group.nodes.insert(cluster.leader, stalled);
    let answers = cluster.group.until(requests).await;
    assert!(matches!(answers, (Ok(11), Ok(10 | 11))), "{answers:?}");
    assert!(cluster.end().await < DRAIN);
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_requests_ends_with_its_drain() {
    let mut cluster = Stopping::new(3).await;
    assert!((DRAIN..DRAIN + 50).contains(&cluster.end().await));
    cluster.run_to(DRAIN + 80).await;
    assert!(cluster.group.leader().is_some(), "it has handed over");

    let mut cluster = Stopping::new(3).await;
    cluster.group.deaf = Some(cluster.leader);
    assert!(cluster.end().await < 300, "it ends with its lease");
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_quorum_waits_five_seconds_for_its_requests_unless_it_is_stopped_again()
{
    for (second_stop, end) in [
        (None, 5_000..5_300),
        (Some(20), 20..50),
        (Some(900), 900..930),
    ] {
        let mut cluster = Stopping::new(3).await;
        cluster.group.nodes.retain(|id, _| *id == cluster.leader);
        let own = cluster.own.clone();
        let mut write = pin!(own.write(deposit(1)));
        assert!(poll!(&mut write).is_pending());
        if let Some(at) = second_stop {
            cluster.run_to(at).await;
            cluster.node().stop();
        }
        let ended = cluster.end().await;
        assert!(end.contains(&ended), "{ended} ms");
        assert!(write.await.unwrap_err().may_have_been_applied());
    }
}
