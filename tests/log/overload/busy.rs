//! Healthy disks that are slower than their clients.

use std::cell::Cell;
use std::sync::mpsc;
use std::thread::{self, ThreadId};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, join_all, select};
use streamraft::raft::{Client, ClientError, LogLimits};
use tokio::time::{Instant, sleep, timeout};

use crate::ms;
use crate::node::Group;

/// Bytes per millisecond. The `leadership_timeout` of these nodes is 150 ms.
const SPEED: usize = 20_000;
const DOCUMENT: usize = 50_000;

/// Three nodes with these speeds. Node 1 leads.
async fn nodes(speeds: [usize; 3], sync: Duration) -> Group {
    let mut group = Group::new(3, LogLimits::default().proposal(8 << 20));
    group.run(ms(100)).await;
    for (node, speed) in group.nodes.values().zip(speeds) {
        let mut trouble = node.store().trouble.borrow_mut();
        (trouble.flush_time, trouble.speed) = (sync, speed);
    }
    group
}

/// 300 clients write 15 MB, for which a disk needs 750 ms.
async fn import(client: &Client<u64>) -> Result<Duration, ClientError<u64>> {
    let began = Instant::now();
    for stored in join_all((0..300).map(|_| client.propose(vec![7; DOCUMENT]))).await {
        stored?;
    }
    Ok(began.elapsed())
}

/// The result of `work`, and the time of the slowest small command beside it.
async fn beside<T>(client: &Client<u64>, work: impl Future<Output = T>) -> (T, Duration) {
    let (mut work, mut slowest) = (Box::pin(work), Duration::ZERO);
    loop {
        let began = Instant::now();
        let first = select(&mut work, Box::pin(client.propose("x"))).await;
        slowest = slowest.max(began.elapsed());
        match first {
            Either::Left((done, _)) => return (done, slowest),
            Either::Right((proposed, _)) => assert!(proposed.is_ok(), "{proposed:?}"),
        }
    }
}

/// The second disk has slow syncs. With the smallest flushes, it would need 4.5 s.
#[tokio::test(start_paused = true)]
async fn an_import_keeps_the_leader_and_uses_the_disks() {
    for (speed, sync, limit) in [(SPEED, 1, 900), (20 * SPEED, 30, 900)] {
        let mut group = nodes([speed; 3], ms(sync)).await;
        let took = group.until(import(&group.client(1))).await.unwrap();
        assert!(took < ms(limit), "{took:?} with syncs of {sync} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn an_entry_that_takes_longer_than_the_leadership_timeout_keeps_the_leader() {
    let mut group = nodes([SPEED; 3], ms(1)).await;
    let client = group.client(1);
    let stored = group.until(client.propose(vec![7; 8 << 20])).await;
    assert_eq!((stored, group.leader()), (Ok(2), Some(1)));
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_hangs_during_an_import_loses_leadership_in_time() {
    let mut group = nodes([SPEED; 3], ms(1)).await;
    let client = group.client(1);
    let _ = group.until(timeout(ms(200), import(&client))).await;
    group.nodes[&1].store().trouble.borrow_mut().stalls = true;
    group.run(ms(160)).await;
    assert_ne!(group.leader(), Some(1));
}

/// The entry is as large as four flushes, which doubles the time that the disk gets.
#[tokio::test(start_paused = true)]
async fn a_disk_that_hangs_on_a_large_entry_loses_leadership_in_time() {
    let mut group = nodes([SPEED; 3], ms(1)).await;
    group.nodes[&1].store().trouble.borrow_mut().stalls = true;
    let client = group.client(1);
    group.until(client.propose(vec![7; 1 << 20])).await.unwrap();
    // The followers have needed about 50 ms for the entry.
    group.run(ms(200)).await;
    assert_eq!(group.leader(), Some(1));
    group.run(ms(100)).await;
    assert_ne!(group.leader(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn small_commands_overtake_a_bulk_import() {
    for speeds in [[SPEED; 3], [50 * SPEED, SPEED, SPEED]] {
        let mut group = nodes(speeds, ms(1)).await;
        let (client, bulk) = (group.client(1), group.client(1).bulk());
        let (took, slowest) = group.until(beside(&client, import(&bulk))).await;
        assert!(slowest < ms(75), "{slowest:?}");
        assert!(took.as_ref().is_ok_and(|it| *it < ms(950)), "{took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_during_an_import_makes_no_long_flush() {
    let mut group = nodes([SPEED; 3], ms(1)).await;
    let client = group.client(1);
    let both = async { tokio::join!(client.compact(1, vec![7; 10 << 20]), import(&client)) };
    let (compacted, imported) = group.until(both).await;
    assert_eq!((compacted, imported.map(drop)), (Ok(()), Ok(())));
    let longest = group.nodes[&1].store().trouble.borrow().longest_flush;
    assert!(longest < ms(30), "{longest:?}");
}

/// The disks can store 600 documents in that time.
#[tokio::test(start_paused = true)]
async fn bulk_clients_get_answers_although_the_queue_is_longer_than_their_timeout() {
    let mut group = nodes([SPEED; 3], ms(1)).await;
    let (bulk, stored) = (group.client(1).bulk(), Cell::new(0));
    let write = async |number: u64| {
        sleep(ms(number)).await;
        loop {
            let answer = timeout(ms(300), bulk.propose(vec![7; DOCUMENT])).await;
            stored.set(stored.get() + u32::from(answer.map(Result::unwrap).is_ok()));
        }
    };
    let all = join_all((0..300).map(write));
    let _ = group.until(timeout(ms(1_500), all)).await;
    assert!(stored.get() > 450, "{stored:?}");
}

#[tokio::test(start_paused = true)]
async fn waiting_bulk_proposals_are_refused_when_leadership_ends() {
    let mut group = nodes([SPEED; 3], ms(1)).await;
    let bulk = group.client(1).bulk();
    let mut all = join_all((0..100).map(|_| bulk.propose(vec![7; DOCUMENT])));
    let _ = group.until(timeout(ms(20), &mut all)).await;
    group.nodes.get_mut(&1).unwrap().resign();
    let last = group.until(all).await.pop().unwrap();
    assert!(
        matches!(last, Err(ClientError::NotLeader { .. })),
        "{last:?}"
    );
}

/// Tells which thread drops it.
struct State(Vec<u8>, mpsc::Sender<ThreadId>);

impl AsRef<[u8]> for State {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for State {
    fn drop(&mut self) {
        let _ = self.1.send(thread::current().id());
    }
}

#[tokio::test(start_paused = true)]
async fn the_node_does_not_wait_while_the_memory_of_a_large_snapshot_is_freed() {
    let mut group = nodes([0; 3], ms(1)).await;
    let (client, (tell, freed_by)) = (group.client(1), mpsc::channel());
    let state = Bytes::from_owner(State(vec![7; 16 << 20], tell));
    group.until(client.compact(1, state)).await.unwrap();
    let freed_by = freed_by.recv_timeout(ms(60_000)).unwrap();
    assert_ne!(freed_by, thread::current().id());
}
