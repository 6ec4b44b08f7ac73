//! Every input wakes the task that polled last. No other task is woken, and no other waker is kept.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use futures::stream::FusedStream;
use futures::{Sink, Stream};
use streamraft::groups::{LinkHeartbeat, LinkMessage};
use streamraft::{Command, Inbound};
use tokio::time::advance;

use crate::groups::hand::{Act, ELECTION, HEARTBEAT, Kind, Machine, busy, config, hear, message};
use crate::node::hand::{Task, heartbeat};

fn send(machine: &mut Machine, key: u64, command: Command<u64>) {
    // Some commands are refused. The caller gets an error, but the task must still be woken.
    let _ = Pin::new(machine).start_send((key, command).into());
}

/// Every input, through each method that accepts it.
const INPUTS: [Act; 16] = [
    ("start_send(FromNode)", |machine| {
        let message = message(machine, 7, 5, heartbeat(7));
        let sent = Pin::new(machine).start_send(Inbound::FromNode(2, (7, message)));
        sent.expect("taken");
    }),
    ("start_send(MarkAlive)", |machine| {
        send(machine, 7, Command::MarkAlive);
    }),
    ("start_send(SetPriority)", |machine| {
        send(machine, 7, Command::SetPriority(3));
    }),
    ("start_send(Resign)", |machine| {
        send(machine, 8, Command::Resign);
    }),
    ("start_send(SetNodes)", |machine| {
        send(machine, 7, Command::SetNodes(vec![1, 2]));
    }),
    ("start_send(Transfer)", |machine| {
        send(machine, 8, Command::Transfer(2));
    }),
    ("start_send(Stop)", |machine| {
        send(machine, 8, Command::Stop);
    }),
    ("on_receive", |machine| hear(machine, 7, 2, 5, heartbeat(7))),
    ("on_receive(Beat)", |machine| {
        hear(
            machine,
            7,
            2,
            0,
            Kind::Link(LinkMessage::Heartbeat(Box::new(LinkHeartbeat::new(
                1, None, 0,
            )))),
        );
    }),
    ("on_receive of a group that is not here", |machine| {
        hear(machine, 70, 2, 5, heartbeat(7));
    }),
    ("insert", |machine| {
        machine.insert(9, config(1, 1)).expect("a new key");
    }),
    ("remove", |machine| {
        drop(machine.remove(&8).expect("it is there"));
    }),
    ("set_nodes", |machine| {
        machine.set_nodes(&8, [1, 2]).expect("a good list");
    }),
    ("transfer", |machine| drop(machine.transfer(&8, 2))),
    ("stop", |machine| machine.stop()),
    ("poll_close", |machine| {
        let closed = Pin::new(machine).poll_close(&mut Context::from_waker(Waker::noop()));
        assert_eq!(closed, Poll::Ready(Ok(())));
    }),
];

#[tokio::test(start_paused = true)]
async fn every_input_to_groups_wakes_the_task_that_polled_last() {
    for (name, act) in INPUTS {
        let mut machine = busy();
        let (old, new) = (Task::new(), Task::new());
        old.wait_for(&mut machine);
        new.wait_for(&mut machine);
        assert_eq!(
            old.kept(),
            0,
            "the waker of who does not wait any more is let go of"
        );
        act(&mut machine);
        assert_eq!((old.wakes(), new.wakes()), (0, 1), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_polls_of_groups_keep_no_extra_wakers() {
    let mut machine = busy();
    let task = Task::new();
    task.wait_for(&mut machine);
    let kept = task.kept();
    assert!(
        (1..=2).contains(&kept),
        "by the value and by its timer: {kept}"
    );
    for _ in 0..1_000 {
        task.wait_for(&mut machine);
        hear(&mut machine, 7, 2, 5, heartbeat(1));
    }
    assert_eq!(task.kept(), kept);
}

#[tokio::test(start_paused = true)]
async fn calls_that_change_no_group_wake_no_task() {
    let mut machine = busy();
    let task = Task::new();
    task.wait_for(&mut machine);
    let cx = &mut Context::from_waker(Waker::noop());
    let _ = (
        machine.state(&7),
        machine.is_leader(&7),
        machine.stats(),
        machine.node_id(),
    );
    let _ = (
        machine.keys().count(),
        machine.len(),
        machine.is_empty(),
        format!("{machine:?}"),
    );
    let _ = (
        machine.size_hint(),
        machine.is_terminated(),
        machine.get_ref().len(),
    );
    assert!(machine.leadership(&7).is_some() && machine.leadership(&70).is_none());
    assert_eq!(Pin::new(&mut machine).poll_ready(cx), Poll::Ready(Ok(())));
    assert_eq!(Pin::new(&mut machine).poll_flush(cx), Poll::Ready(Ok(())));
    advance(HEARTBEAT / 2).await;
    assert_eq!(task.wakes(), 0);
}

#[tokio::test(start_paused = true)]
async fn groups_accept_input_before_the_first_poll() {
    for (_, act) in INPUTS {
        let mut machine = crate::groups::hand::alone([8]);
        machine.insert(7, config(1, 3)).expect("a new key");
        act(&mut machine);
    }
}

#[tokio::test(start_paused = true)]
async fn groups_keep_no_waker_after_they_stop_or_are_dropped() {
    for is_dropped in [false, true] {
        let mut machine = busy();
        let task = Task::new();
        task.wait_for(&mut machine);
        assert!(task.kept() > 0);
        if is_dropped {
            drop(machine);
        } else {
            machine.stop();
            task.wait_for(&mut machine);
            assert!(machine.is_terminated());
            // A poll after the end keeps no waker either.
            task.wait_for(&mut machine);
        }
        task.wakes();
        assert_eq!(task.kept(), 0);
        advance(10 * ELECTION).await;
        assert_eq!(task.wakes(), 0, "nothing is left that could wake it");
    }
}
