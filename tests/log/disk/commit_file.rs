//! The file that holds the commit index. No problem with it stops the store.

use std::fs;

use streamraft::LogPosition;
use streamraft::raft::{LogStore, SavedCommit};
use support::sample::{assert_sample, sample};
use support::traces::{listen, listen_everywhere};
use tracing::Level;

use crate::disk::tools::{NodeFolder, Store};

fn commit_at(index: u64) -> SavedCommit {
    let mut commit = SavedCommit::default();
    commit.position = LogPosition::new(1, index);
    commit
}

#[test]
fn each_commit_index_reaches_the_file_while_the_store_is_open() {
    let folder = NodeFolder::new();
    let mut store = Store::open(&folder);
    for index in 1..=2_u8 {
        store.log.save_commit(commit_at(index.into()));
        // The index follows the 8 bytes of the term.
        support::until(|| {
            fs::read(folder.join("commit")).is_ok_and(|it| it.get(8) == Some(&index))
        });
    }
}

#[test]
fn only_a_damaged_commit_file_causes_a_warning_and_the_next_value_repairs_it() {
    const WARNING: &str = "ignored the stored commit index";
    let (folder, (log, _guard)) = (NodeFolder::new(), listen(Level::WARN));
    assert_eq!(Store::open(&folder).log.recovered().commit, None);
    assert_eq!(log.count(WARNING), 0);
    fs::write(folder.join("commit"), [7; 100]).unwrap();
    Store::open(&folder).log.save_commit(commit_at(1));
    assert_eq!(
        Store::open(&folder).log.recovered().commit,
        Some(commit_at(1))
    );
    assert_eq!(log.count(WARNING), 1);
}

#[test]
fn a_commit_file_that_cannot_be_written_causes_one_warning() {
    if !support::program::in_own_process(256) {
        return;
    }
    let (folder, log) = (NodeFolder::new(), listen_everywhere(Level::WARN));
    let mut store = Store::open(&folder);
    fs::create_dir(folder.join("commit")).unwrap();
    store.log.save_commit(commit_at(1));
    store.log.save_commit(commit_at(2));
    drop(store);
    // The directory is free only after the last attempt to write.
    Store::open(&folder);
    assert_eq!(log.count("cannot store the commit index"), 1);
}

#[test]
#[cfg(unix)]
fn the_directory_stays_locked_while_the_commit_index_is_being_written() {
    let folder = NodeFolder::new();
    let (mut store, file) = (Store::open(&folder), folder.join("commit"));
    // Opening a named pipe blocks until it has a reader, like a disk that stalls.
    let created = std::process::Command::new("mkfifo").arg(&file).status();
    assert!(created.unwrap().success());
    store.log.save_commit(commit_at(1));
    let closing = std::thread::spawn(move || drop(store));
    std::thread::sleep(crate::ms(300));
    let lock = fs::File::open(folder.join("lock")).unwrap();
    assert!(lock.try_lock().is_err());
    fs::read(&file).unwrap();
    closing.join().unwrap();
}

#[test]
fn the_samples_with_a_checkpoint_are_read_whole_and_written_unchanged() {
    for name in [
        "store/commit_with_history.hex",
        "store/commit_with_fields.hex",
        "store/commit_with_executable.hex",
    ] {
        let [old, new] = [NodeFolder::new(), NodeFolder::new()];
        drop(Store::open(&old));
        fs::write(old.join("commit"), sample(name)).unwrap();
        let commit = Store::open(&old).log.recovered().commit.unwrap();
        assert_eq!(commit.position, LogPosition::new(7, 1_000));
        Store::open(&new).log.save_commit(commit);
        assert_sample(name, &fs::read(new.join("commit")).unwrap());
    }
}

#[test]
fn a_damaged_digest_causes_a_warning_and_leaves_the_index() {
    let (folder, (log, _guard)) = (NodeFolder::new(), listen(Level::WARN));
    drop(Store::open(&folder));
    let mut bytes = sample("store/commit_with_fields.hex");
    for (flip, warnings) in [(0, 0), (1, 1)] {
        bytes[40] ^= flip;
        fs::write(folder.join("commit"), &bytes).unwrap();
        let commit = Store::open(&folder).log.recovered().commit.unwrap();
        assert_eq!(commit.position, LogPosition::new(7, 1_000));
        assert_eq!(log.count("so this replay is not checked"), warnings);
    }
}
