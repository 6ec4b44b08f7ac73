//! The checks that need no transport.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::channel::oneshot;
use futures::stream::FusedStream;
use futures::{FutureExt, SinkExt, Stream, StreamExt, future};
use streamraft::{Error, Inbound, MsgRouter, Over, StopOn};
use support::traces::listen;
use tokio::time::{advance, timeout};
use tracing::Level;

use super::kinds::{Id, Kind, Message};
use super::network::Port;
use super::wrapper::{Input, Wrapper};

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
    fn waiting_for(node: &mut (impl Stream + Unpin)) -> Arc<Self> {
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
    let [old, new] = [(); 2].map(|()| Task::waiting_for(&mut node));
    assert_eq!(Arc::strong_count(&old), 1, "the old waker is released");
    node.send(input).await.unwrap();
    assert!(new.was_woken() && !old.was_woken(), "input");

    let [old, new] = [(); 2].map(|()| Task::waiting_for(&mut node));
    advance(HOUR).await;
    assert!(new.was_woken() && !old.was_woken(), "timer");

    let task = Task::waiting_for(&mut node);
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

pub(super) async fn the_leaders_end_when_the_node_stops<K: Kind>() {
    let (mut node, _) = node_and_input::<K>().await;
    let reader = tokio::spawn(K::leadership(&mut node).leaders().count());
    let _ = timeout(Duration::from_millis(1), node.by_ref().count()).await;
    node.close().await.unwrap();
    timeout(HOUR, node.by_ref().count()).await.unwrap();
    assert!(timeout(HOUR, reader).await.unwrap().unwrap() > 0);
    assert_eq!(K::leadership(&mut node).leaders().next().await, None);
}

pub(super) async fn no_waker_is_kept_after_a_drop<K: Kind>() {
    let (mut node, _) = node_and_input::<K>().await;
    let task = Task::waiting_for(&mut node);
    assert!(Arc::strong_count(&task) > 1);
    drop(node);
    assert_eq!(Arc::strong_count(&task), 1);
}

pub(super) async fn the_sink_logs_a_rejected_command<K: Kind>() {
    let (mut node, _) = node_and_input::<K>().await;
    let (log, _guard) = listen(Level::WARN);
    let [rejected, accepted] = K::commands().map(Inbound::FromSelf);
    node.send(accepted).await.unwrap();
    let error = node.send(rejected).await.unwrap_err();
    assert_eq!(log.lines().len(), 1);
    assert_eq!(log.count(&format!("rejected a command: {error}")), 1);
}

const INPUT_ENDED: &str = "its input has ended";

async fn wrapped<K: Kind>(panics_on_close: bool) -> Wrapper<K> {
    let (node, _) = node_and_input::<K>().await;
    Wrapper {
        node,
        panics_on_close,
    }
}

/// Ends the input twice, after a stop signal or without one. Returns how many lines blame the input.
async fn lines_about_the_input<N: streamraft::Node + Unpin>(node: N, has_signal: bool) -> usize {
    let signal = match has_signal {
        true => future::ready(()).left_future(),
        false => future::pending().right_future(),
    };
    let mut node = StopOn::new(node, signal);
    let (log, _guard) = listen(Level::INFO);
    let _ = node.next().now_or_never();
    for _ in 0..2 {
        assert!(futures::stream::empty().forward(&mut node).await.is_ok());
    }
    log.count(INPUT_ENDED)
}

pub(super) async fn only_a_stop_by_the_end_of_the_input_logs_that_reason<K: Kind>() {
    for has_signal in [false, true] {
        let bare = lines_about_the_input(node_and_input::<K>().await.0, has_signal).await;
        let wrapped = lines_about_the_input(wrapped::<K>(false).await, has_signal).await;
        assert_eq!([bare, wrapped], [usize::from(!has_signal); 2]);
    }
}

pub(super) async fn a_dropped_driver_neither_blames_the_input_nor_silences_other_nodes<K: Kind>() {
    for panics_on_close in [false, true] {
        let [port, ..] = Port::<Id<K>, Message<K>>::connect(K::cluster().map(|(id, _)| id));
        let driver = Over::new(wrapped::<K>(panics_on_close).await, port);
        let (log, guard) = listen(Level::INFO);
        drop(driver);
        assert_eq!(log.count(INPUT_ENDED), 0, "{:?}", log.lines());
        drop(guard);
        let (other, _) = node_and_input::<K>().await;
        assert_eq!(lines_about_the_input(other, false).await, 1);
    }
}

pub(super) async fn the_signal_and_a_handle_wake_only_the_task_that_polled_last<K: Kind>() {
    let (stop, stopped) = oneshot::channel::<()>();
    let mut node = StopOn::new(node_and_input::<K>().await.0, stopped);
    let (handle, [_, accepted]) = (node.handle(), K::commands());
    let [old, new] = [(); 2].map(|()| Task::waiting_for(&mut node));
    assert_eq!(Arc::strong_count(&old), 1, "the old waker is released");
    let mut answer = handle.send(accepted).boxed();
    assert!(futures::poll!(&mut answer).is_pending());
    assert!(new.was_woken() && !old.was_woken(), "handle");

    Task::waiting_for(&mut node);
    assert_eq!(answer.now_or_never(), Some(Ok(())));
    let task = Task::waiting_for(&mut node);
    drop(stop);
    assert!(task.was_woken(), "signal");

    let task = Task::waiting_for(&mut node);
    drop(node);
    assert_eq!(Arc::strong_count(&task), 1, "a handle keeps no waker");
}

pub(super) async fn after_the_end_handles_fail_and_the_sink_of_stop_on_does_not<K: Kind>() {
    let (node, input) = node_and_input::<K>().await;
    let mut node = StopOn::new(node, future::ready(()));
    let handle = node.handle();
    let send = || {
        let [_, accepted] = K::commands();
        handle.send(accepted)
    };
    // More commands than the channel holds are waiting when the node ends.
    let waiting = future::join_all((0..100).map(|_| send()));
    let ended = future::join(waiting, node.by_ref().count());
    let (answers, _) = timeout(HOUR, ended).await.unwrap();
    let is_valid = |answer: &_| matches!(answer, Ok(()) | Err(Error::Stopped));
    assert!(answers.iter().all(is_valid) && node.is_terminated());
    assert!(matches!(node.next().now_or_never(), Some(None)));
    assert_eq!(send().now_or_never(), Some(Err(Error::Stopped)));
    assert!(matches!(node.send(input).now_or_never(), Some(Ok(()))));
    assert!(matches!(node.close().now_or_never(), Some(Ok(()))));
}
