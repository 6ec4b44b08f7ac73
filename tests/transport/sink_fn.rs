//! A sink made from an async function: order, errors, cancellation, and nodes that send through it.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures::prelude::*;
use streamraft::transport::{Adapter, Both, sink_fn};
use streamraft::{Config, Message, TinyRaft};
use tokio::time::{sleep, timeout};

const MS: Duration = Duration::from_millis(1);

#[tokio::test(start_paused = true)]
async fn calls_run_in_order_and_each_error_is_returned_once_even_without_a_flush() {
    let done = RefCell::new(Vec::new());
    let mut sink = sink_fn(async |item: u32| {
        sleep(MS * (10 - item)).await;
        done.borrow_mut().push(item);
        if item % 2 == 1 { Err(item) } else { Ok(()) }
    });
    assert_eq!(sink.send(1).await, Err(1));
    assert_eq!(sink.send(2).await, Ok(()));
    for (item, result) in [(3, Ok(())), (4, Err(3)), (5, Ok(())), (6, Err(5))] {
        assert_eq!(sink.feed(item).await, result);
    }
    assert_eq!(sink.flush().await, Ok(()));
    assert_eq!(sink.feed(7).await, Ok(()));
    assert_eq!(sink.close().await, Err(7));
    assert_eq!(sink.close().await, Ok(()));
    assert_eq!(*done.borrow(), [1, 2, 3, 4, 5, 6, 7]);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_send_continues_at_the_next_poll() {
    let done = Cell::new(0);
    let mut sink = sink_fn(async |item| {
        sleep(MS).await;
        done.set(done.get() + item);
        Ok::<_, Infallible>(())
    });
    assert!(sink.send(7).now_or_never().is_none());
    let Ok(()) = sink.close().await;
    assert_eq!(done.get(), 7);
}

/// A client whose messages to node 2 always fail.
#[derive(Clone, Default)]
struct Client {
    /// How often each node was addressed.
    calls: Arc<[AtomicUsize; 4]>,
}

impl Client {
    async fn publish(&self, to: u64, _: Message<u64>) -> Result<(), Box<dyn Error + Send + Sync>> {
        self.calls[to as usize].fetch_add(1, Relaxed);
        sleep(MS).await;
        if to == 2 { Err("busy".into()) } else { Ok(()) }
    }

    /// Runs `campaign` in a task for a minute.
    async fn check<F: Future<Output = ()> + Send + 'static>(campaign: impl FnOnce(Self) -> F) {
        let client = Self::default();
        let task = tokio::spawn(timeout(60_000 * MS, campaign(client.clone())));
        task.await.expect("no panic").expect_err("the node runs on");
        let [failed, sent] = [2, 3].map(|to| client.calls[to].load(Relaxed));
        assert!(failed > 10 && sent + 1 >= failed, "{failed} {sent}");
    }
}

fn node() -> TinyRaft<u64> {
    TinyRaft::new(Config::with_id(1, [1, 2, 3]).unwrap()).unwrap()
}

fn no_messages() -> stream::Pending<Result<(u64, Message<u64>), Infallible>> {
    stream::pending()
}

#[tokio::test(start_paused = true)]
async fn with_forward_failing_calls_for_one_peer_cost_the_other_peers_nothing() {
    Client::check(async |client| {
        let borrowing = sink_fn(|(to, message)| client.publish(to, message));
        let node = node().stop_on(future::pending::<()>());
        let transport = Both::new(no_messages(), borrowing);
        let (to_peers, from_peers) = Adapter::new(&node, transport).split();
        let (to_node, from_node) = node.split();
        let Ok(_) = tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn with_over_failing_calls_for_one_peer_cost_the_other_peers_nothing() {
    Client::check(async |client| {
        let cloning = sink_fn(move |(to, message)| {
            let client = client.clone();
            async move { client.publish(to, message).await }
        });
        let over = node().over(Both::new(no_messages(), cloning));
        let _ = over.run(future::pending::<()>()).await;
    })
    .await;
}
