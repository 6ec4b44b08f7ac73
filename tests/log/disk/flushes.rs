//! Which writes a flush covers, and reads during a flush.

use std::future::poll_fn;
use std::sync::mpsc::channel;
use std::task::Poll;
use std::time::Duration;

use futures::task::noop_waker_ref;
use streamraft::LogPosition;
use streamraft::raft::{DiskLog, LogStore};
use tokio::runtime::Builder;

use crate::disk::tools::{NodeFolder, Store, batch, hard_state, parts, snapshot};

#[test]
fn a_disk_log_can_be_moved_to_another_thread() {
    fn check<T: Send + Unpin + 'static>() {}
    check::<DiskLog>();
}

/// A node writes more data during a flush. The next flush covers that data, and does not complete together with the
/// current one.
#[test]
#[cfg_attr(windows, ignore = "copies the locked file of an open log")]
fn writes_during_a_flush_are_covered_by_the_next_flush() {
    let folder = NodeFolder::new();
    let mut store = Store::open(&folder);
    let mut last = 0;
    for round in 1..50 {
        store.log.append(&batch(last + 1, round, &[vec![1; 100]]));
        store.begin_flush();
        store.log.append(&batch(last + 2, round, &[vec![2; 100]]));
        store.log.save(&hard_state(round));
        store.flush();
        last += 2;
        if round.is_multiple_of(10) {
            store.flush();
            // The files that a kill would leave now.
            let recovered = Store::open(&folder.copy()).log.recovered();
            assert_eq!(recovered.last, last);
            assert_eq!(recovered.hard_state, Some(hard_state(round)));
        }
    }
}

#[test]
fn an_empty_flush_completes_at_once_without_a_runtime() {
    let folder = NodeFolder::new();
    let mut store = Store::open(&folder);
    let mut cx = std::task::Context::from_waker(noop_waker_ref());
    assert!(matches!(store.log.poll_flush(&mut cx), Poll::Ready(Ok(()))));
}

/// A service may fill the blocking pool with its own work. If the log waited for the pool, the cluster would lose its
/// leader.
#[test]
fn flushes_and_reads_do_not_wait_for_a_full_blocking_pool() {
    let folder = NodeFolder::new();
    let mut store = Store::open(&folder);
    let runtime = Builder::new_current_thread()
        .max_blocking_threads(1)
        .build()
        .unwrap();
    let (go, gone) = channel::<()>();
    runtime.spawn_blocking(move || gone.recv_timeout(Duration::from_secs(120)));
    store.log.append(&batch(1, 1, &[vec![1; 100_000]]));
    let log = &mut store.log;
    let flushed = runtime.block_on(poll_fn(|cx| log.poll_flush(cx)));
    assert!(flushed.is_ok());
    let read = runtime.block_on(poll_fn(|cx| log.poll_read(cx, 1, 1)));
    assert_eq!(read.unwrap().last(), 1);
    go.send(()).expect("the pool is still full");
}

#[test]
fn a_read_with_new_arguments_replaces_the_pending_read() {
    let folder = NodeFolder::new();
    let mut store = Store::open(&folder);
    let data: Vec<Vec<u8>> = (0..100).map(|size| vec![7; size * 100]).collect();
    store.log.append(&batch(1, 1, &data));
    store.flush();
    for first in 1..=100 {
        store.begin_read(101 - first, 50);
        let read = store.read(first, 50);
        assert_eq!(read.first(), first);
        assert_eq!(
            read.entries().next().unwrap().data,
            data[first as usize - 1]
        );
    }
    // This includes a read of the same entry with a higher limit.
    store.begin_read(1, 0);
    assert_eq!(store.read(1, 5 + 105).len(), 2);
}

/// Reads and flushes never delay each other for long.
#[test]
fn reads_and_flushes_run_concurrently() {
    let folder = NodeFolder::new();
    let mut store = Store::open(&folder);
    store.log.append(&batch(1, 1, &vec![vec![3; 1000]; 1000]));
    store.flush();
    for round in 0..20 {
        store
            .log
            .append(&batch(1001 + round, 1, &[vec![4; 100_000]]));
        store.begin_flush();
        let read = store.read(1, 200_000);
        assert!(read.len() > 150 && read.size() <= 200_000);
        store.flush();
    }
    assert_eq!(
        store.read(1020, 1).entries().next().unwrap().data,
        vec![4; 100_000]
    );
}

/// A read returns the entries that exist when it completes, not those that existed when it began.
#[test]
fn a_read_restarts_when_its_entries_are_truncated() {
    let folder = NodeFolder::new();
    let mut store = Store::open(&folder);
    let old = vec![b"old".to_vec(); 10];
    for (cut, last) in [(2, 10), (0, 4)] {
        store.log.reset(LogPosition::default());
        store.log.append(&batch(1, 1, &old));
        store.flush();
        store.begin_read(3, 1_000);
        std::thread::sleep(Duration::from_millis(20));
        if cut > 0 {
            store.log.truncate(cut);
        } else {
            store.log.reset(LogPosition::default());
        }
        let new = vec![b"new".to_vec(); (last - cut) as usize];
        store.log.append(&batch(cut + 1, 2, &new));
        store.flush();
        let read = store.read(3, 1_000);
        assert_eq!((read.term(), read.last()), (2, last));
    }
}

#[test]
fn a_read_restarts_when_its_snapshot_is_replaced() {
    let folder = NodeFolder::new();
    let mut store = Store::open(&folder);
    for index in 1..4 {
        let data = vec![index as u8; 10_000];
        let snapshot = snapshot(1, index, &data);
        for part in parts(snapshot, &data, 5_000) {
            store.log.write_snapshot(&part);
        }
        store.log.install_snapshot(&snapshot);
        store.flush();
        assert_eq!(store.try_read_snapshot(0, 100).unwrap(), data[..100]);
        store.begin_read_snapshot(0, 100);
        std::thread::sleep(Duration::from_millis(20));
    }
}
