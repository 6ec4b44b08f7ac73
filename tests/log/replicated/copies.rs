//! Snapshots, comparisons and backups of a state with a cheap copy, and those that are slow or fail.

use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, RwLock};
use std::thread::{self, ThreadId};
use std::time::Instant;

use futures::SinkExt;
use metrics_exporter_prometheus::PrometheusBuilder;
use serde::{Deserialize, Serialize, Serializer};
use streamraft::raft::{LogLimits, Raft};
use streamraft::replicated::{Replicated, StateMachine};
use streamraft::{Command, Inbound};
use support::folder::Folder;
use support::traces::listen;
use support::until_async;
use tracing::Level;

use super::nodes::{PATIENCE, alone};
use super::{short_log, start};
use crate::ms;
use crate::node::{Group, config};

/// Shared by a test and the states that were created on its thread.
#[derive(Default)]
struct Controls {
    /// While the test holds this lock, no copy is serialized.
    gate: RwLock<()>,
    panics: AtomicBool,
    copies: AtomicU64,
    /// How often a state was serialized, or a copy was dropped, on the thread that applies the commands.
    pauses: AtomicU64,
}

thread_local! {
    static CONTROLS: Arc<Controls> = Arc::default();
}

#[derive(Deserialize)]
#[serde(from = "()")]
struct Probe {
    controls: Arc<Controls>,
    home: ThreadId,
    is_copy: bool,
}

impl Probe {
    fn count_pause(&self) {
        let is_home = thread::current().id() == self.home;
        self.controls.pauses.fetch_add(is_home.into(), SeqCst);
    }
}

impl Default for Probe {
    fn default() -> Self {
        Self {
            controls: CONTROLS.with(Arc::clone),
            home: thread::current().id(),
            is_copy: false,
        }
    }
}

impl From<()> for Probe {
    fn from((): ()) -> Self {
        Self::default()
    }
}

impl Serialize for Probe {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.count_pause();
        if self.is_copy && thread::current().id() != self.home {
            drop(self.controls.gate.read());
        }
        assert!(!self.controls.panics.load(SeqCst), "the test wants it");
        to.serialize_unit()
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        if self.is_copy {
            self.count_pause();
        }
    }
}

/// A list that differs from those of the other replicas if it `IS_FAULTY`.
#[derive(Default, Serialize, Deserialize)]
struct List<const COPIES: bool, const IS_FAULTY: bool = false> {
    items: imbl::Vector<u64>,
    probe: Probe,
}

impl<const COPIES: bool, const IS_FAULTY: bool> StateMachine for List<COPIES, IS_FAULTY> {
    type Command = u64;
    type Answer = usize;

    fn apply(&mut self, item: u64, _: u32) -> usize {
        self.items.push_back(item + u64::from(IS_FAULTY));
        self.items.len()
    }

    fn cheap_copy(&self) -> Option<Self> {
        COPIES.then(|| {
            let (controls, home) = (Arc::clone(&self.probe.controls), self.probe.home);
            controls.copies.fetch_add(1, SeqCst);
            let is_copy = true;
            Self {
                items: self.items.clone(),
                probe: Probe {
                    controls,
                    home,
                    is_copy,
                },
            }
        })
    }
}

/// Runs the nodes until other threads have made the condition true.
async fn run_until(group: &mut Group, condition: impl Fn(&Group) -> bool) {
    let began = Instant::now();
    while !condition(group) {
        assert!(began.elapsed() < PATIENCE);
        thread::sleep(ms(1));
        group.run(ms(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn commands_continue_while_a_copy_is_encoded_for_a_snapshot() {
    let (controls, mut group) = (CONTROLS.with(Arc::clone), Group::new(1, short_log()));
    let list = start::<List<true>>(&mut group, 1);
    // The state machine checks the empty state when it starts.
    tokio::task::yield_now().await;
    let (gate, pauses) = (controls.gate.write(), controls.pauses.load(SeqCst));
    for len in 1..=5 {
        assert_eq!(group.until(list.write(7)).await, Ok(len));
        assert_eq!(group.until(list.read(|it| it.items.len())).await, Ok(len));
    }
    assert!(group.nodes[&1].log().snapshot().is_none());
    drop(gate);
    run_until(&mut group, |it| it.nodes[&1].log().purged().index > 0).await;
    assert_eq!(controls.pauses.load(SeqCst), pauses);

    // The snapshot contains none of the later commands, and a release without copies reads it.
    let store = group.nodes.remove(&1).unwrap().into_store();
    let node = Raft::new(config(1, 1), short_log(), store).unwrap();
    group.nodes.insert(1, node);
    let list = start::<List<false>>(&mut group, 1);
    assert_eq!(group.until(list.write(7)).await, Ok(6));
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_new_leader_compares_the_replicas_while_earlier_digests_are_still_computed() {
    let (log, _guard) = listen(Level::WARN);
    let controls = CONTROLS.with(Arc::clone);
    let mut group = Group::new(3, LogLimits::default());
    let gate = controls.gate.write();
    // Node 1 has no copies, and must still have the same digest as node 2.
    let list = start::<List<false>>(&mut group, 1);
    start::<List<true>>(&mut group, 2);
    start::<List<true, true>>(&mut group, 3);
    group.until(list.write(7)).await.unwrap();
    // Nodes 2 and 3 copy their states for the first snapshot, and for two comparisons. They skip the third.
    for (next, copies) in [(3, 4), (2, 6)] {
        group.run(ms(6_000)).await;
        assert_eq!(controls.copies.load(SeqCst), copies);
        let leader = group.nodes.get_mut(&group.leader().unwrap()).unwrap();
        let transfer = Inbound::FromSelf(Command::Transfer(next));
        leader.feed(transfer).await.unwrap();
    }
    group.run(ms(6_000)).await;
    assert_eq!(controls.copies.load(SeqCst), 6);
    assert_eq!(log.count("skips a comparison"), 2);
    let owners = Arc::strong_count(&controls) - 6;
    drop(gate);
    run_until(&mut group, |_| Arc::strong_count(&controls) == owners).await;
    // The leader has skipped its own digest, and asks again after a minute.
    group.run(ms(59_000)).await;
    run_until(&mut group, |it| it.nodes[&2].differing().count() > 0).await;
    let named = group.nodes[&2].differing().map(|(id, _)| *id);
    assert_eq!(Vec::from_iter(named), [3]);
}

async fn fail_and_recover<T: StateMachine<Command = u64, Answer = usize>>() {
    let (log, _guard) = listen(Level::WARN);
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let shows = |failures: u32| {
        let line = format!("streamraft_log_snapshot_failures{{service=\"\"}} {failures}\n");
        recorder.handle().render().contains(&line)
    };
    let controls = CONTROLS.with(Arc::clone);
    let mut group = Group::new(1, LogLimits::default());
    let list = start::<T>(&mut group, 1);
    tokio::task::yield_now().await;
    controls.panics.store(true, SeqCst);
    assert_eq!(group.until(list.write(7)).await, Ok(1));
    run_until(&mut group, |_| shows(1)).await;
    assert_eq!(log.count("the log keeps growing, and backups fail too"), 1);
    assert_eq!(log.count("panicked"), 1, "{:?}", log.lines());
    assert_eq!(group.until(list.write(7)).await, Ok(2));

    controls.panics.store(false, SeqCst);
    // The log hardly grows, so only the passing time causes another attempt.
    let began = Instant::now();
    while !shows(0) {
        assert!(began.elapsed() < PATIENCE);
        group.run(ms(2_000)).await;
        group.until(list.write(7)).await.unwrap();
    }
    assert!(group.nodes[&1].log().snapshot().is_some());
    assert_eq!(log.count("snapshots and backups work again"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_panics_shows_in_the_log_and_the_metrics_until_one_succeeds() {
    fail_and_recover::<List<true>>().await;
    fail_and_recover::<List<false>>().await;
}

#[tokio::test]
async fn commands_continue_while_a_copy_is_encoded_for_a_backup() {
    if !support::program::in_own_process(256) {
        return;
    }
    let metrics = PrometheusBuilder::new().install_recorder().unwrap();
    let (controls, [old, new]) = (CONTROLS.with(Arc::clone), [Folder::new(), Folder::new()]);
    let run = |folder: &Folder| {
        let node = Replicated::<List<true>>::new(alone(folder)).unwrap();
        let list = node.handle().with_timeout(PATIENCE);
        tokio::spawn(node.run(pending::<()>(), pending::<()>()));
        list
    };
    let (list, file) = (run(&old), old.join("backup"));
    list.write(7).await.unwrap();
    let metric = "streamraft_log_snapshot_failures{service=\"bank\"} 0";
    until_async(PATIENCE, async || metrics.render().contains(metric)).await;

    let (gate, copies) = (controls.gate.write(), controls.copies.load(SeqCst));
    let meanwhile = async {
        until_async(PATIENCE, async || controls.copies.load(SeqCst) > copies).await;
        assert_eq!(list.write(7).await, Ok(2));
        drop(gate);
    };
    tokio::join!(list.backup(&file), meanwhile).0.unwrap();

    controls.panics.store(true, SeqCst);
    let error = list.backup(&file).await.unwrap_err().to_string();
    assert!(error.contains("the state cannot be stored"), "{error}");
    controls.panics.store(false, SeqCst);
    let restored = Replicated::<List<true>>::restore(alone(&new), &file);
    restored.await.unwrap();
    assert_eq!(run(&new).read(|it| it.items.len()).await, Ok(1));
}
