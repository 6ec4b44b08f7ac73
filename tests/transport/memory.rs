//! The contract of `MemoryNetwork` and its transports.

mod job;
mod manual;
mod nodes;

use std::task::Context;
use std::time::Duration;

use futures::{prelude::*, stream::FusedStream};
use futures_test::task::new_count_waker;
use streamraft::transport::{MemoryNetwork, MemoryTransport};
use tokio::time::{Instant, sleep, timeout};

use crate::overflow::Packet::{self, Chat, Load};

type Transport = MemoryTransport<u64, Packet>;

const REPORT: Packet = Packet::Disconnected { exited: false };
const SECOND: Duration = Duration::from_secs(1);

/// A network with the ids `0..N`.
fn connected<const N: usize>() -> (MemoryNetwork<u64, Packet>, [Transport; N]) {
    let network = MemoryNetwork::new();
    let transports = std::array::from_fn(|id| network.connect(id as u64));
    (network, transports)
}

fn send(from: &mut Transport, to: u64, packet: Packet) {
    let Ok(()) = from.feed((to, packet)).now_or_never().expect("never waits");
}

fn arrived(at: &mut Transport) -> Vec<Packet> {
    std::iter::from_fn(|| Some(at.next().now_or_never()??.unwrap().1)).collect()
}

/// For each node, the nodes that it can hear.
fn heard(all: &mut [Transport; 4]) -> [Vec<Packet>; 4] {
    for (from, transport) in (0..).zip(&mut *all) {
        (0..5).for_each(|to| send(transport, to, Chat(from)));
    }
    all.each_mut().map(arrived)
}

#[test]
fn the_guide_shows_the_tests_of_a_job() {
    let shown = support::pages::snippets("src/guide/jobs.md", "rust");
    for tested in [
        include_str!("memory/job.rs"),
        include_str!("memory/manual.rs"),
    ] {
        assert!(shown.iter().any(|it| it.trim() == tested.trim()));
    }
}

#[test]
fn partitions_add_up_and_outlast_a_reconnect_until_they_are_healed() {
    let (network, mut all) = connected();
    network.partition(&[0, 1]);
    assert_eq!(heard(&mut all), [1, 0, 3, 2].map(|id| [Chat(id)]));
    network.clone().isolate(&3);
    all[3] = network.connect(3); // the report does not cross the cut either
    assert_eq!(heard(&mut all).map(|it| it.len()), [1, 1, 0, 0]);
    network.heal();
    drop(network);
    assert_eq!(heard(&mut all).map(|it| it.len()), [3; 4]);
}

#[test]
fn a_report_comes_between_the_messages_of_two_transports() {
    let (network, [mut a, mut b]) = connected();
    (0..2_000).for_each(|serial| send(&mut a, 1, Chat(serial)));
    send(&mut b, 0, Chat(1));
    drop(a);
    send(&mut b, 0, Chat(2));
    let mut a = network.connect(0);
    send(&mut a, 1, Load(0));
    let expected = (0..2_000).map(Chat).chain([REPORT, Load(0)]);
    assert_eq!(arrived(&mut b), Vec::from_iter(expected));
    assert_eq!(arrived(&mut a), []);
}

#[test]
fn a_closed_or_replaced_transport_ends_and_leaves_its_successor_alone() {
    for closes in [true, false] {
        let (network, [mut old, mut b]) = connected();
        send(&mut old, 1, Chat(1));
        let (waker, wakes) = new_count_waker();
        let cx = &mut Context::from_waker(&waker);
        assert!(old.poll_next_unpin(cx).is_pending());
        if closes {
            assert_eq!(old.close().now_or_never(), Some(Ok(())));
            assert_eq!(wakes, 1);
        }
        let mut new = network.connect(0);
        assert_eq!((wakes.get(), old.is_terminated()), (1, false));
        assert_eq!(old.next().now_or_never(), Some(None));
        assert!(old.is_terminated());
        send(&mut old, 1, Chat(2));
        drop(old);
        send(&mut new, 1, Chat(3));
        assert_eq!(arrived(&mut b), [Chat(1), REPORT, Chat(3)]);
    }
}

#[test]
fn a_message_and_a_report_wake_the_task_that_polled_last() {
    let (_, [mut a, mut b]) = connected();
    let (waker, wakes) = new_count_waker();
    let cx = &mut Context::from_waker(&waker);
    assert_eq!(arrived(&mut b), []);
    assert!(b.poll_next_unpin(cx).is_pending());
    assert_eq!(wakes, 0);
    send(&mut a, 1, Chat(1));
    assert_eq!((wakes.get(), arrived(&mut b)), (1, vec![Chat(1)]));
    assert!(b.poll_next_unpin(cx).is_pending());
    drop(a);
    assert_eq!((wakes.get(), arrived(&mut b)), (2, vec![REPORT]));
}

#[test]
fn a_node_that_does_not_read_keeps_a_bounded_backlog() {
    let (network, [mut a, mut b]) = connected();
    (0..5_000).for_each(|serial| send(&mut a, 1, Load(serial)));
    let expected = (0..1_024).chain([4_999]).map(Load);
    assert_eq!(arrived(&mut b), Vec::from_iter(expected));
    for _ in 0..5 {
        (0..2_000).for_each(|serial| send(&mut a, 1, Chat(serial)));
        a = network.connect(0);
    }
    let expected = (0..2_000).map(Chat).chain([REPORT]);
    assert_eq!(arrived(&mut b), Vec::from_iter(expected));
    assert_eq!(network.overflowed(), 8_000);
}

#[tokio::test]
async fn a_flood_starves_neither_other_senders_nor_other_tasks() {
    let (_, [mut a, mut b, mut c]) = connected();
    (0..1_000).for_each(|serial| send(&mut a, 2, Chat(serial)));
    send(&mut b, 2, Load(0));
    let without_yielding = arrived(&mut c);
    assert!(without_yielding[..2].contains(&Load(0)) && without_yielding.len() < 1_000);
}

#[tokio::test(start_paused = true)]
async fn delayed_messages_keep_their_order_and_survive_a_cancelled_read_and_a_later_cut() {
    let ((network, [mut a, mut b]), start) = (connected(), Instant::now());
    network.set_delay(3 * SECOND);
    send(&mut a, 1, Load(1));
    sleep(SECOND).await;
    send(&mut a, 1, Load(2));
    network.set_delay(Duration::ZERO);
    send(&mut a, 1, Load(3));
    network.set_delay(Duration::MAX);
    drop(a);
    network.isolate(&1);
    assert!(timeout(SECOND, b.next()).await.is_err());
    for (packet, seconds) in [(Load(1), 3), (Load(2), 4), (Load(3), 4), (REPORT, 86_401)] {
        assert_eq!(b.next().await, Some(Ok((0, packet))));
        assert_eq!(start.elapsed(), seconds * SECOND);
    }
}

#[test]
fn threads_lose_no_wakeup() {
    let (_, [mut a, b]) = connected();
    let (to_a, from_a) = b.split();
    let echo = std::thread::spawn(|| futures::executor::block_on(from_a.take(500).forward(to_a)));
    for serial in 0..500 {
        send(&mut a, 1, Chat(serial));
        let echoed = futures::executor::block_on(a.next());
        assert_eq!(echoed, Some(Ok((1, Chat(serial)))));
    }
    let Ok(()) = echo.join().unwrap();
}
