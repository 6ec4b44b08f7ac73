//! Opening a log while a store that this process has dropped is still writing to it.

use std::path::Path;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use streamraft::raft::{DiskLog, DiskLogError, LogStore};
use support::folder::StalledDisk;

use crate::disk::tools::{CLUSTER, NodeFolder, batch, me};

fn open(folder: &Path) -> Result<DiskLog, DiskLogError> {
    DiskLog::open(folder, &me(), CLUSTER)
}

fn drop_during_a_flush(folder: &Path, disk: &StalledDisk) {
    let _inside = disk.runtime.enter();
    let mut log = open(folder).unwrap();
    log.append(&batch(1, 1, &[b"entry".to_vec()]));
    let flush = log.poll_flush(&mut Context::from_waker(Waker::noop()));
    assert!(flush.is_pending());
}

#[test]
fn the_next_store_waits_for_the_last_flush_and_finds_its_entries() {
    let (folder, disk) = (NodeFolder::new(), StalledDisk::start());
    drop_during_a_flush(&folder, &disk);
    let mut log = disk.resume_during(|| open(&folder.join("."))).unwrap();
    assert_eq!(log.recovered().last, 1);
}

#[test]
fn a_store_that_is_in_use_is_not_waited_for() {
    let (folder, disk) = (NodeFolder::new(), StalledDisk::start());
    drop_during_a_flush(&folder, &disk);
    let _in_use = disk.resume_during(|| open(&folder)).unwrap();
    let (log, _guard) = support::traces::listen(tracing::Level::WARN);
    let error = open(&folder).unwrap_err();
    assert!(matches!(error, DiskLogError::Locked { .. }), "{error}");
    // A wait would have ended with a warning.
    assert!(log.lines().is_empty(), "{:#?}", log.lines());
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_next_store_gives_up_after_ten_seconds_even_under_a_paused_clock() {
    let (folder, disk) = (NodeFolder::new(), StalledDisk::start());
    drop_during_a_flush(&folder, &disk);
    let (log, _guard) = support::traces::listen(tracing::Level::WARN);
    let (_inside, began) = (disk.runtime.enter(), Instant::now());
    let error = open(&folder).unwrap_err();
    assert!(matches!(error, DiskLogError::Locked { .. }), "{error}");
    assert!(began.elapsed() >= Duration::from_secs(10));
    assert_eq!(log.count("a dropped store still holds its lock"), 1);
}
