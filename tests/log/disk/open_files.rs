//! A process without free file descriptors. Each test uses them up, so it runs in a process of its own.

use std::fs::File;
use std::future::poll_fn;
use std::pin::{Pin, pin};

use streamraft::raft::{DiskLog, LogStore};
use streamraft::store::{FileStore, VoteStore};
use support::folder::Folder;
use support::traces::{Log, listen_everywhere};
use support::{PATIENCE, until_async};
use tracing::Level;

use super::tools::{CLUSTER, hard_state, me, noise, parts, snapshot};

const LIMIT: u32 = 64;

fn use_up_files() -> Vec<File> {
    let files = (0..LIMIT).map_while(|_| File::open("/dev/null").ok());
    files.collect()
}

/// Begins the work during a shortage, which ends when the store has named the limit. The work must not end earlier.
async fn through_shortage<T>(log: &Log, work: impl Future<Output = T>) -> T {
    let (files, mut work) = (use_up_files(), pin!(work));
    tokio::select! {
        _ = &mut work => panic!("the work has ended during the shortage: {:?}", log.lines()),
        () = until_async(PATIENCE, async || log.count("ulimit -n") == 1) => drop(files),
    }
    let result = work.await;
    assert_eq!(log.count("file descriptors are available again"), 1);
    log.take();
    result
}

#[tokio::test]
async fn a_log_waits_to_create_and_install_a_snapshot_and_needs_no_descriptor_to_read_it() {
    if !support::program::in_own_process(LIMIT) {
        return;
    }
    let (log, folder, data) = (listen_everywhere(Level::WARN), Folder::new(), noise(1_000));
    let mut store = DiskLog::open(&*folder, &me(), CLUSTER).unwrap();
    let snapshot = snapshot(1, 5, &data);
    store.save(&hard_state(1));
    store.write_snapshot(&parts(snapshot, &data, data.len())[0]);
    let flush = poll_fn(|cx| store.poll_flush(cx));
    through_shortage(&log, flush).await.unwrap();

    store.install_snapshot(&snapshot);
    store.reset(snapshot.position);
    let flush = poll_fn(|cx| store.poll_flush(cx));
    through_shortage(&log, flush).await.unwrap();

    let _files = use_up_files();
    let read = poll_fn(|cx| store.poll_read_snapshot(cx, 0, data.len()));
    assert_eq!(read.await.unwrap(), data);
}

#[tokio::test]
async fn a_vote_file_waits_to_save() {
    if !support::program::in_own_process(LIMIT) {
        return;
    }
    let (log, folder) = (listen_everywhere(Level::WARN), Folder::new());
    let open = || FileStore::open(folder.join("a.vote"), me(), CLUSTER);
    let ((mut store, _), state) = (open().unwrap(), hard_state(7));
    let save = poll_fn(|cx| Pin::new(&mut store).poll_save(cx, &state));
    through_shortage(&log, save).await.unwrap();
    drop(store);
    let (_, saved) = until_async(PATIENCE, async || open().ok()).await;
    assert_eq!(saved, Some(state));
}

#[test]
fn a_store_that_cannot_be_opened_at_all_fails_and_names_the_limit() {
    if !support::program::in_own_process(LIMIT) {
        return;
    }
    let folder = Folder::new();
    let _files = use_up_files();
    let log = DiskLog::open(&*folder, &me(), CLUSTER).unwrap_err();
    let vote = FileStore::open(folder.join("a.vote"), me(), CLUSTER).unwrap_err();
    for error in [log.to_string(), vote.to_string()] {
        assert!(error.contains("ulimit -n"), "{error}");
    }
}
