//! `ReplicatedHandle`.

use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use streamraft::raft::LogLimits;
use streamraft::replicated::{Queryable, ReplicatedHandle, StateMachine};
use support::folder::Folder;
use tokio::time::{sleep, timeout};

use super::bytes::single_node;
use super::{REAL, Tasks, VIRTUAL, World, check, on_command, row};
use crate::ms;
use crate::node::Group;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct List(Vec<u32>);

impl StateMachine for List {
    type Command = u32;
    /// The length of the list.
    type Answer = usize;

    fn apply(&mut self, item: u32, _: u32) -> usize {
        on_command();
        self.0.push(item);
        self.0.len()
    }
}

impl Queryable for List {
    type Query = ();
    type Reply = usize;

    fn query(&self, (): ()) -> usize {
        self.0.len()
    }
}

type Handle = ReplicatedHandle<List>;

/// More than fit into a node's queue twice.
const CROWD: usize = 2_100;

impl World for Handle {
    const HAS_COMMANDS: bool = true;

    async fn start(tasks: &mut Tasks) -> Self {
        let mut raft = single_node(LogLimits::default());
        let (list, applying) = raft.replicate();
        tasks.spawn(applying);
        tasks.spawn(raft.count());
        list.with_timeout(REAL.progress * 2)
    }

    async fn work(&self) {
        let len = self.write(0).await.unwrap();
        assert!(self.read(|list| list.0.len()).await.unwrap() >= len);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn no_future_or_stream_of_a_typed_handle_blocks_anyone() {
    let rows = [
        row("changes", 40, |list: Handle| async move {
            let lengths = list.changes(|list| list.0.len()).take(2);
            let lengths: Vec<_> = lengths.collect().await;
            assert!(lengths[0] < lengths[1]);
        }),
        row("read", CROWD, |list: Handle| async move {
            list.read(|_| ()).await.unwrap();
        }),
        row("write", CROWD, |list: Handle| async move {
            list.write(1).await.unwrap();
        }),
        row("caught_up", 40, |list: Handle| async move {
            list.caught_up().await.unwrap();
        }),
        row("ended", 40, |list: Handle| list.ended()).until_stop(),
    ];
    check(VIRTUAL, rows).await;
}

/// A backup waits for a thread, so it needs the real clock. Only the node's first election is skipped over.
#[derive(Clone)]
struct InRealTime(Handle);

impl World for InRealTime {
    const HAS_COMMANDS: bool = true;

    async fn start(tasks: &mut Tasks) -> Self {
        tokio::time::pause();
        let list = Handle::start(tasks).await;
        list.work().await;
        tokio::time::resume();
        Self(list)
    }

    async fn work(&self) {
        self.0.work().await;
    }
}

#[tokio::test]
async fn a_backup_blocks_nobody() {
    let backup = row("backup", 2, |InRealTime(list)| async move {
        let folder = Folder::new();
        list.backup(folder.join("backup")).await.unwrap();
    });
    check(REAL, [backup]).await;
}

fn replicate(group: &mut Group, id: u64) -> (Handle, impl Future<Output = ()> + Send + use<>) {
    group.nodes.get_mut(&id).unwrap().replicate()
}

#[tokio::test(start_paused = true)]
async fn buffered_writes_are_applied_in_the_order_of_their_calls_on_any_node() {
    let mut group = Group::new(3, LogLimits::default());
    let lists = [1, 2, 3].map(|id| {
        let (list, applying) = replicate(&mut group, id);
        tokio::spawn(applying);
        list
    });
    for (list, (width, count)) in lists.iter().zip([(200, 600), (200, 600), (2_500, 3_000)]) {
        let first = group.until(list.write(0)).await.unwrap();
        let writer = list.clone();
        let import = tokio::spawn(async move {
            let writes = stream::iter(0..count).map(|item| writer.write(item));
            writes.buffered(width).try_collect::<Vec<_>>().await
        });
        let lengths = group.until(import).await.unwrap().unwrap();
        assert!(lengths.into_iter().eq((first + 1..).take(count as usize)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_timeout_says_what_was_not_polled() {
    let mut group = Group::new(1, LogLimits::default());
    let (list, applying) = replicate(&mut group, 1);
    let error = list.write(0).await.unwrap_err().to_string();
    assert!(error.contains("node is not being polled"), "{error}");

    let error = group.until(list.write(0)).await.unwrap_err().to_string();
    assert!(error.contains("poll the future from"), "{error}");

    tokio::spawn(applying);
    group.until(list.write(0)).await.unwrap();
    for limit in [ms(5), ms(10_000)] {
        sleep(ms(1)).await;
        let list = list.with_timeout(limit);
        let errors = [list.write(0).await, list.read(|_| 0).await];
        for error in errors.map(|it| it.unwrap_err().to_string()) {
            assert!(error.contains("node is not being polled"), "{error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_timeout_blames_the_cluster_only_while_the_node_is_polled() {
    let mut group = Group::new(3, LogLimits::default());
    let [list, ..] = [1, 2, 3].map(|id| {
        let (list, applying) = replicate(&mut group, id);
        tokio::spawn(applying);
        list
    });
    group.until(list.write(0)).await.unwrap();
    group.nodes.retain(|id, _| *id == 1);
    for limit in [ms(5), ms(200), ms(10_000)] {
        let error = group.until(list.with_timeout(limit).write(0)).await;
        let error = error.unwrap_err().to_string();
        assert!(error.contains("cannot reach a majority"), "{error}");
    }

    let crowd = join_all((0..1_100).map(|_| list.write(0)));
    let impatient = async {
        for _ in 0..20 {
            sleep(ms(1)).await;
            let error = list
                .with_timeout(ms(7))
                .write(0)
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains("cannot reach a majority"), "{error}");
        }
    };
    group.until(async { tokio::join!(crowd, impatient) }).await;

    let mut parked = Box::pin(list.write(0));
    group.until(timeout(ms(1), &mut parked)).await.unwrap_err();
    group.run(ms(20_000)).await;
    let error = parked.await.unwrap_err().to_string();
    assert!(error.contains("cannot reach a majority"), "{error}");

    let mut write = Box::pin(list.write(0));
    group
        .until(timeout(ms(1_000), &mut write))
        .await
        .unwrap_err();
    let error = write.await.unwrap_err().to_string();
    assert!(error.contains("node is not being polled"), "{error}");
}
