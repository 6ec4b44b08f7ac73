//! Every input wakes the task that polled last. No other task is woken, and no other waker is kept.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::stream::FusedStream;
use futures::{Sink, Stream};
use streamraft::{Command, Inbound};
use tokio::time::advance;

use crate::node::hand::{
    Act, ELECTION, HEARTBEAT, Node, Task, drain, follower, hear, heartbeat, leader, message, node,
};

/// Every input, through each method that accepts it.
const INPUTS: [Act; 15] = [
    ("start_send(FromNode)", |node| {
        let message = message(node, 5, heartbeat(7));
        Pin::new(node)
            .start_send(Inbound::FromNode(2, message))
            .expect("taken");
    }),
    ("start_send(MarkAlive)", |node| {
        send(node, Command::MarkAlive);
    }),
    ("start_send(SetPriority)", |node| {
        send(node, Command::SetPriority(3));
    }),
    ("start_send(Resign)", |node| send(node, Command::Resign)),
    ("start_send(SetNodes)", |node| {
        send(node, Command::SetNodes(vec![1, 2]));
    }),
    ("start_send(Transfer)", |node| {
        drop(Pin::new(node).start_send(Command::Transfer(2).into()));
    }),
    ("set_nodes", |node| {
        node.set_nodes([1, 2, 3, 4]).expect("a good list");
    }),
    ("start_send(Stop)", |node| send(node, Command::Stop)),
    ("on_receive", |node| hear(node, 2, 5, heartbeat(7))),
    ("set_priority", |node| {
        node.set_priority(9);
    }),
    ("mark_alive", |node| node.mark_alive()),
    ("transfer", |node| drop(node.transfer(2))),
    ("resign", |node| node.resign()),
    ("stop", |node| node.stop()),
    ("poll_close", |node| {
        let closed = Pin::new(node).poll_close(&mut Context::from_waker(Waker::noop()));
        assert_eq!(closed, Poll::Ready(Ok(())));
    }),
];

fn send(node: &mut Node, command: Command<u64>) {
    Pin::new(node)
        .start_send(command.into())
        .expect("not stopped");
}

#[tokio::test(start_paused = true)]
async fn every_input_wakes_the_task_that_polled_last() {
    for (name, act) in INPUTS {
        for mut node in [follower(), leader().await] {
            let task = Task::new();
            task.wait_for(&mut node);
            task.wakes();
            act(&mut node);
            assert!(
                task.wakes() >= 1,
                "{name} on a {} wakes nobody",
                node.state().node_type()
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn force_nodes_wakes_the_task_that_polled_last() {
    let mut node = follower();
    advance(3 * ELECTION).await;
    drain(&mut node);
    let task = Task::new();
    task.wait_for(&mut node);
    task.wakes();
    node.force_nodes([1, 2]).expect("no leader");
    assert!(task.wakes() >= 1);
}

#[tokio::test(start_paused = true)]
async fn input_wakes_only_the_newest_waker() {
    for (name, act) in INPUTS {
        let mut node = follower();
        let (old, new) = (Task::new(), Task::new());
        old.wait_for(&mut node);
        new.wait_for(&mut node);
        assert_eq!(
            old.kept(),
            0,
            "the waker of who does not wait any more is let go of"
        );
        act(&mut node);
        assert_eq!((old.wakes(), new.wakes()), (0, 1), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_polls_store_no_additional_wakers() {
    let mut node = follower();
    let task = Task::new();
    task.wait_for(&mut node);
    let kept = task.kept();
    assert!(
        (1..=2).contains(&kept),
        "by the node and by its timer: {kept}"
    );
    for _ in 0..1_000 {
        task.wait_for(&mut node);
        hear(&mut node, 2, 5, heartbeat(1));
    }
    assert_eq!(task.kept(), kept);
}

#[tokio::test(start_paused = true)]
async fn no_task_is_woken_without_input() {
    let mut node = follower();
    let task = Task::new();
    task.wait_for(&mut node);
    let cx = &mut Context::from_waker(Waker::noop());
    let _ = (
        node.state(),
        node.is_leader(),
        node.stats(),
        node.node_id(),
        format!("{node:?}"),
    );
    let _ = (node.size_hint(), node.is_terminated(), node.leadership());
    assert_eq!(Pin::new(&mut node).poll_ready(cx), Poll::Ready(Ok(())));
    assert_eq!(Pin::new(&mut node).poll_flush(cx), Poll::Ready(Ok(())));
    advance(HEARTBEAT).await;
    assert_eq!(task.wakes(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_never_polled_accepts_input() {
    for (_, act) in INPUTS {
        act(&mut node(1, 3));
    }
}

#[tokio::test(start_paused = true)]
async fn no_waker_is_kept_after_the_end() {
    let mut node = follower();
    let task = Task::new();
    task.wait_for(&mut node);
    node.stop();
    task.wait_for(&mut node);
    assert!(node.is_terminated());
    // A poll after the end keeps no waker either.
    task.wait_for(&mut node);
    task.wakes();
    assert_eq!(task.kept(), 0);
    advance(10 * ELECTION).await;
    assert_eq!(task.wakes(), 0, "nothing is left that could wake it");
}

/// A heartbeat moves the deadline later, but not the timer. Resetting it would cost more than one needless wake per half
/// election timeout. This wake shows that the timer was not reset.
#[tokio::test(start_paused = true)]
async fn a_follower_timer_fires_at_most_twice_per_election_timeout() {
    let mut node = follower();
    let task = Task::new();
    let mut by_the_timer = 0;
    for round in 1..=100 {
        hear(&mut node, 2, 5, heartbeat(round));
        task.wait_for(&mut node);
        task.wakes();
        for _ in 0..10 {
            advance(Duration::from_millis(10)).await;
            by_the_timer += task.wakes();
            task.wait_for(&mut node);
        }
    }
    assert!(
        (1..=20).contains(&by_the_timer),
        "ten seconds, patience over half a second: {by_the_timer}"
    );
    assert_eq!(drain(&mut node), []);
}
