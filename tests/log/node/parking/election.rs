//! The handles of an election: `NodeHandle`, `Leadership`, `Shares`, their state, and a register.

use std::future::pending;
use std::sync::Arc;

use futures::StreamExt;
use futures::future::join_all;
use streamraft::register::{self, Opened, Register};
use streamraft::{
    Command, Config, Leadership, ManualLeadership, NodeHandle, Shares, StatefulShares, TinyRaft,
};
use support::folder::Folder;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::{REAL, Tasks, VIRTUAL, World, check, row};
use crate::ms;

type Handle = NodeHandle<Command<u64>>;

impl World for Handle {
    async fn start(tasks: &mut Tasks) -> Self {
        let node = TinyRaft::new(Config::with_id(1, [1]).unwrap()).unwrap();
        let node = node.stop_on(pending::<()>());
        let handle = node.handle();
        tasks.spawn(node.count());
        handle
    }

    async fn work(&self) {
        self.send(Command::SetFit(true)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_for_a_node_blocks_nobody() {
    let send = row("send", 100, |node: Handle| async move { node.work().await });
    check(VIRTUAL, [send]).await;
}

/// One share with state. Between two rounds of work, it has no owner.
#[derive(Clone)]
struct Share {
    manual: Arc<ManualLeadership>,
    view: Leadership,
    shares: Shares,
    state: StatefulShares<()>,
}

impl World for Share {
    async fn start(tasks: &mut Tasks) -> Self {
        let (shares, mut manual) = ManualLeadership::shares(1);
        let (state, job) = shares.with_write_behind(
            ms(10_000),
            async |_, _| Ok(()),
            |_, (), _| (),
            async |_, (), _| Ok(()),
        );
        tasks.spawn(job);
        let manual = Arc::new(manual.remove(0));
        Self {
            view: manual.leadership(),
            manual,
            shares,
            state,
        }
    }

    async fn work(&self) {
        self.manual.grant();
        drop(self.state.route("key", ms(100)).await.unwrap());
        sleep(ms(1)).await;
        assert!(
            self.manual.hand_over(ms(100)).await,
            "a handover is blocked"
        );
        self.manual.grant_to("elsewhere");
        sleep(ms(1)).await;
        self.manual.revoke();
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn no_future_or_stream_of_a_leadership_blocks_a_request_or_a_handover() {
    let rows = [
        row("Leadership as a stream", 3, |it: Share| async move {
            assert_eq!(it.view.take(2).count().await, 2);
        }),
        row("changed", 3, |it: Share| async move {
            it.manual.leadership().changed().await.unwrap();
        }),
        row("elected and lost", 3, |it: Share| async move {
            it.view.lost(it.view.elected().await).await;
        }),
        row("Leadership::route", 3, |it: Share| async move {
            drop(it.view.route(REAL.progress).await.unwrap());
        }),
        row("owner_address", 3, |it: Share| async move {
            it.view.owner_address(REAL.progress).await.unwrap();
        }),
        row("Leadership::owner_changed", 3, |it: Share| async move {
            it.view.owner_changed("here").await;
        }),
        row("Shares::route", 3, |it: Share| async move {
            drop(it.shares.route("key", REAL.progress).await.unwrap());
        }),
        row("Shares::owner_changed", 3, |it: Share| async move {
            it.shares.owner_changed("key", "here").await;
        }),
        row("StatefulShares::route", 3, |it: Share| async move {
            drop(it.state.route("key", REAL.progress).await.unwrap());
        }),
    ];
    check(VIRTUAL, rows).await;
}

/// A register in a file. Its reads and its writes wait in the same way.
#[derive(Clone)]
struct InFile(Arc<(Opened, Folder)>);

impl World for InFile {
    async fn start(_: &mut Tasks) -> Self {
        let folder = Folder::new();
        let address = format!("file:{}", folder.join("register").display());
        Self(Arc::new((
            register::open(&address, "test").unwrap(),
            folder,
        )))
    }

    async fn work(&self) {
        assert_eq!(self.0.0.read().await.unwrap(), None);
    }
}

#[tokio::test]
async fn a_read_of_a_register_blocks_nobody() {
    let read = row("read", 3, |it: InFile| async move {
        join_all((0..10).map(|_| it.work())).await;
        // The thread of the register may have answered before the first poll ended.
        yield_now().await;
    });
    check(REAL, [read]).await;
}
