//! Disks that fail: a loss of power at any instant, with incomplete writes, and a disk that is full for a while.

use std::hint::spin_loop;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redb::backends::InMemoryBackend;
use redb::{BackendError, Database, ReadableDatabase, StorageBackend};

use super::database::{LogDatabase, change, load};
use super::error::DiskLogError;
use super::flush_count::FlushCount;
use super::folder::LogFolder;
use super::full_disk::{DatabaseFile, FullDiskWaiter};
#[cfg(unix)]
use super::journal::Journal;
use super::tables::{self, LogRange};
use super::{DiskLog, Write};
use crate::raft::{Batch, LogStore, LogStoreError, MemoryLog, Recovered, Snapshot, SnapshotPart};
use crate::test_folder::Folder;
use crate::types::id::NodeId;
use crate::types::membership::Membership;
use crate::types::message::LogPosition;
use crate::types::state::HardState;

const CLUSTER: &str = "orders";

fn me() -> NodeId {
    "a".parse().unwrap()
}

#[derive(Clone, Debug)]
enum Op {
    Write(u64, Vec<u8>),
    Len(u64),
    Sync,
}

/// A disk in memory that reports all operations. Its size can be limited.
#[derive(Debug)]
struct FaultyDisk {
    content: InMemoryBackend,
    ops: Sender<Op>,
    room: Arc<AtomicU64>,
    /// A sync hangs while a test holds this lock.
    failed_sync: Arc<Mutex<bool>>,
}

impl FaultyDisk {
    fn new() -> (Self, Receiver<Op>) {
        let (ops, reported) = mpsc::channel();
        let disk = Self {
            content: InMemoryBackend::new(),
            ops,
            room: Arc::new(AtomicU64::new(u64::MAX)),
            failed_sync: Arc::default(),
        };
        (disk, reported)
    }

    fn check(&self, end: u64) -> io::Result<()> {
        if end > self.room.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

impl StorageBackend for FaultyDisk {
    fn len(&self) -> Result<u64, BackendError> {
        self.content.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.content.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.check(len)?;
        let _ = self.ops.send(Op::Len(len));
        self.content.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        if *self.failed_sync.lock().unwrap() {
            return Err(io::Error::other("the device is gone").into());
        }
        let _ = self.ops.send(Op::Sync);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.check(offset + data.len() as u64)?;
        let _ = self.ops.send(Op::Write(offset, data.to_vec()));
        self.content.write(offset, data)
    }
}

/// The disk after a loss of power: everything that was synced, and any part of the rest, in sectors of 512 bytes.
fn image(ops: &[Op], dice: &mut SmallRng) -> Vec<u8> {
    let synced = ops
        .iter()
        .rposition(|op| matches!(op, Op::Sync))
        .unwrap_or(0);
    let share = f64::from(dice.random_range(0..=4_u8)) / 4.0;
    let mut image = Vec::new();
    for (at, op) in ops.iter().enumerate() {
        let mut lands = || at < synced || dice.random_bool(share);
        match op {
            Op::Len(len) if lands() => image.resize(*len as usize, 0),
            Op::Write(offset, data) => {
                let mut offset = *offset as usize;
                let mut data = data.as_slice();
                while !data.is_empty() {
                    let (sector, rest) = data.split_at((512 - offset % 512).min(data.len()));
                    let end = offset + sector.len();
                    if lands() {
                        // The file system grows the file with the write.
                        image.resize(image.len().max(end), 0);
                        image[offset..end].copy_from_slice(sector);
                    }
                    (offset, data) = (end, rest);
                }
            }
            _ => {}
        }
    }
    image
}

fn recover(image: &[u8]) -> Recovered {
    let disk = InMemoryBackend::new();
    disk.set_len(image.len() as u64).unwrap();
    disk.write(0, image).unwrap();
    let database = load(disk).unwrap_or_else(|error| panic!("it does not open: {error}"));
    found(&database)
}

fn found(database: &Database) -> Recovered {
    let transaction = database.begin_read().unwrap();
    let found = tables::recover(&transaction, CLUSTER, &me());
    found
        .unwrap_or_else(|_| panic!("the log is damaged"))
        .recovered
}

fn record(data: &[u8]) -> Vec<u8> {
    let len = u32::try_from(data.len()).unwrap().to_le_bytes();
    [&len[..], &[1], data].concat()
}

/// A write that a node could do next.
fn draw(dice: &mut SmallRng, model: &MemoryLog, term: &mut u64) -> Write {
    let (purged, last) = (model.purged(), model.last());
    *term += u64::from(dice.random_ratio(1, 8));
    match dice.random_range(0..12_u8) {
        0 => Write::Save(HardState::new(*term, None, Membership::none())),
        1 if last > purged.index => Write::Truncate(dice.random_range(purged.index..last)),
        2 if last > purged.index => {
            let index = dice.random_range(purged.index..last) + 1;
            let mut batches = model.batches().into_iter();
            let holds = batches.rfind(|batch| batch.first() <= index);
            let term = holds.map_or(0, |batch| batch.term());
            Write::Purge(LogPosition::new(term, index))
        }
        _ => {
            let count = dice.random_range(1..40_usize);
            let records: Vec<u8> = (0..count)
                .flat_map(|_| record(&vec![dice.random(); dice.random_range(0..400)]))
                .collect();
            Write::Append(Batch::new(last + 1, *term, records.into()).unwrap())
        }
    }
}

/// Prints the command that repeats a seed, if a panic drops it. Unit tests cannot use `tests/support/seeds.rs`.
struct Repeat(u64);

impl Drop for Repeat {
    #[expect(clippy::print_stderr, reason = "the output of a failed test")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "To repeat this failure:\nSTREAMRAFT_SEED={} cargo test --lib -- --exact {}",
                self.0,
                std::thread::current().name().unwrap_or_default()
            );
        }
    }
}

#[test]
fn flushed_data_survives_a_power_loss_at_any_instant() {
    let number = |name, usual| std::env::var(name).map_or(usual, |it| it.trim().parse().unwrap());
    let first: u64 = number("STREAMRAFT_SEED", 0);
    for seed in first..first + number("STREAMRAFT_SEEDS", 1) {
        let _repeat = Repeat(seed);
        let mut dice = SmallRng::seed_from_u64(seed);
        let (disk, reported) = FaultyDisk::new();
        let database = load(disk).unwrap();
        let mut range = change(&database, LogRange::default(), |tables| {
            tables.set_owner(CLUSTER, &me())
        })
        .unwrap_or_else(|_| panic!("an empty disk"));
        let mut ops: Vec<Op> = reported.try_iter().collect();

        let (mut model, mut term) = (MemoryLog::default(), 1);
        // The number of operations after each flush, and the state of the log.
        let mut flushed = vec![(ops.len(), model.recovered())];
        for _ in 0..12 {
            let writes: Vec<Write> = (0..dice.random_range(1..6))
                .map(|_| {
                    let write = draw(&mut dice, &model, &mut term);
                    write.apply_to(&mut model);
                    write
                })
                .collect();
            range = change(&database, range, |tables| {
                writes.iter().try_for_each(|write| match write {
                    Write::Save(hard_state) => tables.save(hard_state),
                    Write::Append(batch) => tables.append(batch),
                    Write::Truncate(last) => tables.truncate(*last),
                    Write::Purge(position) => tables.purge(*position, usize::MAX),
                    _ => Ok(()),
                })
            })
            .unwrap_or_else(|_| panic!("a disk that works"));
            ops.extend(reported.try_iter());
            flushed.push((ops.len(), model.recovered()));
        }
        assert_eq!(found(&database), model.recovered());

        let first = flushed[0].0;
        for end in first..=ops.len() {
            let found = recover(&image(&ops[..end], &mut dice));
            let acknowledged = flushed.iter().rposition(|(at, _)| *at <= end).unwrap();
            let allowed = flushed.iter().skip(acknowledged).take(2);
            assert!(
                allowed.into_iter().any(|(_, state)| *state == found),
                "seed {seed}: after {end} of {} operations: {found:?}",
                ops.len()
            );
        }
    }
}

/// A store whose database is on a disk in memory. Its folder is real.
fn on_disk() -> (Folder, DiskLog, Arc<AtomicU64>, Arc<Mutex<bool>>) {
    let folder = Folder::new();
    let (disk, _) = FaultyDisk::new();
    let (room, failed_sync) = (Arc::clone(&disk.room), Arc::clone(&disk.failed_sync));
    let log_folder = LogFolder::open(&folder).unwrap();
    let (waiter, blocked_writes) = FullDiskWaiter::new(&log_folder);
    let database = load(DatabaseFile::over(disk, waiter.clone())).unwrap();
    let owned = change(&database, LogRange::default(), |tables| {
        tables.set_owner(CLUSTER, &me())
    });
    assert!(owned.is_ok());
    FlushCount::create(&log_folder).unwrap();
    let database = LogDatabase::new(database, log_folder, waiter);
    let opened = database.recover(blocked_writes, &me(), CLUSTER).unwrap();
    (folder, DiskLog::new(opened).unwrap(), room, failed_sync)
}

fn batch(first: u64, count: usize) -> Batch {
    let records: Vec<u8> = (0..count).flat_map(|_| record(&[7; 1000])).collect();
    Batch::new(first, 1, records.into()).unwrap()
}

#[tokio::test]
async fn a_full_disk_is_reported_at_each_flush_and_loses_nothing() {
    let (_folder, mut store, room, _) = on_disk();
    store.append(&batch(1, 100));
    std::future::poll_fn(|cx| store.poll_flush(cx))
        .await
        .unwrap();

    room.store(0, Ordering::Relaxed);
    store.append(&batch(101, 3000));
    for _ in 0..3 {
        let failure = std::future::poll_fn(|cx| store.poll_flush(cx))
            .await
            .unwrap_err();
        assert!(matches!(failure, LogStoreError::Full(_)));
        assert!(
            failure.to_string().contains("free up disk space"),
            "{failure}"
        );
    }
    // A read continues or waits for the flush. It does not fail.
    let mut cx = Context::from_waker(Waker::noop());
    assert!(!matches!(
        store.poll_read(&mut cx, 1, 1),
        Poll::Ready(Err(_))
    ));
    // Later writes are kept too.
    store.append(&batch(3101, 20));

    room.store(u64::MAX, Ordering::Relaxed);
    std::future::poll_fn(|cx| store.poll_flush(cx))
        .await
        .unwrap();
    let read = std::future::poll_fn(|cx| store.poll_read(cx, 3101, 1)).await;
    assert_eq!(read.unwrap(), batch(3101, 1));
    let read = std::future::poll_fn(|cx| store.poll_read(cx, 1, usize::MAX)).await;
    assert_eq!(read.unwrap(), batch(1, 3120));
}

#[tokio::test]
async fn a_new_snapshot_on_a_full_disk_does_not_discard_a_complete_one() {
    let (_folder, mut store, room, _) = on_disk();
    let part = |index, offset: usize| {
        let snapshot = Snapshot::new(LogPosition::new(1, index), 2, crc32fast::hash(b"ab"));
        SnapshotPart::new(snapshot, offset as u64, b"ab"[offset..=offset].into())
    };
    room.store(0, Ordering::Relaxed);
    store.write_snapshot(&part(1, 0));
    store.append(&batch(1, 3000));
    let failure = std::future::poll_fn(|cx| store.poll_flush(cx)).await;
    assert!(matches!(failure, Err(LogStoreError::Full(_))));
    store.write_snapshot(&part(1, 1));
    store.install_snapshot(&part(1, 1).snapshot);
    store.write_snapshot(&part(2, 0));

    room.store(u64::MAX, Ordering::Relaxed);
    std::future::poll_fn(|cx| store.poll_flush(cx))
        .await
        .unwrap();
    let read = std::future::poll_fn(|cx| store.poll_read_snapshot(cx, 0, 2)).await;
    assert_eq!(read.unwrap(), "ab");
}

#[tokio::test]
async fn dropping_a_store_on_a_full_disk_ends_its_thread() {
    let (folder, mut store, room, _) = on_disk();
    room.store(0, Ordering::Relaxed);
    store.append(&batch(1, 3000));
    let failure = std::future::poll_fn(|cx| store.poll_flush(cx)).await;
    assert!(matches!(failure, Err(LogStoreError::Full(_))));
    drop(store);
    // The thread has given up when it releases the folder.
    while LogFolder::open(&folder).is_err() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[test]
fn dropping_a_store_does_not_wait_forever_for_a_disk_that_hangs() {
    let (folder, mut store, _, sync) = on_disk();
    store.closer.patience = Duration::from_millis(1);
    let (hanging, (done, dropped)) = (sync.lock(), mpsc::channel());
    std::thread::spawn(move || {
        drop(store);
        done.send(())
    });
    dropped.recv_timeout(Duration::from_secs(120)).unwrap();
    let lock = std::fs::File::open(folder.join("lock")).unwrap();
    assert!(lock.try_lock().is_err(), "it is still locked");
    drop(hanging);
    while LogFolder::open(&folder).is_err() {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// To remove gigabytes at once would delay the entries of that flush.
#[tokio::test]
async fn a_long_purge_takes_several_flushes_and_can_be_interrupted() {
    let folder = Folder::new();
    let open = || DiskLog::open(&*folder, &me(), CLUSTER).unwrap();
    let target = LogPosition::new(1, 1_299);

    let mut store = open();
    store.append(&batch(1, 1_300));
    std::future::poll_fn(|cx| store.poll_flush(cx))
        .await
        .unwrap();
    store.purge(target);
    std::future::poll_fn(|cx| store.poll_flush(cx))
        .await
        .unwrap();
    drop(store);

    let mut store = open();
    let purged = store.recovered().purged;
    assert!((1..target.index).contains(&purged.index), "{purged:?}");
    let read = std::future::poll_fn(|cx| store.poll_read(cx, purged.index + 1, 1)).await;
    assert_eq!(read.unwrap(), batch(purged.index + 1, 1));
    store.append(&batch(1_301, 1_300));
    std::future::poll_fn(|cx| store.poll_flush(cx))
        .await
        .unwrap();
    let target = LogPosition::new(1, 2_599);
    store.purge(target);
    for first in [2_601, 2_701] {
        store.append(&batch(first, 100));
        std::future::poll_fn(|cx| store.poll_flush(cx))
            .await
            .unwrap();
    }
    drop(store);
    assert_eq!(open().recovered().purged, target);
}

/// Entries that follow a reset have nothing to do with those that were purged before.
#[tokio::test]
async fn a_reset_ends_a_purge_that_is_under_way() {
    let (_folder, mut store, _, _) = on_disk();
    store.append(&batch(1, 1_300));
    store.purge(LogPosition::new(1, 1_299));
    store.reset(LogPosition::new(1, 10));
    store.append(&batch(11, 100));
    std::future::poll_fn(|cx| store.poll_flush(cx))
        .await
        .unwrap();
    let read = std::future::poll_fn(|cx| store.poll_read(cx, 11, 1)).await;
    assert_eq!(read.unwrap(), batch(11, 1));
}

#[tokio::test]
async fn a_failed_sync_is_final() {
    let (_folder, mut store, _, failed_sync) = on_disk();
    *failed_sync.lock().unwrap() = true;
    // A smaller flush does not need the database.
    store.append(&batch(1, 20));
    let failure = std::future::poll_fn(|cx| store.poll_flush(cx)).await;
    assert!(matches!(failure, Err(LogStoreError::Broken(_))));
    *failed_sync.lock().unwrap() = false;
    // The failed sync may have lost data, and a second one would report success.
    let failure = std::future::poll_fn(|cx| store.poll_flush(cx)).await;
    assert!(matches!(failure, Err(LogStoreError::Broken(_))));
}

#[test]
fn a_newer_database_format_is_refused() {
    let database = load(InMemoryBackend::new()).unwrap();
    let transaction = database.begin_write().unwrap();
    let state = redb::TableDefinition::<'_, &str, &[u8]>::new("state");
    let newer = [2_u8, 6, b'o', b'r', b'd', b'e', b'r', b's', 1, b'a'];
    let mut table = transaction.open_table(state).unwrap();
    table.insert("owner", &newer[..]).unwrap();
    drop(table);
    transaction.commit().unwrap();
    let found = tables::recover(&database.begin_read().unwrap(), CLUSTER, &me());
    assert!(matches!(found, Err(tables::TableFault::Version(2))));
}

/// The database of another program is valid too.
#[test]
fn a_database_of_another_program_is_refused() {
    let database = load(InMemoryBackend::new()).unwrap();
    let found = tables::recover(&database.begin_read().unwrap(), CLUSTER, &me());
    assert!(matches!(found, Err(tables::TableFault::NotALog)));
}

#[test]
fn a_flush_outside_a_tokio_runtime_is_an_error() {
    let (_folder, mut store, _, _) = on_disk();
    let mut cx = Context::from_waker(Waker::noop());
    store.append(&batch(1, 1));
    let Poll::Ready(Err(failure)) = store.poll_flush(&mut cx) else {
        panic!("it cannot be done, and not later either");
    };
    assert!(failure.to_string().contains("tokio runtime"), "{failure}");
}

/// A loss of power could otherwise remove the file, with all the flushes in it.
#[cfg(unix)] // Windows cannot sync a directory
#[test]
fn the_folder_is_synced_after_a_journal_was_created() {
    let path = Folder::new();
    let mut folder = LogFolder::open(&path).unwrap();
    let real = std::mem::replace(&mut folder.path, path.join("missing"));
    let failure = Journal::open(&folder).unwrap_err().to_string();
    assert!(failure.contains("syncing the directory"), "{failure}");
    folder.path = real;
    Journal::open(&folder).unwrap();
}

#[test]
fn a_database_that_has_panicked_is_not_reported_as_damaged() {
    let location = std::panic::Location::caller();
    for error in [
        redb::Error::TransactionPoisoned,
        redb::Error::LockPoisoned(location),
    ] {
        let error = DiskLogError::of_database("log".as_ref(), "writing to the file", error);
        let said = error.to_string();
        assert!(said.ends_with("restart the node"), "{said}");
        assert!(matches!(error.into(), LogStoreError::Broken(_)));
    }
}

/// The report can enter its queue just after the store has emptied that queue for the last time.
#[test]
fn a_write_that_begins_to_wait_while_the_store_is_dropped_gives_up() {
    let folder = Folder::new();
    let (log_folder, began) = (LogFolder::open(&folder).unwrap(), Instant::now());
    let (waiters, queue) = mpsc::channel::<FullDiskWaiter>();
    let (answers, answered) = mpsc::channel();
    let (has_begun, begins) = mpsc::channel();
    std::thread::spawn(move || {
        for waiter in queue {
            let error = DiskLogError::Deleted { path: "log".into() };
            has_begun.send(()).unwrap();
            answers.send(waiter.wait(error)).unwrap();
        }
    });
    for delay in (0..100).cycle() {
        let (waiter, blocked_writes) = FullDiskWaiter::new(&log_folder);
        waiters.send(waiter).unwrap();
        while begins.try_recv().is_err() {
            spin_loop();
        }
        (0..delay).for_each(|_| spin_loop());
        drop(blocked_writes);
        assert_eq!(answered.recv_timeout(Duration::from_secs(60)), Ok(false));
        if began.elapsed() > Duration::from_millis(500) {
            break;
        }
    }
}
