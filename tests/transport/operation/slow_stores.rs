//! A node logs the cause if its vote store is slow, hangs or fails.

use std::cell::Cell;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::stream::{SelectAll, select_all};
use futures::{FutureExt, Stream, StreamExt};
use streamraft::store::{Durable, MemoryStore, VoteStore};
use streamraft::transport::{MemoryNetwork, MemoryTransport};
use streamraft::{Config, HardState, Over, TinyRaft};
use support::traces::listen;
use tokio::time::{Sleep, advance, sleep, timeout};
use tracing::Level;

const SLOW: &str = "this node's store is slow: saving the vote";

/// A store whose saves take this many milliseconds.
#[derive(Default)]
struct Disk {
    millis: Cell<u64>,
    /// Only the next save is slow.
    is_once: Cell<bool>,
    /// The save does not finish while this is set.
    is_held: Cell<bool>,
    save: Option<Pin<Box<Sleep>>>,
}

impl VoteStore<u64> for Disk {
    type Error = Infallible;

    fn poll_save(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        _: &HardState<u64>,
    ) -> Poll<Result<(), Infallible>> {
        if self.save.is_none() && self.millis.get() > 0 {
            self.save = Some(Box::pin(sleep(Duration::from_millis(self.millis.get()))));
            if self.is_once.take() {
                self.millis.set(0);
            }
        }
        if self.is_held.get() {
            return Poll::Pending;
        }
        if let Some(save) = &mut self.save {
            ready!(save.poll_unpin(cx));
        }
        self.save = None;
        Poll::Ready(Ok(()))
    }
}

type Cluster<S> = SelectAll<Over<Durable<TinyRaft<u64>, S>, MemoryTransport<u64>>>;

fn node(id: u64, of: u64) -> TinyRaft<u64> {
    TinyRaft::new(Config::with_id(id, 1..=of).unwrap().seed(id)).unwrap()
}

fn cluster<S: VoteStore<u64> + Unpin>(store: impl Fn() -> S) -> Cluster<S> {
    let network = MemoryNetwork::new();
    select_all((1..=3).map(|id| node(id, 3).durable(store()).over(network.connect(id))))
}

async fn run(nodes: &mut (impl Stream + Unpin), seconds: u64) {
    let _ = timeout(Duration::from_secs(seconds), nodes.count()).await;
}

/// The leader, or a follower.
fn find<S: VoteStore<u64> + Unpin>(
    nodes: &mut Cluster<S>,
    leads: bool,
) -> &mut Durable<TinyRaft<u64>, S> {
    let mut nodes = nodes.iter_mut().map(Over::get_mut);
    nodes.find(|it| it.is_leader() == leads).unwrap()
}

/// Makes one save of the leader or of a follower take this long. Returns that node's id, and the
/// warnings of all nodes.
async fn warnings_after_one_save(of_leader: bool, millis: u64) -> (u64, Vec<String>) {
    let mut nodes = cluster(Disk::default);
    run(&mut nodes, 10).await;
    let (log, _guard) = listen(Level::WARN);
    let slow = find(&mut nodes, of_leader);
    let (id, disk) = (*slow.get_ref().node_id(), slow.store());
    disk.millis.set(millis);
    disk.is_once.set(true);
    find(&mut nodes, true).get_mut().set_nodes(1..=4).unwrap();
    run(&mut nodes, 20).await;
    let mut lines = log.lines();
    lines.retain(|it| !it.contains("the change of the voters"));
    (id, lines)
}

#[tokio::test(start_paused = true)]
async fn one_slow_save_is_reported_only_if_it_costs_the_lease() {
    assert_eq!(warnings_after_one_save(false, 3_000).await.1, [""; 0]);
    assert_eq!(warnings_after_one_save(true, 100).await.1, [""; 0]);
    for (millis, text) in [(700, "0.7s"), (3_000, "3.0s")] {
        let (_, lines) = warnings_after_one_save(true, millis).await;
        let line = format!("{SLOW} took {text}");
        assert!(lines.iter().any(|it| it.contains(&line)), "{lines:#?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn each_node_on_a_throttled_volume_names_its_store_in_a_short_log() {
    for millis in [600, 1_500] {
        let (log, _guard) = listen(Level::WARN);
        let mut nodes = cluster(|| Disk {
            millis: millis.into(),
            ..Disk::default()
        });
        run(&mut nodes, 20).await;
        for id in 1..=3 {
            let is_own = |it: &String| it.contains(SLOW) && it.contains(&format!("node={id}"));
            assert!(log.lines().iter().any(is_own), "{id}: {:#?}", log.lines());
        }
        run(&mut nodes, 240).await;
        assert!(log.count(SLOW) <= 3 * 17, "{}", log.count(SLOW));
    }
}

#[tokio::test(start_paused = true)]
async fn a_hung_store_is_reported_at_growing_intervals_without_any_input() {
    let (log, _guard) = listen(Level::WARN);
    let store = MemoryStore::new();
    store.stall();
    let mut node = Durable::new(node(1, 3), store.clone());
    while node.get_mut().next().now_or_never().is_some() {}
    advance(Duration::from_secs(1)).await;
    node.get_mut().force_nodes([1]).unwrap();
    run(&mut node, 600).await;
    let count = log.count(&format!("{SLOW} has not finished after"));
    assert!((3..=5).contains(&count), "{:#?}", log.lines());
    store.recover();
    run(&mut node, 1).await;
    assert_eq!(log.count(&format!("{SLOW} took 600.0s")), 1);
}

#[tokio::test(start_paused = true)]
async fn a_process_that_is_paused_during_a_save_does_not_blame_its_store() {
    let (log, _guard) = listen(Level::WARN);
    let disk = Disk {
        millis: 50.into(),
        ..Disk::default()
    };
    let mut node = node(1, 3).durable(disk);
    for _ in 0..5 {
        assert!(node.next().now_or_never().is_none());
        advance(Duration::from_millis(1)).await;
    }
    advance(Duration::from_secs(30)).await;
    // The store's thread was paused too, so the node is polled before the save has finished.
    node.store().is_held.set(true);
    assert!(node.next().now_or_never().is_none());
    node.store().is_held.set(false);
    run(&mut node, 1).await;
    assert_eq!(log.count(SLOW), 0, "{:#?}", log.lines());
}

/// A store that blocks its thread, which the paused clock shows as a jump.
struct Blocking;

impl VoteStore<u64> for Blocking {
    type Error = Infallible;

    fn poll_save(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &HardState<u64>,
    ) -> Poll<Result<(), Infallible>> {
        let _ = advance(Duration::from_secs(2)).now_or_never();
        Poll::Ready(Ok(()))
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_that_blocks_its_thread_is_reported() {
    let (log, _guard) = listen(Level::WARN);
    run(&mut cluster(|| Blocking), 60).await;
    assert!(log.count(&format!("{SLOW} took 2.0s")) > 0);
}

#[tokio::test(start_paused = true)]
async fn a_slow_first_save_stays_quiet() {
    let (log, _guard) = listen(Level::WARN);
    node(1, 3).durable(Blocking).next().await;
    assert_eq!(log.lines(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn saves_that_only_lengthen_the_lease_are_named_as_the_cause() {
    let (log, _guard) = listen(Level::INFO);
    for millis in [200, 300, 400] {
        let mut nodes = cluster(|| Disk {
            millis: millis.into(),
            ..Disk::default()
        });
        run(&mut nodes, 30).await;
    }
    let is_named = |it: &String| it.contains("waited for its store") && it.contains("so leases");
    assert!(log.lines().iter().any(is_named), "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn a_long_stall_is_not_blamed_on_a_shorter_save() {
    let mut nodes = cluster(Disk::default);
    run(&mut nodes, 10).await;
    let (log, _guard) = listen(Level::WARN);
    let leader = find(&mut nodes, true);
    leader.store().millis.set(300);
    leader.store().is_once.set(true);
    leader.get_mut().set_nodes(1..=4).unwrap();
    let _ = timeout(Duration::from_millis(290), nodes.by_ref().count()).await;
    advance(Duration::from_secs(3)).await;
    run(&mut nodes, 2).await;
    let counts = ["this node stalled for", "waited for its store"].map(|it| log.count(it));
    assert_eq!(counts, [1, 0], "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn a_successor_that_failed_to_save_its_vote_does_not_call_that_harmless() {
    let (log, _guard) = listen(Level::WARN);
    let mut nodes = cluster(MemoryStore::new);
    run(&mut nodes, 10).await;
    let successor = find(&mut nodes, false);
    successor.store().fail();
    let id = *successor.get_ref().node_id();
    find(&mut nodes, true).get_mut().transfer(id).unwrap();
    while nodes.next().await.unwrap().is_ok() {}
    let mut all = nodes.iter_mut().map(Over::get_mut);
    all.find(|it| *it.get_ref().node_id() == id).unwrap().stop();
    drop(nodes);
    let counts = ["failed to save the vote", "harmless"].map(|it| log.count(it));
    assert_eq!(counts, [1, 0], "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn a_leader_blames_neither_its_cpu_nor_its_peers_for_a_slow_save() {
    for millis in [300, 700, 3_000, 12_000] {
        let (leader, lines) = warnings_after_one_save(true, millis).await;
        // The other nodes cannot know why they have no leader.
        let is_own = |it: &str| it.contains(&format!("node={leader}"));
        let of_others = |it: &&String| it.contains("no leader for") && !is_own(it);
        let mut own = lines.iter().filter(|it| !of_others(it));
        let blames_store = |it: &String| it.contains(SLOW) || it.contains("waited for its store");
        assert!(own.all(blames_store), "{millis}: {lines:#?}");
        let has_stepped_down = |it: &String| it.contains("stepped down: this node has waited");
        assert_eq!(
            lines.iter().any(has_stepped_down),
            millis > 500,
            "{lines:#?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_store_is_the_reason_for_no_leader_only_just_after_a_slow_save() {
    let (log, _guard) = listen(Level::WARN);
    let mut nodes = cluster(|| Disk {
        millis: 1_500.into(),
        ..Disk::default()
    });
    run(&mut nodes, 20).await;
    assert!(
        log.count("s: this node has waited for its store for 1.5s") > 0,
        "{:#?}",
        log.lines()
    );
    assert_eq!(
        log.count("CPU request") + log.count("this node stalled"),
        0,
        "{:#?}",
        log.lines()
    );

    let mut alone = node(1, 3).durable(Disk {
        millis: 1_500.into(),
        ..Disk::default()
    });
    run(&mut alone, 5).await;
    log.take();
    run(&mut alone, 60).await;
    assert!(
        log.count("no answer from 2, 3") > 0 && log.count("store") == 0,
        "{:#?}",
        log.lines()
    );
}
