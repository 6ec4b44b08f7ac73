//! The writes of a busy node share their messages and syncs, and no write waits long for that.

use std::future::poll_fn;
use std::task::Poll;

use futures::future::try_join_all;
use streamraft::raft::LogLimits;
use tokio::task::unconstrained;
use tokio::time::Instant;

use super::{Bank, deposit, pad, three};
use crate::ms;
use crate::node::Group;

/// Polls the write, and then the nodes, as tokio does after each caller. No time passes.
async fn begin(group: &mut Group, write: &mut (impl Future + Unpin)) {
    assert!(futures::poll!(unconstrained(write)).is_pending());
    let poll = poll_fn(|cx| {
        group.poll(cx);
        Poll::Ready(())
    });
    unconstrained(poll).await;
}

/// No write is acknowledged here, as on a link with a long round trip.
#[tokio::test(start_paused = true)]
async fn a_busy_node_gathers_writes_for_at_most_a_millisecond() {
    // The node that takes each write, its size, and how many entries the leader appends at once.
    for (writers, len, at_once) in [
        (&[0; 8][..], 10, 4),
        (&[1; 8], 10, 4),
        (&[0, 1, 0, 1, 0, 1, 0, 1], 10, 4),
        // The last write exceeds the bytes that the leader holds.
        (&[0, 0, 0, 0, 1, 1], 33_000, 6),
    ] {
        let (mut group, [leader, follower, third], banks) =
            three::<Bank>(LogLimits::default()).await;
        for bank in &banks {
            group.until(bank.write(pad(100_000))).await.unwrap();
        }
        group.deaf = Some(follower);
        group.nodes.remove(&third);
        let last = |group: &Group| group.nodes[&leader].log().last().index;
        let before = last(&group);
        let write = |at: &usize| Box::pin(banks[*at].write(pad(len)));
        let mut writes = Vec::from_iter(writers.iter().map(write));
        for write in &mut writes {
            begin(&mut group, write).await;
        }
        assert_eq!(last(&group) - before, at_once, "{writers:?}");
        group.run(ms(1)).await;
        assert_eq!(last(&group) - before, writers.len() as u64, "{writers:?}");
        group.deaf = None;
        group.until(try_join_all(writes)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_keeps_up_waits_for_no_timer() {
    let (mut group, _, banks) = three::<Bank>(LogLimits::default()).await;
    let began = Instant::now();
    let caller = async |at: usize| {
        for _ in 0..5 {
            banks[at % 3].write(deposit(1)).await?;
        }
        banks[at % 3].read(Bank::total).await
    };
    let totals = group.until(try_join_all((0..30).map(caller))).await;
    assert_eq!(totals.unwrap().into_iter().max(), Some(150));
    assert_eq!(began.elapsed(), ms(0));
}
