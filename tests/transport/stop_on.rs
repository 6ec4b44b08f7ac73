//! What `StopOn`, the handles and the sinks of replicas do beyond the contract of all nodes.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use futures::channel::mpsc;
use futures::future::pending;
use futures::prelude::*;
use streamraft::raft::{LogLimits, MemoryLog, Raft};
use streamraft::store::{MemoryStore, VoteStore};
use streamraft::transport::{Adapter, Both, Mesh, Router};
use streamraft::{
    Command, Config, Error, Inbound, Leadership, Message, RegisterNode, Replica, ReplicaConfig,
    TinyRaft,
};
use support::PATIENCE;
use support::folder::Folder;
use support::row::Row;
use support::traces::listen;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tracing::Level;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn alone() -> Config<u64> {
    Config::with_id(1, [1]).unwrap()
}

/// A transport without peers.
fn nowhere<T>() -> impl Stream<Item = Result<T, Infallible>> + Sink<T, Error = Infallible> {
    Both::new(stream::pending(), sink::drain())
}

/// A job that needs this long to finish, and then records that it has.
async fn job<I: streamraft::Id>(view: Leadership<I>, time: Duration, has_drained: &Cell<bool>) {
    let job = view.each(async |mut term| {
        term.ending().await;
        sleep(time).await;
        has_drained.set(true);
    });
    job.await;
}

/// Unlike `try_join!`, `join!` waits for every future.
#[tokio::test(start_paused = true)]
async fn a_failed_store_ends_both_forwards_and_the_job_with_its_own_error() {
    let disk = MemoryStore::new();
    let node = TinyRaft::new(alone().restore(None)).unwrap();
    let node = node.durable(disk.clone());
    let has_drained = Cell::new(false);
    let job = job(node.leadership(), SECOND, &has_drained);
    let node = node.stop_on(pending::<()>());
    let handle = node.handle();
    let (to_peers, from_peers) = Adapter::new(&node, nowhere()).split();
    let (to_node, from_node) = node.split();
    let incoming = tokio::spawn(from_peers.forward(to_node));
    let fail = async {
        sleep(MINUTE).await;
        disk.fail();
        handle.send(Command::SetNodes(vec![1, 2])).await.unwrap();
    };
    let all = future::join4(from_node.forward(to_peers), incoming, job, fail);
    let (outgoing, incoming, (), ()) = timeout(PATIENCE, all).await.expect("all end");
    let _: <MemoryStore<u64> as VoteStore<u64>>::Error = outgoing.unwrap_err();
    assert!(incoming.unwrap().is_ok());
    assert_eq!(handle.send(Command::Resign).await, Err(Error::Stopped));
}

#[tokio::test(start_paused = true)]
async fn a_stalled_disk_does_not_keep_a_draining_leader_from_stopping() {
    let (disk, has_drained) = (MemoryStore::new(), Cell::new(false));
    let node = TinyRaft::new(alone().restore(None).drain_timeout(20 * SECOND)).unwrap();
    let node = node.durable(disk.clone());
    let job = job(node.leadership(), SECOND, &has_drained);
    let node = node.stop_on(sleep(MINUTE + SECOND));
    let handle = node.handle();
    let stall = async {
        sleep(MINUTE).await;
        disk.stall();
        handle.send(Command::SetNodes(vec![1, 2])).await.unwrap();
    };
    let all = future::join3(node.count(), job, stall);
    assert!(timeout(2 * MINUTE, all).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_stop_command_just_before_the_signal_does_not_skip_the_drain() {
    let node = TinyRaft::new(alone().drain_timeout(20 * SECOND)).unwrap();
    let has_drained = Cell::new(false);
    let job = job(node.leadership(), SECOND, &has_drained);
    let (signal, signalled) = tokio::sync::oneshot::channel::<()>();
    let node = node.stop_on(signalled);
    let handle = node.handle();
    let stop = async {
        sleep(MINUTE).await;
        future::join(handle.send(Command::Stop), async { drop(signal) }).await
    };
    let all = future::join3(node.count(), job, stop);
    assert!(timeout(2 * MINUTE, all).await.is_ok() && has_drained.get());
}

#[tokio::test(start_paused = true)]
async fn the_signal_is_seen_by_a_task_without_budget() {
    let signal = tokio::sync::oneshot::channel::<()>().1;
    let mut node = TinyRaft::new(alone()).unwrap().stop_on(signal);
    while tokio::task::coop::consume_budget().now_or_never().is_some() {}
    assert!(node.by_ref().count().now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_commands_starves_neither_the_node_nor_its_signal() {
    let node = TinyRaft::new(alone()).unwrap();
    let leadership = node.leadership();
    let node = node.stop_on(leadership.elected());
    let handle = node.handle();
    let flood = stream::repeat(Command::MarkAlive).take(100_000);
    let answers = flood.map(|command| handle.send(command)).buffered(100);
    let accepted = answers.take_while(|answer| future::ready(answer.is_ok()));
    let (accepted, _) = future::join(accepted.count(), node.count()).await;
    assert!((1..100).contains(&accepted), "{accepted}");
}

#[tokio::test(start_paused = true)]
async fn at_most_16_commands_wait_for_a_node_that_is_not_polled() {
    let mut node = TinyRaft::new(alone()).unwrap().stop_on(pending::<()>());
    let handle = node.handle();
    let (log, _guard) = listen(Level::WARN);
    for _ in 0..100 {
        let sent = handle.send(Command::Transfer(2));
        assert_eq!(tokio::task::unconstrained(sent).now_or_never(), None);
    }
    let _ = timeout(SECOND, node.by_ref().count()).await;
    assert_eq!(log.count("rejected a command"), 16);
}

#[tokio::test(start_paused = true)]
async fn a_stop_without_a_drain_timeout_says_why_it_cancels_the_job() {
    let (log, _guard) = listen(Level::WARN);
    let alone = || alone().drain_timeout(Duration::ZERO);
    let has_drained = Cell::new(false);
    let node = TinyRaft::new(alone()).unwrap();
    let work = job(node.leadership(), SECOND, &has_drained);
    future::join(node.stop_on(sleep(MINUTE)).count(), work).await;
    let node = Raft::new(alone(), LogLimits::default(), MemoryLog::new()).unwrap();
    let work = job(node.leadership(), SECOND, &has_drained);
    future::join(node.stop_on(sleep(MINUTE)).count(), work).await;
    assert_eq!(
        log.count("raise `Config::drain_timeout`"),
        2,
        "{:?}",
        log.lines()
    );
    assert_eq!(log.count("the job was cancelled"), 2, "each job is named");

    let without_job = TinyRaft::new(alone()).unwrap();
    without_job.stop_on(sleep(MINUTE)).count().await;
    assert_eq!((log.lines().len(), has_drained.get()), (4, false));
}

#[tokio::test(start_paused = true)]
async fn a_durable_node_leads_only_while_its_store_backs_the_claim() {
    let disk = MemoryStore::new();
    let node = TinyRaft::new(alone().restore(None)).unwrap();
    let mut node = node.durable(disk.clone());
    let _ = timeout(MINUTE, node.by_ref().count()).await;
    node.get_mut().resign();
    let _ = timeout(SECOND / 100, node.by_ref().count()).await;
    disk.stall();
    let _ = timeout(MINUTE, node.by_ref().count()).await;
    assert!(node.get_ref().is_leader() && !node.is_leader());
    disk.recover();
    let _ = timeout(SECOND, node.by_ref().count()).await;
    assert!(node.is_leader() && node.leadership().is_leader());
    disk.fail();
    node.get_mut().set_nodes([1, 2]).unwrap();
    node.by_ref().count().await;
    assert!(!node.is_leader());
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn shares_drain_on_the_signal_and_warn_if_the_node_is_dropped_instead() {
    for is_dropped in [false, true] {
        let (log, _guard) = listen(Level::WARN);
        let config = ReplicaConfig::named("orders").id("a").address("a");
        let mut node = RegisterNode::new(&config, Row::new(Vec::new())).unwrap();
        let drained = Cell::new(0);
        let shares = node.shares(3).unwrap();
        let job = shares.each(async |_, mut term| {
            term.ending().await;
            sleep(5 * SECOND).await;
            drained.set(drained.get() + 1);
        });
        let program = async move {
            let mut node = node.stop_on(sleep(120 * SECOND));
            let time = if is_dropped { 60 } else { 600 };
            let _ = timeout(time * SECOND, node.by_ref().count()).await;
            let Ok(()) = node.close().await;
        };
        future::join(program, job).await;
        let outcome = (drained.get(), log.count("input was closed"));
        assert_eq!(outcome, if is_dropped { (0, 1) } else { (3, 0) });
    }
}

/// Both backends. A peer list of one keeps its lease on any host, and so does a register's only replica.
#[tokio::test]
async fn one_stop_forwarded_into_a_replica_lets_the_job_drain() {
    support::clock::ignore_stalls();
    let folder = Folder::new();
    let peers = ReplicaConfig::new("orders", ["a=127.0.0.1:1"], &*folder).id("a");
    let register = ReplicaConfig::named("orders");
    let replicas = [
        Replica::new(peers.listen("127.0.0.1:0")),
        Replica::with_register(&register.listen("127.0.0.1:0"), Row::new(Vec::new())),
    ];
    for replica in replicas.map(Result::unwrap) {
        let (leadership, has_drained) = (replica.leadership(), Cell::new(false));
        let job = job(leadership.clone(), SECOND / 10, &has_drained);
        let (commands, states) = replica.split();
        let stop = async {
            leadership.elected().await;
            sleep(SECOND / 100).await; // lets the job start
            Ok(Command::Stop)
        };
        let all = future::join3(job, stop.into_stream().forward(commands), states.count());
        timeout(PATIENCE, all).await.expect("all end").1.unwrap();
        assert!(has_drained.get());
    }
}

#[tokio::test]
async fn the_mesh_of_a_log_carries_entries_above_the_default_frame_length() {
    let ids = [1, 2_u64];
    let mut nodes = ids.map(|id| {
        let config = Config::with_id(id, ids).unwrap();
        let raft = Raft::new(config, LogLimits::default(), MemoryLog::new()).unwrap();
        let mesh = raft.build_mesh(Mesh::builder("", id).listen("127.0.0.1:0"));
        (raft, mesh.unwrap())
    });
    let addresses = nodes.each_ref().map(|(_, it)| it.local_addr().unwrap());
    let clients = nodes.each_mut().map(|(raft, _)| raft.client());
    for (raft, mesh) in nodes {
        mesh.handle().set_peers(ids.into_iter().zip(addresses));
        let node = raft.stop_on(pending::<()>());
        tokio::spawn(async move {
            let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
            let (to_node, from_node) = node.split();
            tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node))
        });
    }
    let commit = async {
        for client in clients.iter().cycle() {
            if client.propose(vec![7; 500_000]).await.is_ok() {
                break;
            }
            sleep(SECOND / 100).await;
        }
    };
    timeout(PATIENCE, commit).await.expect("a commit");
}

#[tokio::test(start_paused = true)]
async fn stopped_ends_the_input_from_plain_channels_after_the_drain() {
    let [(to_1, at_1), (to_2, at_2)] = [(); 2].map(|()| mpsc::channel(64));
    let run = |id, inbox: mpsc::Receiver<Message<u64>>, outlet, signal| {
        let config = Config::with_id(id, [1, 2]).unwrap().leader_priority(2 - id);
        let node = TinyRaft::new(config.drain_timeout(20 * SECOND)).unwrap();
        let (view, node) = (node.leadership(), node.stop_on(sleep(signal)));
        let mut to_peer = Router::<_, mpsc::Sender<_>>::new();
        to_peer.insert(3 - id, outlet);
        let from_peer = inbox.map(move |message| Ok(Inbound::FromNode(3 - id, message)));
        let from_peer = from_peer.take_until(node.stopped());
        let (to_node, from_node) = node.split();
        let running = future::try_join(from_node.forward(to_peer), from_peer.forward(to_node));
        (view, tokio::spawn(running))
    };
    // The test keeps a sender, so the first node's input never ends by itself.
    let (view, first) = run(1, at_1, to_2, MINUTE);
    let _second = run(2, at_2, to_1.clone(), 60 * MINUTE);
    let has_drained = Cell::new(false);
    let all = future::join(first, job(view, 5 * SECOND, &has_drained));
    let (ended, ()) = timeout(MINUTE + 6 * SECOND, all).await.expect("all end");
    assert!(ended.unwrap().is_ok() && has_drained.get());
}

#[tokio::test(start_paused = true)]
async fn stopped_wakes_every_task_when_the_stream_ends_or_fails_or_the_node_is_dropped() {
    for cause in ["stop", "failure", "drop"] {
        let disk = MemoryStore::new();
        let node = TinyRaft::new(alone().restore(None)).unwrap();
        let mut node = node.durable(disk.clone()).stop_on(pending::<()>());
        let waiting = [(); 2].map(|()| tokio::spawn(node.stopped()));
        drop(node.stopped());
        assert!(timeout(MINUTE, node.by_ref().count()).await.is_err());
        let command = match cause {
            "failure" => Command::SetNodes(vec![1, 2]),
            _ => Command::Stop,
        };
        if cause == "failure" {
            disk.fail();
        }
        node.feed(Inbound::FromSelf(command)).await.unwrap();
        sleep(SECOND).await;
        assert!(!waiting.iter().any(JoinHandle::is_finished), "{cause}");
        let mut node = (cause != "drop").then_some(node);
        if let Some(node) = &mut node {
            node.count().await;
            assert!(node.stopped().now_or_never().is_some(), "{cause}");
        }
        let all = future::try_join_all(waiting);
        assert!(timeout(SECOND, all).await.is_ok(), "{cause}");
    }
}
