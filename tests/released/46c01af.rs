//! The main programs of the README and the guide of commit 46c01af. They take their settings from the test and report to it.
//!
//! This file changes only by an upgrade step of the changelog. Any other failure means that the library breaks its users.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::channel::mpsc;
use futures::prelude::*;
use streamraft::replicated::{Replicated, StateMachine};
use streamraft::transport::{Adapter, MemoryNetwork};
use streamraft::{Config, Replica, ReplicaConfig, ReplicaError, TinyRaft};
use support::PATIENCE;
use support::folder::Folder;
use tokio::time::{sleep, timeout};

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[tokio::test(start_paused = true)]
async fn another_node_ships_the_orders_after_a_crash() -> Result<(), Failure> {
    let (report, shipped) = mpsc::unbounded();
    let network = MemoryNetwork::new();
    let mut leaders = stream::FuturesUnordered::new();
    for id in [1, 2, 3] {
        let node = TinyRaft::new(Config::with_id(id, [1, 2, 3])?)?;
        let (leadership, report) = (node.leadership(), report.clone());
        let job = leadership.each(async move |term| {
            let mut orders = term.gate(stream::repeat("an order"));
            while let Some((term, _order)) = orders.next().await {
                report.unbounded_send((id, term.token())).unwrap();
                sleep(Duration::from_millis(400)).await;
            }
        });
        let (to_peers, from_peers) = Adapter::new(&node, network.connect(id)).split();
        let (to_node, from_node) = node.split();
        let sending = from_node.map(Ok).forward(to_peers);
        let task = tokio::spawn(future::join3(sending, from_peers.forward(to_node), job));
        leaders.push(async move { (id, task, leadership.elected().await) });
    }
    let mut crashed = Vec::new();
    for _ in 0..2 {
        let leader = timeout(PATIENCE, leaders.next()).await?;
        let (id, task, token) = leader.ok_or("no leader")?;
        sleep(Duration::from_secs(1)).await;
        task.abort();
        crashed.push((id, token));
    }
    report.close_channel();
    let mut shipped: Vec<_> = shipped.collect().await;
    shipped.dedup();
    assert_eq!(shipped, crashed);
    assert!(crashed[0].1 < crashed[1].1);
    Ok(())
}

fn replica(folder: &Folder) -> Result<Replica, ReplicaError> {
    let address = format!("file:{}", folder.join("orders").display());
    Replica::new(ReplicaConfig::with_register("orders", address))
}

#[tokio::test]
async fn the_job_of_the_next_replica_has_a_higher_token() -> Result<(), Failure> {
    let (folder, mut tokens) = (Folder::new(), Vec::new());
    for _ in 0..2 {
        let (report, mut reported) = mpsc::unbounded();
        let replica = replica(&folder)?;
        let job = replica.leadership().each(async move |mut term| {
            while term.tick(Duration::from_secs(1)).await {
                report.unbounded_send(term.token()).unwrap();
            }
        });
        let mut token = None;
        let stop = async { token = reported.next().await };
        timeout(PATIENCE, replica.run(job, stop)).await??;
        tokens.push(token.ok_or("no round")?);
    }
    assert!(tokens[0] < tokens[1] && tokens[0].to_text() < tokens[1].to_text());
    Ok(())
}

#[tokio::test]
async fn a_lone_replica_works_on_all_shares() -> Result<(), Failure> {
    let (report, mut reported) = mpsc::unbounded();
    let folder = Folder::new();
    let mut replica = replica(&folder)?;
    let job = replica.shares(20)?.each(async move |queue, mut term| {
        while term.tick(Duration::from_secs(1)).await {
            report.unbounded_send(queue).unwrap();
        }
    });
    let mut queues = BTreeSet::new();
    let stop = async {
        while queues.len() < 20 {
            queues.insert(reported.next().await.unwrap());
        }
    };
    timeout(PATIENCE, replica.run(job, stop)).await??;
    assert!(queues.into_iter().eq(0..20));
    Ok(())
}

fn every_second(after: SystemTime) -> Option<SystemTime> {
    let second = after.duration_since(UNIX_EPOCH).ok()?.as_secs();
    Some(UNIX_EPOCH + Duration::from_secs(second + 1))
}

#[tokio::test]
async fn a_schedule_runs_at_a_time_of_its_calendar() -> Result<(), Failure> {
    let (report, mut reported) = mpsc::unbounded();
    let folder = Folder::new();
    let mut replica = replica(&folder)?;
    let schedule = replica.schedule("invoices", every_second)?.max_attempts(5);
    let job = schedule.run(async move |time, _term| Ok(report.unbounded_send(time)?));
    let mut first = None;
    let stop = async { first = reported.next().await };
    timeout(PATIENCE, replica.run(job, stop)).await??;
    let first = first.ok_or("no run")?;
    assert_eq!(every_second(first), Some(first + Duration::from_secs(1)));
    assert!(first <= SystemTime::now());
    Ok(())
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Answer = u64;

    fn apply(&mut self, amount: u64, _rules: u32) -> u64 {
        self.0 = self.0.saturating_add(amount);
        self.0
    }
}

#[tokio::test]
async fn a_replicated_counter_continues_after_a_restart() -> Result<(), Failure> {
    let folder = Folder::new();
    for count in [1, 2] {
        let replica = Replicated::<Counter>::new(
            ReplicaConfig::new("counter", [""; 0], &*folder).new_cluster("always"),
        )?;
        let counter = replica.handle().with_timeout(PATIENCE);
        let mut answers = None;
        let stop = async {
            let written = counter.write(1).await;
            answers = Some((written, counter.read(|counter| counter.0).await));
        };
        timeout(PATIENCE, replica.run(future::pending::<()>(), stop)).await??;
        assert_eq!(answers, Some((Ok(count), Ok(count))));
    }
    Ok(())
}
