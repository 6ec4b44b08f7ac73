//! A program written against commit 565b25b, with what that commit has added: `SavedCommit`, `LogStore::save_commit` and
//! `Recovered::commit`, which a store that wraps another one passes on.
//!
//! It is never edited. If it no longer compiles, or no longer passes, a later release breaks its users.

use streamraft::LogPosition;
use streamraft::raft::{DiskLog, LogStore, SavedCommit};
use support::folder::Folder;

#[test]
fn a_store_returns_its_commit_index_after_a_restart() {
    let folder = Folder::new();
    let mut log = DiskLog::open(&*folder, &1_u64, "counter").unwrap();
    assert_eq!(log.recovered().commit, None);

    let mut commit = SavedCommit::default();
    commit.position = LogPosition::new(2, 9);
    (commit.cluster_id, commit.disk) = (3_u32, 4_u32);
    log.save_commit(commit);
    drop(log);

    let mut log = DiskLog::open(&*folder, &1_u64, "counter").unwrap();
    assert_eq!(log.recovered().commit, Some(commit));
}
