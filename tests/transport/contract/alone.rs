//! The checks that need no transport.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::stream::FusedStream;
use futures::{FutureExt, SinkExt, StreamExt};
use streamraft::{Error, Inbound, MsgRouter, Node};
use tokio::time::{advance, timeout};

use super::kinds::{Id, Kind, Message};

const HOUR: Duration = Duration::from_secs(3_600);

/// Counts its wakes.
#[derive(Default)]
struct Task(AtomicUsize);

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl Task {
    /// A task that has polled the node until it was pending.
    fn waiting_for<K: Kind>(node: &mut K::Node) -> Arc<Self> {
        let task = Arc::new(Self::default());
        let waker = Waker::from(Arc::clone(&task));
        while let Poll::Ready(Some(_)) = node.poll_next_unpin(&mut Context::from_waker(&waker)) {}
        task.0.store(0, Ordering::Relaxed);
        task
    }

    fn was_woken(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

type Input<K> = Inbound<Id<K>, Message<K>, <<K as Kind>::Node as Node>::Command>;

/// A node, and the first message that another node sends to it. The sender is polled under short timeouts, so its timer must survive
/// dropped futures.
async fn node_and_input<K: Kind>() -> (K::Node, Input<K>) {
    let mut nodes = Vec::from(K::cluster());
    for _ in 0..10_000 {
        for at in 0..nodes.len() {
            let (from, node) = &mut nodes[at];
            let item = timeout(Duration::from_millis(7), node.next()).await;
            if let Ok(Some(Ok(MsgRouter::ToNode(to, message)))) = item.map(|it| it.map(K::output))
                && to != *from
            {
                let input = Inbound::FromNode(from.clone(), message);
                return (nodes.into_iter().find(|it| it.0 == to).unwrap().1, input);
            }
        }
    }
    panic!("no node has sent a message");
}

pub(super) async fn input_and_the_timer_wake_only_the_task_that_polled_last<K: Kind>() {
    let (mut node, input) = node_and_input::<K>().await;
    let [old, new] = [(); 2].map(|()| Task::waiting_for::<K>(&mut node));
    assert_eq!(Arc::strong_count(&old), 1, "the old waker is released");
    node.send(input).await.unwrap();
    assert!(new.was_woken() && !old.was_woken(), "input");

    let [old, new] = [(); 2].map(|()| Task::waiting_for::<K>(&mut node));
    advance(HOUR).await;
    assert!(new.was_woken() && !old.was_woken(), "timer");

    let task = Task::waiting_for::<K>(&mut node);
    node.close().await.unwrap();
    assert!(task.was_woken(), "close");
}

pub(super) async fn send_and_close_complete_at_their_first_poll<K: Kind>() {
    let (mut node, input) = node_and_input::<K>().await;
    drop(node.close());
    assert_eq!(node.send(input).now_or_never(), Some(Ok(())));
    for _ in 0..2 {
        assert_eq!(node.close().now_or_never(), Some(Ok(())));
    }
}

pub(super) async fn the_stream_is_fused_and_the_sink_refuses_input_after_the_end<K: Kind>() {
    let (mut node, input) = node_and_input::<K>().await;
    assert!(!node.is_terminated());
    node.close().await.unwrap();
    timeout(HOUR, node.by_ref().count()).await.unwrap();
    for _ in 0..3 {
        assert!(node.is_terminated());
        assert!(matches!(node.next().now_or_never(), Some(None)));
    }
    assert_eq!(node.send(input).await, Err(Error::Stopped));
}

pub(super) async fn no_waker_is_kept_after_a_drop<K: Kind>() {
    let (mut node, _) = node_and_input::<K>().await;
    let task = Task::waiting_for::<K>(&mut node);
    assert!(Arc::strong_count(&task) > 1);
    drop(node);
    assert_eq!(Arc::strong_count(&task), 1);
}
