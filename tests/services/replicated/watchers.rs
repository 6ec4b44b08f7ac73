//! Watchers in other processes, which follow the number of commands with `RemoteClient::changes`.

use std::cell::Cell;
use std::rc::Rc;

use futures::StreamExt;
use streamraft::replicated::RemoteClient;
use support::{PATIENCE, until_async};
use tokio::time::sleep;

use super::machines::Machines;
use super::ms;
use super::state::Registers;
use super::world::{Event, Phase, World};

/// The last count that a watcher has received.
type Shown = Rc<Cell<Option<u64>>>;

pub(super) struct Watchers(Vec<Shown>);

impl Watchers {
    /// Starts one lasting watcher for each node, and one that keeps starting again on a random node.
    pub(super) fn start(world: &Rc<World>, machines: &Machines) -> Self {
        let clients = Vec::from_iter((1..=world.size).map(|id| machines.client(world, id)));
        let lasting = clients.iter().map(|client| {
            let (own, client, shown) = (Rc::clone(world), client.clone(), Shown::default());
            let result = Rc::clone(&shown);
            let watching = async move { watch(&own, &client, u64::MAX, &shown).await };
            world.executor.spawn(None, watching);
            result
        });
        let (lasting, own) = (lasting.collect(), Rc::clone(world));
        world.executor.spawn(None, async move {
            while own.phase.get() == Phase::Faults {
                let client = clients[own.any_node() as usize - 1].with_timeout(ms(100));
                watch(&own, &client, 1 + own.up_to(2), &Cell::new(None)).await;
                sleep(ms(own.up_to(100))).await;
            }
        });
        Self(lasting)
    }

    /// Waits until the lasting watchers show the last count. Call it when the faults and the writes have ended.
    pub(super) async fn compare(&self, world: &World) {
        until_async(PATIENCE, async || {
            let count = world.process(1).handle.read(|it| it.count).await.unwrap();
            let shown = Vec::from_iter(self.0.iter().map(|it| it.get()));
            (shown.iter().all(|it| *it == Some(count)).then_some(()))
                .ok_or_else(|| format!("the watchers show {shown:?}, but the count is {count}"))
        })
        .await;
    }
}

/// Takes this many items. The first reply must include all completed writes, and no later one may go back.
async fn watch(
    world: &World,
    client: &RemoteClient<Registers>,
    items: u64,
    shown: &Cell<Option<u64>>,
) {
    let began = world.order.borrow().begin();
    let (mut counts, mut has_failed) = (client.changes(()), false);
    for _ in 0..items {
        let item = counts.next().await.expect("the stream has no end");
        let may_repeat = std::mem::replace(&mut has_failed, item.is_err());
        let Ok(count) = item else {
            world.count(Event::RemoteWatcherFailed);
            continue;
        };
        let last = shown.replace(Some(count));
        assert!(
            last < Some(count) || may_repeat && last == Some(count),
            "remote changes went from {last:?} to {count}"
        );
        world.order.borrow_mut().on_read(began, count);
        world.count(Event::RemoteChange);
    }
}
