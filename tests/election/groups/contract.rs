//! `Groups` as a type and as a stream: its traits, how it ends, and what a dropped future costs.

use std::hash::Hash;
use std::task::{Context, Poll, Waker};

use futures::stream::FusedStream;
use futures::{FutureExt, Sink, SinkExt, Stream, StreamExt};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use streamraft::groups::{Attachment, Elections, Groups, LinkHeartbeat, LinkMessage};
use streamraft::{Command, Error, Inbound, Message, MsgRouter, NodeId};
use tokio::time::advance;

use crate::cluster::ms;
use crate::groups::hand::{
    ELECTION, Kind, Machine, Output, alone, busy, config, empty, message, poll,
};
use crate::node::hand::{drain, heartbeat};
use crate::one::ask_vote_marked;

const fn movable<T: Send + Sync + Unpin + 'static>() {}
const fn value<T: Clone + Eq + Hash + Send + Sync + Unpin + 'static>() {}

type Input = Inbound<u64, (u64, Message<u64>), (u64, Command<u64>)>;

fn a_stream_and_a_sink<T>(_: &T)
where
    T: Stream<Item = Output> + FusedStream + Sink<Input, Error = Error>,
{
}

#[test]
fn groups_are_send_sync_and_unpin() {
    movable::<Groups<u64>>();
    movable::<Groups<String, NodeId>>();
    movable::<Groups<(u32, String), std::net::SocketAddr>>();
    value::<Elections<u64, u64>>();
    value::<Elections<String, NodeId>>();
    value::<LinkHeartbeat>();
    value::<Attachment>();
    a_stream_and_a_sink(&empty());
}

#[test]
fn groups_can_be_made_outside_a_runtime() {
    let machine = alone(0..3);
    assert_eq!(
        (machine.len(), machine.is_empty(), *machine.node_id()),
        (3, false, 1)
    );
}

#[tokio::test(start_paused = true)]
async fn inserting_the_first_group_wakes_the_task() {
    let mut machine = empty();
    assert!(machine.is_empty() && poll(&mut machine).is_pending());
    let (waker, wakes) = futures_test::task::new_count_waker();
    assert!(
        machine
            .poll_next_unpin(&mut Context::from_waker(&waker))
            .is_pending()
    );
    advance(100 * ELECTION).await;
    assert_eq!(wakes.get(), 0, "nothing falls due");
    machine.insert(7, config(1, 1)).expect("a new key");
    assert_eq!(wakes.get(), 1);
    assert!(matches!(
        poll(&mut machine),
        Poll::Ready(Some(MsgRouter::ToSelf((7, _))))
    ));
    assert_eq!(poll(&mut machine), Poll::Pending);
}

#[tokio::test(start_paused = true)]
async fn groups_report_the_end_in_size_hint_and_is_terminated() {
    let mut machine = busy();
    assert_eq!(
        (machine.size_hint(), machine.is_terminated()),
        ((0, None), false)
    );
    machine.stop();
    assert_eq!(
        (machine.size_hint(), machine.is_terminated()),
        ((0, None), false),
        "last words wait"
    );
    drain(&mut machine);
    for _ in 0..3 {
        assert_eq!(
            (machine.size_hint(), machine.is_terminated()),
            ((0, Some(0)), true)
        );
        assert_eq!(poll(&mut machine), Poll::Ready(None));
    }
    assert!(!format!("{machine:?}").is_empty());
}

/// Takes all ready items. Each `next()` is a new future, and most of them are dropped.
fn drain_by_dropped_futures(machine: &mut Machine, rng: &mut Xoshiro256PlusPlus) -> Vec<Output> {
    let mut items = Vec::new();
    loop {
        for _ in 0..rng.random_range(0..3) {
            // Never polled.
            drop(machine.next());
            drop(machine.send((7, Command::Stop).into()));
        }
        match machine.next().now_or_never() {
            Some(Some(item)) => items.push(item),
            // Polled once, and dropped while it waits.
            Some(None) | None => return items,
        }
    }
}

/// Removes the session numbers. They are random, so two machines never share one.
fn without_sessions(mut items: Vec<Output>) -> Vec<Output> {
    for item in &mut items {
        if let MsgRouter::ToNode(_, (_, message)) = item
            && let Kind::Link(LinkMessage::Heartbeat(beat) | LinkMessage::HeartbeatResponse(beat)) =
                &mut message.kind
        {
            (beat.session, beat.listener) = (0, None);
        }
    }
    items
}

/// Two machines with the same seeds get the same input. One is polled as a stream, the other by futures that are dropped
/// whenever they wait. Both must give the same output at the same times.
#[tokio::test(start_paused = true)]
async fn groups_next_and_send_are_cancel_safe() {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
    let make = || {
        let mut machine = empty();
        for key in 0..5 {
            let count = 1 + 2 * (key % 2);
            machine
                .insert(key, config(1, count).seed(key))
                .expect("a new key");
        }
        machine
    };
    let (mut steady, mut torn) = (make(), make());
    let mut said = 0;
    for _ in 0..5_000 {
        if rng.random_range(0..10) == 0 {
            let key = rng.random_range(0..5);
            let term = steady.state(&key).expect("it is there").term()
                + u64::from(rng.random_ratio(1, 20));
            let beat = Kind::Link(LinkMessage::Heartbeat(Box::new(LinkHeartbeat::new(
                rng.random_range(0..2),
                None,
                0,
            ))));
            let kinds = [heartbeat(0), ask_vote_marked(), Kind::TimeoutNow, beat];
            let kind = kinds[rng.random_range(0..kinds.len())].clone();
            let from = rng.random_range(2..=3);
            let told = message(&steady, key, term, kind);
            steady.on_receive(from, (key, told.clone()));
            let input = Inbound::FromNode(from, (key, told));
            torn.send(input).await.expect("it was not stopped");
        }
        let expected = without_sessions(drain(&mut steady));
        said += expected.len();
        let got = without_sessions(drain_by_dropped_futures(&mut torn, &mut rng));
        assert_eq!(got, expected);
        advance(ms(rng.random_range(0..20))).await;
    }
    assert_eq!(steady.stats(), torn.stats());
    assert!(said > 1_000, "there was enough to lose: {said}");
}

#[tokio::test(start_paused = true)]
async fn groups_send_completes_on_its_first_poll() {
    let mut machine = busy();
    let told = message(&machine, 7, 9, ask_vote_marked());
    drop(machine.send(Inbound::FromNode(2, (7, told.clone()))));
    assert_eq!(
        poll(&mut machine),
        Poll::Pending,
        "never polled, never sent"
    );
    let mut send = machine.send(Inbound::FromNode(2, (7, told)));
    let polled = send.poll_unpin(&mut Context::from_waker(Waker::noop()));
    assert_eq!(
        polled,
        Poll::Ready(Ok(())),
        "there is no await in it that a drop could hit"
    );
    assert_eq!(drain(&mut machine).len(), 2, "its state, and its vote");
}
