//! The file store: what survives a crash, and which files are refused.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;
use std::{env, thread};

use streamraft::NodeId;
use streamraft::store::{FileStore, FileStoreError};

use super::*;
use support::folder::{Folder, StalledDisk};
use support::program::own_test;

/// A folder on a real disk.
fn folder_for(test: &str) -> Folder {
    Folder::inside(env!("CARGO_TARGET_TMPDIR"), test).unwrap()
}

fn file(folder: &Path) -> PathBuf {
    folder.join("a.vote")
}

type Opened = Result<(FileStore<u64>, Option<HardState<u64>>), FileStoreError>;

fn open_at_once(path: &Path) -> Opened {
    FileStore::open(path, 1, "orders")
}

/// Opens a file that no other store has open. Retries while a dropped store is finishing its last write.
fn open(path: &Path) -> Opened {
    let end = Instant::now() + support::PATIENCE;
    loop {
        match open_at_once(path) {
            Err(FileStoreError::Locked { .. }) if Instant::now() < end => thread::yield_now(),
            opened => return opened,
        }
    }
}

fn save(store: &mut FileStore<u64>, state: &HardState<u64>) -> Result<(), FileStoreError> {
    let save = std::future::poll_fn(|cx| Pin::new(&mut *store).poll_save(cx, state));
    tokio_test::block_on(save)
}

/// A folder with a file that holds this vote.
fn with_vote(test: &str, state: &HardState<u64>) -> Folder {
    let folder = folder_for(test);
    let (mut store, none) = open(&file(&folder)).unwrap();
    assert_eq!(none, None);
    save(&mut store, state).unwrap();
    folder
}

fn saved_in(folder: &Path) -> Option<HardState<u64>> {
    open(&file(folder)).unwrap().1
}

/// Checks that the error names the file and contains this advice.
fn assert_says(error: &FileStoreError, path: &Path, cure: &str) {
    let text = error.to_string();
    assert!(text.contains("a.vote"), "{text}");
    assert!(text.contains(cure), "{text}: should say {cure:?}");
    assert_eq!(error.path().file_name(), path.file_name());
}

#[test]
fn a_saved_vote_is_restored_when_the_store_reopens() {
    let folder = folder_for("again");
    assert_eq!(saved_in(&folder), None);
    for state in [vote(0, None), vote(1, Some(2)), vote(u64::MAX / 2, None)] {
        let (mut store, _) = open(&file(&folder)).unwrap();
        save(&mut store, &state).unwrap();
        save(&mut store, &state).unwrap();
        drop(store);
        assert_eq!(saved_in(&folder), Some(state));
    }
    let left: Vec<_> = folder.read_dir().unwrap().collect();
    assert_eq!(left.len(), 2, "the vote and the lock: {left:?}");
}

#[test]
fn the_first_version_of_the_vote_file_stays_readable() {
    let golden = support::root().join("tests/data/store/v1.vote");
    let mut membership = Membership::initial(["a", "b", "c"].map(|id| id.parse().unwrap()));
    (membership.version.term, membership.version.number) = (6, 2);
    let a: NodeId = "a".parse().unwrap();
    let state = HardState::new(7, Some("b".parse().unwrap()), membership);

    let folder = folder_for("golden");
    let (mut store, _) = FileStore::open(file(&folder), a.clone(), "orders").unwrap();
    let save = std::future::poll_fn(|cx| Pin::new(&mut store).poll_save(cx, &state));
    tokio_test::block_on(save).unwrap();
    assert_eq!(fs::read(file(&folder)).unwrap(), fs::read(&golden).unwrap());
    drop(store);
    fs::copy(golden, file(&folder)).unwrap();
    let (_, saved) = FileStore::open(file(&folder), a, "orders").unwrap();
    assert_eq!(saved, Some(state));
}

#[test]
fn a_truncated_vote_file_is_an_error() {
    let folder = with_vote("cut", &vote(7, Some(2)));
    let whole = fs::read(file(&folder)).unwrap();
    for len in 0..whole.len() {
        fs::write(file(&folder), &whole[..len]).unwrap();
        let error = open(&file(&folder)).unwrap_err();
        let FileStoreError::Torn { have, need, .. } = error else {
            panic!("{len} bytes: {error}");
        };
        assert!(have == len && have < need && need <= whole.len());
        assert_says(&error, &file(&folder), "delete the file");
    }
    fs::write(file(&folder), &whole).unwrap();
    assert_eq!(saved_in(&folder), Some(vote(7, Some(2))));
}

#[test]
fn a_file_with_any_byte_changed_is_an_error() {
    let folder = with_vote("flip", &vote(7, Some(2)));
    let whole = fs::read(file(&folder)).unwrap();
    for at in 0..whole.len() {
        for flip in [0x01, 0x02, 0x10, 0x80, 0xff] {
            let mut bytes = whole.clone();
            bytes[at] ^= flip;
            fs::write(file(&folder), &bytes).unwrap();
            let error = open(&file(&folder)).unwrap_err();
            let expected = match &error {
                FileStoreError::NotARecord { .. } => at < 10,
                // If the length field is wrong, the file can look torn or corrupt.
                FileStoreError::Torn { .. } => (11..15).contains(&at),
                FileStoreError::Corrupt { .. } => at >= 10,
                _ => false,
            };
            assert!(expected, "byte {at}, {flip:#x}: {error}");
            assert_eq!(fs::read(file(&folder)).unwrap(), bytes, "it stays");
        }
    }
}

#[test]
fn a_vote_file_with_trailing_bytes_is_an_error() {
    let folder = with_vote("behind", &vote(7, Some(2)));
    let mut bytes = fs::read(file(&folder)).unwrap();
    bytes.push(0);
    fs::write(file(&folder), bytes).unwrap();
    let error = open(&file(&folder)).unwrap_err();
    assert!(matches!(error, FileStoreError::Corrupt { .. }), "{error}");
}

#[test]
fn a_vote_file_of_another_node_or_cluster_is_an_error() {
    let folder = with_vote("foreign", &vote(7, Some(2)));
    let path = file(&folder);
    let node = FileStore::<u64>::open(&path, 2, "orders").unwrap_err();
    assert!(matches!(node, FileStoreError::ForeignNode { .. }));
    assert_says(
        &node,
        &path,
        "node 1, but this is node 2: give this node its own path",
    );

    let cluster = FileStore::<u64>::open(&path, 1, "bills").unwrap_err();
    assert!(matches!(cluster, FileStoreError::ForeignCluster { .. }));
    assert_says(
        &cluster,
        &path,
        "\"orders\", but this node belongs to cluster \"bills\"",
    );

    let named: NodeId = "1".parse().unwrap();
    let type_ = FileStore::open(&path, named, "orders").unwrap_err();
    assert_says(&type_, &path, "ids are of a different type");

    fs::write(&path, "[settings]\nnode = 1\n").unwrap();
    let program = open(&path).unwrap_err();
    assert!(matches!(program, FileStoreError::NotARecord { .. }));
    assert_says(&program, &path, "not a streamraft vote file");
}

/// The path is right, so the error must not advise to change it.
#[test]
fn a_vote_file_of_zeros_was_damaged() {
    let folder = with_vote("zeros", &vote(7, Some(2)));
    let len = fs::read(file(&folder)).unwrap().len();
    for len in [1, len] {
        fs::write(file(&folder), vec![0; len]).unwrap();
        let error = open(&file(&folder)).unwrap_err();
        assert!(matches!(error, FileStoreError::Corrupt { .. }));
        assert_says(&error, &file(&folder), "only zeros");
        assert_says(&error, &file(&folder), "delete the file");
    }
}

#[test]
fn a_vote_file_from_a_newer_release_is_an_error() {
    let folder = with_vote("newer", &vote(7, Some(2)));
    let mut bytes = fs::read(file(&folder)).unwrap();
    bytes[10] = 2;
    let sum = crc32(&[&bytes[10..15], &bytes[19..]].concat());
    bytes[15..19].copy_from_slice(&sum.to_be_bytes());
    fs::write(file(&folder), bytes).unwrap();
    let error = open(&file(&folder)).unwrap_err();
    assert!(matches!(error, FileStoreError::Version { found: 2, .. }));
    assert_says(&error, &file(&folder), "a newer release wrote");
}

/// CRC-32 bit by bit, as the standard defines it, independent of the code under test.
fn crc32(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(u32::MAX, |sum, byte| {
        (0..8).fold(sum ^ u32::from(*byte), |sum, _| {
            (sum >> 1) ^ (0xedb8_8320 & 0_u32.wrapping_sub(sum & 1))
        })
    })
}

#[test]
fn a_crash_before_the_rename_leaves_the_old_vote() {
    let folder = with_vote("crash", &vote(8, Some(3)));
    let temp = folder.join("a.vote.tmp");
    fs::rename(file(&folder), &temp).unwrap(); // a newer one, all of it written
    {
        let (mut store, none) = open(&file(&folder)).unwrap();
        assert_eq!(none, None, "a temporary file is no vote");
        save(&mut store, &vote(7, Some(2))).unwrap();
    }
    fs::write(&temp, b"streamr").unwrap();
    assert_eq!(saved_in(&folder), Some(vote(7, Some(2))));
    let (mut store, _) = open(&file(&folder)).unwrap();
    save(&mut store, &vote(9, None)).unwrap();
    drop(store);
    assert_eq!(saved_in(&folder), Some(vote(9, None)));
    assert!(!temp.exists());
}

#[test]
fn an_older_or_conflicting_vote_does_not_overwrite_the_saved_one() {
    let folder = with_vote("forgotten", &vote(7, Some(2)));
    let (mut store, _) = open(&file(&folder)).unwrap();
    for forgetful in [
        vote(6, Some(2)),
        vote(7, None),
        vote(7, Some(3)),
        vote(0, None),
    ] {
        let error = save(&mut store, &forgetful).unwrap_err();
        assert!(matches!(error, FileStoreError::NotRestored { .. }));
        assert_says(&error, &file(&folder), "Config::restore");
    }
    save(&mut store, &vote(8, None)).unwrap();
    save(&mut store, &vote(8, Some(3))).unwrap();
}

/// All disks of the cluster are lost, but this node still runs. It starts anew without its cluster, but must keep its
/// term.
#[test]
fn a_node_that_leaves_a_lost_cluster_may_replace_its_vote() {
    let mut founded = Membership::initial([1, 2, 3]);
    (founded.cluster_id, founded.version) = (5, MembershipVersion::new(7, 2));
    let before = HardState::new(7, None, founded).with_disk(1);
    let folder = with_vote("lost", &before);
    let (mut store, _) = open(&file(&folder)).unwrap();
    let error = save(&mut store, &vote(0, None).with_disk(2)).unwrap_err();
    assert!(matches!(error, FileStoreError::NotRestored { .. }));
    save(&mut store, &vote(7, None).with_disk(2)).unwrap();
}

#[test]
fn a_missing_folder_is_an_error_and_is_not_created() {
    let folder = folder_for("missing");
    let path = folder.join("volume/a.vote");
    let error = open(&path).unwrap_err();
    assert_says(&error, &path, "create the directory or mount its volume");
    assert!(!folder.join("volume").exists());
}

#[test]
fn a_folder_instead_of_a_vote_file_is_an_error() {
    let folder = folder_for("folder");
    fs::create_dir(file(&folder)).unwrap();
    let error = open(&file(&folder)).unwrap_err();
    assert_says(&error, &file(&folder), "specify the path of a file");
}

#[test]
fn a_second_store_on_one_file_is_an_error_until_the_first_is_gone() {
    let folder = with_vote("second", &vote(7, Some(2)));
    let first = open(&file(&folder)).unwrap();
    let error = open_at_once(&file(&folder)).unwrap_err();
    assert!(matches!(error, FileStoreError::Locked { .. }));
    assert_says(&error, &file(&folder), "stop the other instance");
    #[cfg(unix)]
    {
        let link = folder.join("link.vote");
        std::os::unix::fs::symlink(file(&folder), &link).unwrap();
        let error = open_at_once(&link).unwrap_err();
        assert!(matches!(error, FileStoreError::Locked { .. }), "{error}");
    }
    drop(first);
    assert_eq!(saved_in(&folder), Some(vote(7, Some(2))));
}

/// A child process shares its parent's open files, and their locks, until it calls `exec`.
#[cfg(unix)]
#[test]
fn a_dropped_store_can_be_reopened_while_other_threads_start_processes() {
    let folder = folder_for("forking");
    let starter = thread::spawn(|| {
        for _ in 0..50 {
            let status = std::process::Command::new("true").status();
            assert!(status.unwrap().success());
        }
    });
    while !starter.is_finished() {
        drop(open_at_once(&file(&folder)).unwrap());
    }
    starter.join().unwrap();
}

#[test]
fn a_write_outlives_its_store_and_the_next_store_waits_for_it() {
    let folder = folder_for("outlives");
    let disk = StalledDisk::start();
    let _inside = disk.runtime.enter();
    let (mut store, _) = open(&file(&folder)).unwrap();
    let saving = Pin::new(&mut store).poll_save(&mut noop_context(), &vote(1, Some(1)));
    assert!(saving.is_pending());
    drop(store);
    let lock = fs::File::open(folder.join("a.vote.lock")).unwrap();
    assert!(lock.try_lock().is_err());
    let (_, saved) = disk
        .resume_during(|| open_at_once(&folder.join("./a.vote")))
        .unwrap();
    assert_eq!(saved, Some(vote(1, Some(1))));
}

/// A service may fill the blocking pool with its own work. If a vote waited for that, the cluster could not elect its
/// next leader.
#[test]
fn a_vote_is_saved_while_the_blocking_pool_is_full() {
    let folder = folder_for("full-pool");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(1)
        .build()
        .unwrap();
    let (go, gone) = std::sync::mpsc::channel::<()>();
    let _stalled = runtime.spawn_blocking(move || gone.recv_timeout(Duration::from_secs(120)));
    let (mut store, _) = open(&file(&folder)).unwrap();
    let newer = vote(1, Some(1));
    let saved = std::future::poll_fn(|cx| Pin::new(&mut store).poll_save(cx, &newer));
    runtime.block_on(saved).unwrap();
    go.send(()).expect("the pool is still full");
}

#[test]
fn an_abandoned_save_never_overwrites_a_newer_one() {
    let folder = folder_for("given-up");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(1)
        .enable_time()
        .start_paused(true) // then the pool does the writing
        .build()
        .unwrap();
    let (go, gone) = std::sync::mpsc::channel::<()>();
    let _stalled = runtime.spawn_blocking(move || gone.recv());
    let (mut store, _) = open(&file(&folder)).unwrap();
    runtime.block_on(async {
        for _ in 0..3 {
            let polled = Pin::new(&mut store).poll_save(&mut noop_context(), &vote(1, Some(1)));
            assert!(polled.is_pending());
        }
        let polled = Pin::new(&mut store).poll_save(&mut noop_context(), &vote(2, None));
        assert!(polled.is_pending());
        go.send(()).unwrap();
        let newer = vote(2, None);
        std::future::poll_fn(|cx| Pin::new(&mut store).poll_save(cx, &newer))
            .await
            .unwrap();
    });
    drop(store);
    assert_eq!(saved_in(&folder), Some(vote(2, None)));
}

#[test]
fn a_save_without_a_running_tokio_runtime_is_an_error() {
    let folder = with_vote("runtime", &vote(7, Some(2)));
    let (mut store, _) = open(&file(&folder)).unwrap();
    let polled = Pin::new(&mut store).poll_save(&mut noop_context(), &vote(8, None));
    let Poll::Ready(Err(error)) = polled else {
        panic!("{polled:?}");
    };
    assert!(matches!(error, FileStoreError::NoRuntime { .. }));
    assert_says(&error, &file(&folder), "within a runtime");

    drop(store);
    assert_eq!(saved_in(&folder), Some(vote(7, Some(2))));
}

// --- a test that needs another process ---

/// Marks a child process of a test. The value is the folder that the child must use.
const CHILD: &str = "STREAMRAFT_DURABLE_TEST";

fn assert_passed(output: &Output) {
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && text.contains("1 passed"),
        "{text}{errors}"
    );
}

#[test]
fn a_second_process_on_one_file_is_an_error() {
    if let Some(folder) = env::var_os(CHILD) {
        let error = open_at_once(&Path::new(&folder).join("a.vote")).unwrap_err();
        assert!(matches!(error, FileStoreError::Locked { .. }), "{error}");
        return;
    }
    let folder = with_vote("process", &vote(7, Some(2)));
    let _first = open(&file(&folder)).unwrap();
    let test = "a_second_process_on_one_file_is_an_error";
    let mut child = own_test(module_path!(), test);
    assert_passed(&child.env(CHILD, &*folder).output().unwrap());
}
