//! The stream of leaders. The checklist in `contract` tries it on every kind of node.

use std::task::{Context, Poll};

use futures::prelude::*;
use futures::stream::FusedStream;
use futures_test::task::new_count_waker;
use streamraft::ManualLeadership;
use tokio::time::{Instant, sleep, timeout};

use super::world::{Kind, World, ms};

#[tokio::test(start_paused = true)]
async fn only_a_new_leader_is_an_item() {
    let (world, old, rest) = World::stable(Kind::Votes, 3).await;
    let first = (old, world.node(old).view.token().unwrap());
    let leaders = world.node(rest[1]).view.leaders();
    let items = tokio::spawn(leaders.collect::<Vec<_>>());
    world.node(old).request(&[1, 2, 3, 4]).await.unwrap();
    sleep(ms(1_000)).await;
    world.kill(old);
    sleep(ms(3_000)).await;
    let new = world.leader().unwrap();
    let second = (new, world.node(new).view.token().unwrap());
    world.kill(rest[1]);
    assert_eq!(items.await.unwrap(), [Some(first), None, Some(second)]);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_node_stops_naming_itself_when_its_lease_ends() {
    let (world, leader, _) = World::stable(Kind::Votes, 3).await;
    let node = world.node(leader);
    let mut leaders = node.view.leaders();
    assert!(leaders.next().await.unwrap().is_some());
    world.lock().save_ms.insert(leader, 600_000);
    world.lock().cut_off.insert(leader);
    node.request(&[1, 2, 3, 4]).await.unwrap();
    let end = Instant::from_std(node.view.lease().unwrap());
    assert_eq!(timeout(ms(5_000), leaders.next()).await, Ok(Some(None)));
    assert!((end..=end + ms(1)).contains(&Instant::now()));
}

#[test]
fn a_slow_reader_is_woken_and_gets_the_latest_leader_without_a_runtime() {
    let manual = ManualLeadership::new();
    let mut leaders = manual.leadership().leaders();
    assert_eq!(leaders.next().now_or_never(), Some(Some(None)));
    assert_eq!(leaders.next().now_or_never(), None);

    let (waker, woken) = new_count_waker();
    let mut poll = || leaders.poll_next_unpin(&mut Context::from_waker(&waker));
    assert_eq!(poll(), Poll::Pending);
    manual.grant();
    let latest = ("manual".parse().unwrap(), manual.grant());
    assert_eq!(woken.get(), 1);
    assert_eq!(
        [poll(), poll()],
        [Poll::Ready(Some(Some(latest))), Poll::Pending]
    );

    drop(manual);
    assert_eq!(woken.get(), 2);
    assert_eq!([poll(), poll()], [Poll::Ready(None), Poll::Ready(None)]);
    assert!(leaders.is_terminated());
}
