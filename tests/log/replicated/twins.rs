//! A state without side effects has a second copy, which is encoded while commands continue. A fault in either copy is found.

use std::cell::RefCell;
use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, RwLock, Weak};
use std::task::Poll;
use std::thread;
use std::time::{Duration, Instant};

use futures::FutureExt;
use serde::{Deserialize, Serialize, Serializer};
use streamraft::replicated::{ReplicatedHandle, StateMachine};
use support::folder::Folder;
use support::traces::listen;
use tokio::task::yield_now;
use tracing::Level;

use super::nodes::PATIENCE;
use super::{restart, short_log, start};
use crate::ms;
use crate::node::Group;

const DROPPED: &str = "drops the second copy";
const OUTVOTED: &str = "this node serves no requests";

/// The node with a twin.
const ID: u64 = 3;

/// The time from one comparison to the next.
const ROUND: Duration = Duration::from_secs(5);

/// Lets a test watch and damage one copy of a state.
#[derive(Default)]
struct Probe {
    /// It is part of the state, but of no answer.
    damage: AtomicU64,
    misanswers: AtomicBool,
    panics: AtomicBool,
    /// While the test holds this lock, no encoding of the copy ends.
    gate: RwLock<()>,
    encodings: AtomicU64,
}

thread_local! {
    static PROBES: RefCell<Vec<Weak<Probe>>> = RefCell::default();
}

/// The existing copies of watched states that this thread has created.
fn copies() -> Vec<Arc<Probe>> {
    PROBES.with_borrow(|all| all.iter().filter_map(Weak::upgrade).collect())
}

#[derive(Deserialize)]
#[serde(from = "u64")]
struct Field<const IS_WATCHED: bool>(Arc<Probe>);

impl<const IS_WATCHED: bool> From<u64> for Field<IS_WATCHED> {
    fn from(damage: u64) -> Self {
        let probe = Arc::<Probe>::default();
        probe.damage.store(damage, SeqCst);
        PROBES.with_borrow_mut(|all| all.extend(IS_WATCHED.then(|| Arc::downgrade(&probe))));
        Self(probe)
    }
}

impl<const IS_WATCHED: bool> Default for Field<IS_WATCHED> {
    fn default() -> Self {
        Self::from(0)
    }
}

impl<const IS_WATCHED: bool> Serialize for Field<IS_WATCHED> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.encodings.fetch_add(1, SeqCst);
        drop(self.0.gate.read());
        to.serialize_u64(self.0.damage.load(SeqCst))
    }
}

/// Keeps all notes but the long ones, which only fill the log.
#[derive(Default, Serialize, Deserialize)]
struct Notes<const IS_DECLARED: bool = true, const COPIES: bool = false> {
    notes: Vec<String>,
    probe: Field<IS_DECLARED>,
}

type Undeclared = Notes<false>;

impl<const IS_DECLARED: bool, const COPIES: bool> StateMachine for Notes<IS_DECLARED, COPIES> {
    type Command = String;
    /// The bytes of equal hash maps differ.
    type Answer = HashMap<u8, usize>;
    const NO_SIDE_EFFECTS: bool = IS_DECLARED;

    fn apply(&mut self, note: String, _: u32) -> Self::Answer {
        assert!(!self.probe.0.panics.load(SeqCst), "the test wants it");
        self.notes.extend((note.len() < 100).then_some(note));
        let count = self.notes.len() + usize::from(self.probe.0.misanswers.load(SeqCst));
        (0..8).map(|key| (key, count)).collect()
    }

    fn cheap_copy(&self) -> Option<Self> {
        COPIES.then(|| Self {
            notes: self.notes.clone(),
            probe: Field(Arc::clone(&self.probe.0)),
        })
    }
}

/// Three nodes, of which only one has a twin. That one does not lead.
struct Cluster {
    group: Group,
    node: ReplicatedHandle<Notes>,
    leader: ReplicatedHandle<Undeclared>,
}

impl Cluster {
    /// The twin has its own thread, unless the clock is paused already.
    async fn new(pause: impl FnOnce()) -> Self {
        let mut group = Group::new(3, short_log());
        let leader = start(&mut group, 1);
        start::<Undeclared>(&mut group, 2);
        let node = start(&mut group, ID);
        yield_now().await;
        pause();
        group.until(leader.caught_up()).await.unwrap();
        let elected = group.nodes.get_mut(&group.leader().unwrap()).unwrap();
        if *elected.node_id() != 1 {
            elected.transfer(1).unwrap();
        }
        group.run(ms(500)).await;
        assert_eq!(group.leader(), Some(1));
        let mut this = Self {
            group,
            node,
            leader,
        };
        this.write("first").await;
        this.wait(|it| it.snapshot() > 0).await;
        this
    }

    async fn inline() -> Self {
        Self::new(|| {}).await
    }

    async fn threaded() -> Self {
        Self::new(tokio::time::pause).await
    }

    /// Runs the nodes until the condition holds. The clock stays where it is, however long other threads take.
    async fn wait(&mut self, mut condition: impl FnMut(&Self) -> bool) {
        let began = Instant::now();
        while !condition(self) {
            assert!(began.elapsed() < PATIENCE);
            self.group.until(yield_now()).await;
            thread::sleep(ms(1));
        }
    }

    async fn finish<R>(&mut self, future: impl Future<Output = R>) -> R {
        let (mut future, mut output) = (pin!(future), None);
        self.wait(|_| {
            output = future.as_mut().now_or_never();
            output.is_some()
        })
        .await;
        output.unwrap()
    }

    /// Writes on the leader, which does not wait for the node.
    async fn write(&mut self, note: &str) {
        let write = self.leader.write(note.to_owned());
        self.group.until(write).await.unwrap();
    }

    async fn write_for(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / 500 {
            self.write("more").await;
            self.group.run(ms(500)).await;
        }
    }

    /// The number of notes on the node, once it has all that were written.
    async fn count(&mut self) -> usize {
        let node = self.node.clone();
        self.finish(node.read(|it| it.notes.len())).await.unwrap()
    }

    async fn serving(&mut self) -> Arc<Probe> {
        let node = self.node.clone();
        let read = node.read_stale(|it| Arc::clone(&it.probe.0));
        self.finish(read).await.unwrap()
    }

    async fn serves(&mut self, copy: &Arc<Probe>) -> bool {
        Arc::ptr_eq(&self.serving().await, copy)
    }

    async fn twin(&mut self) -> Arc<Probe> {
        let (serving, mut others) = (self.serving().await, copies());
        others.retain(|it| !Arc::ptr_eq(it, &serving));
        assert_eq!(others.len(), 1);
        others.remove(0)
    }

    fn snapshot(&self) -> u64 {
        let snapshot = self.group.nodes[&ID].log().snapshot();
        snapshot.map_or(0, |it| it.position.index)
    }

    fn differing(&self) -> Vec<u64> {
        self.group.nodes[&1].differing().map(|it| *it.0).collect()
    }

    async fn grow_log(&mut self) {
        for _ in 0..3 {
            self.write(&"x".repeat(600_000)).await;
            self.group.run(ms(100)).await;
        }
    }

    /// Begins a backup, and returns when it is encoding this copy.
    async fn begin_backup(
        &mut self,
        folder: &Folder,
        copy: &Probe,
    ) -> tokio::task::JoinHandle<Vec<u8>> {
        let (node, file) = (self.node.with_timeout(PATIENCE), folder.join("backup"));
        let before = copy.encodings.load(SeqCst);
        let backup = tokio::spawn(async move {
            node.backup(&file).await.unwrap();
            std::fs::read(file).unwrap()
        });
        self.wait(|_| copy.encodings.load(SeqCst) > before).await;
        backup
    }

    /// Runs the nodes until the leader has made another digest, but has not judged the others yet.
    async fn reach_comparison(&mut self) {
        let read = self.leader.read(|it| Arc::clone(&it.probe.0));
        let leader = self.group.until(read).await.unwrap();
        let before = leader.encodings.load(SeqCst);
        poll_fn(|cx| {
            if leader.encodings.load(SeqCst) > before {
                return Poll::Ready(());
            }
            self.group.poll(cx);
            Poll::Pending
        })
        .await;
    }

    /// Runs the next comparison, whose verdict arrives after another command.
    async fn compare_under_writes(&mut self) {
        self.reach_comparison().await;
        let late = self.group.nodes.remove(&2).unwrap();
        self.write("more").await;
        self.group.nodes.insert(2, late);
        self.group.run(ms(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_twin_is_encoded() {
    let (log, _guard) = listen(Level::WARN);
    let mut cluster = Cluster::inline().await;
    let (serving, twin) = (cluster.serving().await, cluster.twin().await);
    let counts = || [&serving, &twin].map(|it| it.encodings.load(SeqCst));
    let ([own, other], snapshot) = (counts(), cluster.snapshot());
    cluster.grow_log().await;
    assert!(cluster.snapshot() > snapshot);
    assert_eq!(counts(), [own, other + 1]);

    // In an idle cluster, each copy is hashed once.
    cluster.group.run(ROUND * 4).await;
    assert_eq!(counts(), [own + 1, other + 2]);
    assert!(cluster.serves(&serving).await);
    cluster.write_for(ROUND * 3).await;
    assert_eq!((copies().len(), log.lines()), (2, Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn a_fault_in_the_serving_copy_outvotes_the_node_for_good() {
    for has_writes in [false, true] {
        let (log, _guard) = listen(Level::WARN);
        let mut cluster = Cluster::inline().await;
        cluster.serving().await.damage.store(1, SeqCst);
        for _ in 0..4 {
            match has_writes {
                true => cluster.write_for(ROUND + ms(1_000)).await,
                false => cluster.group.run(ROUND + ms(1_000)).await,
            }
            assert_eq!(cluster.differing(), [ID]);
        }
        let counts = [OUTVOTED, "serves requests again"].map(|it| log.count(it));
        assert_eq!(counts, [1, 0]);
        drop(cluster);
        yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_fault_in_the_twin_of_an_idle_node_is_found_and_not_served() {
    let (log, _guard) = listen(Level::WARN);
    let mut cluster = Cluster::inline().await;
    cluster.twin().await.damage.store(1, SeqCst);
    cluster.group.run(ROUND + ms(1_000)).await;
    assert_eq!((log.count(DROPPED), copies().len()), (1, 1));
    assert_eq!(cluster.serving().await.damage.load(SeqCst), 0);
    cluster.write_for(ROUND * 2).await;
    assert_eq!(log.lines().len(), 1, "{:?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn the_snapshot_of_a_faulty_twin_is_replaced_once_the_serving_copy_is_confirmed() {
    let mut cluster = Cluster::inline().await;
    cluster.twin().await.damage.store(1, SeqCst);
    cluster.grow_log().await;
    cluster.group.run(ROUND + ms(1_000)).await;
    let faulty = cluster.snapshot();
    assert_eq!(copies().len(), 1);
    cluster.write_for(ROUND * 2).await;
    let replaced = cluster.snapshot();
    assert!(replaced > faulty);
    cluster.write_for(ROUND * 2).await;
    assert_eq!(cluster.snapshot(), replaced);
}

#[tokio::test(start_paused = true)]
async fn a_stale_backup_has_the_copy_that_serves() {
    let (mut cluster, folder) = (Cluster::inline().await, Folder::new());
    let (both, node) = (
        [cluster.serving().await, cluster.twin().await],
        cluster.node.clone(),
    );
    let counts = || both.each_ref().map(|it| it.encodings.load(SeqCst));
    let [own, other] = counts();
    cluster
        .finish(node.backup_stale(folder.join("backup")))
        .await
        .unwrap();
    assert_eq!(counts(), [own + 1, other]);
}

#[tokio::test(start_paused = true)]
async fn a_fault_in_the_twin_is_found_under_writes_by_the_second_comparison() {
    let mut cluster = Cluster::inline().await;
    let twin = cluster.twin().await;
    twin.damage.store(1, SeqCst);
    cluster.compare_under_writes().await;
    assert!(cluster.serves(&twin).await && cluster.differing().is_empty());
    cluster.write_for(ROUND + ms(1_000)).await;
    assert_eq!(cluster.differing(), [ID]);
}

#[tokio::test(start_paused = true)]
async fn a_twin_that_answers_differently_or_panics_is_dropped_and_the_node_continues() {
    for reason in ["answered a command differently", "has panicked"] {
        let (log, _guard) = listen(Level::WARN);
        let mut cluster = Cluster::inline().await;
        let (twin, snapshot) = (cluster.twin().await, cluster.snapshot());
        twin.panics.store(reason == "has panicked", SeqCst);
        twin.misanswers.store(true, SeqCst);
        drop(twin);
        cluster.write_for(ROUND * 2).await;
        cluster.grow_log().await;
        assert_eq!((cluster.count().await, copies().len()), (21, 1));
        assert!(cluster.snapshot() > snapshot);
        assert_eq!(
            (log.count(reason), log.lines().len()),
            (1, 1),
            "{:?}",
            log.lines()
        );

        cluster.serving().await.damage.store(1, SeqCst);
        cluster.write_for(ROUND + ms(1_000)).await;
        assert_eq!(cluster.differing(), [ID]);
        drop(cluster);
        yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn both_copies_load_the_snapshot_of_a_restart_and_that_of_the_leader() {
    let (log, _guard) = listen(Level::ERROR);
    let mut cluster = Cluster::inline().await;
    for lags in [false, true] {
        cluster.grow_log().await;
        cluster.write("unsnapshotted").await;
        let store = cluster.group.nodes.remove(&ID).unwrap().into_store();
        cluster.write("missed").await;
        if lags {
            cluster.grow_log().await;
        }
        let purged = cluster.group.nodes[&1].log().purged().index;
        cluster.node = restart(&mut cluster.group, ID, store);
        assert_eq!(cluster.group.nodes[&ID].log().last().index < purged, lags);
        cluster.write_for(ROUND * 2).await;
        let (twin, before) = (cluster.twin().await, cluster.count().await);
        cluster.compare_under_writes().await;
        assert!(cluster.serves(&twin).await);
        assert_eq!(cluster.count().await, before + 1);
    }
    assert_eq!(log.lines(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_stop_stores_the_digest_of_the_serving_copy() {
    for is_refused in [false, true] {
        let mut cluster = Cluster::inline().await;
        cluster.write("second").await;
        let faulty = match is_refused {
            true => cluster.serving().await,
            false => cluster.twin().await,
        };
        faulty.damage.store(1, SeqCst);
        cluster.group.nodes.get_mut(&ID).unwrap().stop();
        cluster.group.run(ms(1_000)).await;
        let store = cluster.group.stores.remove(&ID).unwrap();
        let node = restart::<Notes>(&mut cluster.group, ID, store);
        let count = cluster.group.until(node.read(|it| it.notes.len())).await;
        assert_eq!(count.ok(), (!is_refused).then_some(2));
        drop((cluster, node));
        yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn single_nodes_and_types_with_a_cheap_copy_get_no_twin() {
    async fn count<T: StateMachine>(nodes: u64) -> usize {
        let mut group = Group::new(nodes, short_log());
        let _node = start::<T>(&mut group, 1);
        yield_now().await;
        let count = copies().len();
        PROBES.take();
        count
    }
    assert_eq!(count::<Notes>(3).await, 2);
    assert_eq!(count::<Notes>(1).await, 1);
    assert_eq!(count::<Notes<true, true>>(3).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_twin_that_no_comparison_would_check_is_dropped() {
    for without_comparisons in [Some(ID), Some(1), None] {
        let mut cluster = Cluster::inline().await;
        assert_eq!(copies().len(), 2);
        if let Some(id) = without_comparisons {
            cluster.group.client(id).compare_states(false);
        } else {
            cluster.group.nodes.retain(|id, _| *id == ID);
            cluster.group.run(ROUND).await;
            let node = cluster.group.nodes.get_mut(&ID).unwrap();
            node.force_nodes([ID]).unwrap();
        }
        cluster.group.run(ROUND * 2).await;
        assert_eq!((copies().len(), cluster.count().await), (1, 1));
        drop(cluster);
        yield_now().await;
    }
}

#[tokio::test]
async fn a_busy_twin_delays_no_command_and_puts_off_only_one_trade() {
    let (mut cluster, folder) = (Cluster::threaded().await, Folder::new());
    let twin = cluster.twin().await;
    let gate = twin.gate.write();
    cluster.write("before the backup").await;
    let backup = cluster.begin_backup(&folder, &twin).await;
    cluster.reach_comparison().await;
    cluster.write("after the backup").await;
    assert_eq!(cluster.count().await, 3);
    assert!(!cluster.serves(&twin).await);

    // The node saves the confirmed digest with its commit index.
    cluster.group.run(ms(2_500)).await;
    let saves = |it: &Cluster| {
        it.group.nodes[&ID]
            .store()
            .trouble
            .borrow()
            .commit_saved_at
            .len()
    };
    let before = saves(&cluster);
    drop(gate);
    let backup = cluster.finish(backup).await.unwrap();
    let backup = String::from_utf8_lossy(&backup);
    assert!(backup.contains("before the backup") && !backup.contains("after the backup"));
    cluster.wait(|it| saves(it) > before).await;

    let gate = twin.gate.write();
    let backup = cluster.begin_backup(&folder, &twin).await;
    cluster.reach_comparison().await;
    cluster.write("waits for the trade").await;
    cluster.group.run(ms(500)).await;
    let node = cluster.node.clone();
    assert_eq!(
        cluster.finish(node.read_stale(|it| it.notes.len())).await,
        Ok(3)
    );
    drop(gate);
    assert_eq!(cluster.count().await, 4);
    assert!(cluster.serves(&twin).await);
    cluster.finish(backup).await.unwrap();
}

#[tokio::test]
async fn an_idle_node_checks_the_serving_copy_after_a_trade_was_put_off() {
    let (mut cluster, folder) = (Cluster::threaded().await, Folder::new());
    let twin = cluster.twin().await;
    cluster.serving().await.damage.store(1, SeqCst);
    let gate = twin.gate.write();
    let backup = cluster.begin_backup(&folder, &twin).await;
    cluster.reach_comparison().await;
    drop(gate);
    cluster.wait(|_| copies().len() == 1).await;
    assert!(cluster.serves(&twin).await);
    cluster.finish(backup).await.unwrap();
}

#[tokio::test]
async fn a_twin_that_fails_late_in_a_replay_lets_no_unchecked_node_serve() {
    static GATE: RwLock<()> = RwLock::new(());

    /// Another release, whose twin waits for the gate and then answers differently.
    #[derive(Default, Serialize, Deserialize)]
    #[serde(transparent)]
    struct Racy(Undeclared);

    impl StateMachine for Racy {
        type Command = String;
        type Answer = HashMap<u8, usize>;
        const NO_SIDE_EFFECTS: bool = true;

        fn apply(&mut self, note: String, rules: u32) -> Self::Answer {
            if thread::current().name() == Some("state-twin") {
                drop(GATE.read());
                return HashMap::new();
            }
            self.0.apply(note, rules)
        }
    }

    for has_writes in [false, true] {
        let (log, _guard) = listen(Level::WARN);
        let mut cluster = Cluster::threaded().await;
        cluster.write(&"x".repeat(400_000)).await;
        cluster.group.run(ms(300)).await;
        let store = cluster.group.nodes.remove(&ID).unwrap().into_store();
        let gate = GATE.write();
        tokio::time::resume();
        let node = restart::<Racy>(&mut cluster.group, ID, store);
        yield_now().await;
        tokio::time::pause();
        cluster.group.run(ms(1_000)).await;
        if has_writes {
            cluster.write_for(ms(500)).await;
        }
        assert!(!node.is_ready());
        drop(gate);
        let began = Instant::now();
        while !node.is_ready() {
            assert!(began.elapsed() < PATIENCE);
            cluster.group.run(ms(50)).await;
            thread::sleep(ms(5));
        }
        let lines = ["has just been dropped", "serves that state unchecked"];
        assert_eq!(lines.map(|it| log.count(it)), [1, 0], "{:?}", log.lines());
        drop((cluster, node));
        yield_now().await;
        tokio::time::resume();
    }
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn commands_wait_while_the_twin_lacks_64_mib() {
    let (mut cluster, folder) = (Cluster::threaded().await, Folder::new());
    let twin = cluster.twin().await;
    let gate = twin.gate.write();
    let backup = cluster.begin_backup(&folder, &twin).await;
    let (node, leader) = (cluster.node.clone(), cluster.leader.clone());
    for (megabytes, note) in [(60, "is applied"), (10, "waits")] {
        for note in std::iter::repeat_n("x".repeat(1_000_000), megabytes).chain([note.to_owned()]) {
            cluster.finish(leader.write(note)).await.unwrap();
        }
        cluster.group.run(ms(500)).await;
        assert_eq!(
            cluster.finish(node.read_stale(|it| it.notes.len())).await,
            Ok(2)
        );
    }
    drop(gate);
    cluster.finish(backup).await.unwrap();
    assert_eq!(cluster.count().await, 3);
}

#[tokio::test]
async fn a_long_pause_is_logged_once_with_its_remedies() {
    #[derive(Default, Serialize, Deserialize)]
    struct Text(#[serde(serialize_with = "slowly")] String);

    fn slowly<S: Serializer>(text: &str, to: S) -> Result<S::Ok, S::Error> {
        thread::sleep(ms(110));
        to.serialize_str(text)
    }

    impl StateMachine for Text {
        type Command = usize;
        type Answer = ();

        fn apply(&mut self, len: usize, _: u32) {
            self.0 = "x".repeat(len);
        }
    }

    if !support::program::in_own_process(256) {
        return;
    }
    let (log, folder) = (
        support::traces::listen_everywhere(Level::WARN),
        Folder::new(),
    );
    let text = ReplicatedHandle::<Text>::in_memory().await.unwrap();
    let text = text.with_timeout(PATIENCE);
    // A small state pauses for long only on an overloaded host.
    for (len, lines) in [(1, 0), (300_000, 1), (300_000, 1)] {
        text.write(len).await.unwrap();
        text.backup(folder.join("backup")).await.unwrap();
        assert_eq!(log.count("`StateMachine::NO_SIDE_EFFECTS`"), lines);
    }
}
