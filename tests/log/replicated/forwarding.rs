//! Writes that a follower passes on to its leader: few copies on a slow link, and quick recovery from a loss.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use futures::future::{join, try_join_all};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use streamraft::raft::{LogLimits, RaftMessage, Receipt};
use tokio::time::Instant;

use super::sessions::make_leader;
use super::{Bank, deposit, pad, three};
use crate::ms;
use crate::node::{Group, SlowLink};

/// Polls the nodes and the requests until nothing more happens, and returns the last write that was forwarded.
pub(super) async fn forwarded(
    group: &mut Group,
    requests: &mut (impl Future + Unpin),
) -> RaftMessage<u64> {
    assert!(futures::poll!(requests).is_pending());
    let mut copy = None;
    let _ = futures::poll!(poll_fn(|cx| group.poll_while(cx, |_, message| {
        if matches!(message, RaftMessage::Forward(_)) {
            copy = Some(message.clone());
        }
        true
    })));
    copy.unwrap()
}

/// Loses the writes that a follower forwards, as a leader does whose log is full. Their parts get receipts, so only the relay can
/// repair the loss.
async fn lose(group: &mut Group, [leader, follower]: [u64; 2], writes: &mut (impl Future + Unpin)) {
    assert!(futures::poll!(writes).is_pending());
    group.deaf = Some(leader);
    loop {
        let mut receipts = Vec::new();
        let _ = futures::poll!(poll_fn(|cx| group.poll_while(cx, |_, message| {
            if let RaftMessage::Part(part) = message {
                receipts.push(RaftMessage::Receipt(Receipt::new(part.header, part.number)));
            }
            true
        })));
        if receipts.is_empty() {
            break;
        }
        for receipt in receipts {
            deliver(group, leader, follower, &receipt);
        }
    }
    group.deaf = None;
}

/// Delivers a message, and returns how many entries it has added to the receiver's log.
pub(super) fn deliver(group: &mut Group, from: u64, to: u64, message: &RaftMessage<u64>) -> u64 {
    let node = group.nodes.get_mut(&to).unwrap();
    let before = node.log().last().index;
    node.on_receive(from, message.clone());
    node.log().last().index - before
}

/// The bytes on the link are counted, because the leader discards each further copy.
#[tokio::test(start_paused = true)]
async fn a_follower_does_not_flood_a_slow_link() {
    // A few writes of each size take longer than the first pause. The lone caller needs one write to measure the link.
    for (callers, len, count) in [(16, 25_000, 48), (1, 150_000, 10), (200, 2_000, 600)] {
        let (mut group, [leader, ..], [_, bank, _]) = three::<Bank>(LogLimits::default()).await;
        group.until(bank.write(deposit(1))).await.unwrap();
        let before = group.nodes[&leader].log().last().index;
        group.slow = Some(SlowLink::new(leader, 250));
        let writes = stream::iter(0..count).map(|_| bank.write(pad(len)));
        let writes = writes.buffer_unordered(callers).try_collect::<Vec<_>>();
        let reads = async {
            for _ in 0..3 {
                assert_eq!(bank.read(Bank::total).await, Ok(1));
            }
        };
        group.until(join(writes, reads)).await.0.unwrap();
        let (carried, needed) = (group.slow.as_ref().unwrap().carried, len * count);
        assert!(carried < needed * 5 / 4, "{carried} bytes for {needed}");
        let entries = group.nodes[&leader].log().last().index - before;
        assert_eq!(entries, count as u64);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_appends_a_copy_only_if_its_sender_may_have_applied_the_first_entry() {
    let (mut group, [leader, follower, third], [_, bank, _]) =
        three::<Bank>(LogLimits::default()).await;
    group.until(bank.write(deposit(1))).await.unwrap();
    group.deaf = Some(follower);
    let absent = group.nodes.remove(&third).unwrap();
    let mut write = pin!(bank.write(deposit(1)));
    let copy = forwarded(&mut group, &mut write).await;
    let index = group.nodes[&leader].log().last().index;
    assert!(group.nodes[&leader].log().commit() < index);
    assert_eq!(deliver(&mut group, follower, leader, &copy), 0);
    // A remote client repeats its request through another node.
    let RaftMessage::Forward(mut other) = copy.clone() else {
        unreachable!()
    };
    other.header.disk = absent.state().hard_state().disk();
    let other = RaftMessage::Forward(other);
    assert_eq!(deliver(&mut group, third, leader, &other), 0);

    group.nodes.insert(third, absent);
    group.run(ms(100)).await;
    assert_eq!(group.nodes[&leader].log().commit(), index);
    assert_eq!(deliver(&mut group, follower, leader, &copy), 0);
    assert_eq!(deliver(&mut group, third, leader, &other), 1);

    group.deaf = None;
    assert_eq!(group.until(write).await, Ok(2));
    group.run(ms(100)).await;
    assert_eq!(deliver(&mut group, follower, leader, &copy), 1);
    assert_eq!(group.until(bank.write(deposit(1))).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn lost_writes_are_repeated_after_one_pause_whatever_their_number_and_size() {
    for (count, len, was_slow) in [(1, 10, true), (500, 200, false), (8, 200_000, false)] {
        let (mut group, [leader, follower, _], [_, bank, _]) =
            three::<Bank>(LogLimits::default()).await;
        group.slow = was_slow.then(|| SlowLink::new(leader, 250));
        group.until(bank.write(pad(300_000))).await.unwrap();
        group.slow = None;
        let writes = try_join_all((0..count).map(|_| bank.write(pad(len))));
        let (mut writes, began) = (pin!(tokio::task::unconstrained(writes)), Instant::now());
        lose(&mut group, [leader, follower], &mut writes).await;
        group.until(writes).await.unwrap();
        // The pause is 250 ms, and a follower looks for lost writes every 125 ms, at a heartbeat.
        let took = began.elapsed();
        assert!((ms(250)..ms(420)).contains(&took), "{count}: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_that_was_slow_long_ago_does_not_delay_the_repeat_of_a_large_write() {
    let (mut group, [leader, follower, _], [_, bank, _]) =
        three::<Bank>(LogLimits::default()).await;
    group.slow = Some(SlowLink::new(leader, 250));
    group.until(bank.write(pad(300_000))).await.unwrap();
    group.slow = None;
    // All nodes are suspended meanwhile, which is cheaper than running them.
    tokio::time::advance(Duration::from_secs(900)).await;
    group.until(bank.write(deposit(1))).await.unwrap();
    make_leader(&mut group, leader).await;
    let mut write = pin!(bank.write(pad(300_000)));
    let began = Instant::now();
    lose(&mut group, [leader, follower], &mut write).await;
    group.until(write).await.unwrap();
    assert!(began.elapsed() < ms(420), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_closes_its_own_session() {
    for (stopping, staying) in [(0, 1), (1, 0)] {
        let (mut group, ids, banks) = three::<Bank>(LogLimits::default()).await;
        group
            .until(banks[stopping].write(deposit(1)))
            .await
            .unwrap();
        let index = group.nodes[&ids[0]].log().last().index + 1;
        group.nodes.get_mut(&ids[stopping]).unwrap().stop();
        group.until(banks[stopping].ended()).await;
        assert_eq!(group.until(banks[staying].read(Bank::total)).await, Ok(1));
        let batch = group.nodes[&ids[staying]].log().committed(index, 1);
        let entry = batch.and_then(|it| it.entries().next());
        assert_eq!(entry.map(|it| it.data[0]), Some(0xfa));
        assert!(banks[stopping].ended().now_or_never().is_some());
    }
}
