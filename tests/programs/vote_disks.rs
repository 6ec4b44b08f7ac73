//! The vote file on a disk that is full or read-only. Each test runs again in a mount namespace, whose mounts disappear with the process.

use std::env;
use std::fs::{self, File};
use std::future::poll_fn;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::Command;

use futures::{StreamExt, TryStreamExt};
use streamraft::store::{FileStore, FileStoreError, VoteStore};
use streamraft::{Config, HardState, Membership, TinyRaft};
use support::folder::Folder;
use support::program::own_test;
use support::until;

/// Marks a child process of a test. The value is the folder that the child must use.
const CHILD: &str = "STREAMRAFT_DURABLE_TEST";

/// Runs a test in another process, after `mount` with these options has mounted the folder.
fn run_mounted(test: &str, options: &str, folder: &Path) {
    if !support::can_unshare("-rm mount -t tmpfs tmpfs /tmp") {
        return;
    }
    let own = own_test(module_path!(), test);
    let script = format!("mount {options} \"${CHILD}\" && exec \"$0\" \"$@\"");
    let mut command = Command::new("unshare");
    command.args(["-rm", "sh", "-c", &script]);
    command.arg(own.get_program()).args(own.get_args());
    let output = command.env(CHILD, folder).output().unwrap();
    let has_run = String::from_utf8_lossy(&output.stdout).contains("1 passed");
    assert!(output.status.success() && has_run, "{output:?}");
}

fn open(folder: &Path) -> Result<(FileStore<u64>, Option<HardState<u64>>), FileStoreError> {
    // A dropped store may still be finishing its last write.
    until(
        || match FileStore::open(folder.join("a.vote"), 1, "orders") {
            Err(FileStoreError::Locked { .. }) => None,
            opened => Some(opened),
        },
    )
}

async fn save(store: &mut FileStore<u64>, term: u64) {
    let vote = HardState::new(term, Some(1), Membership::initial([1]));
    let saved = poll_fn(|cx| Pin::new(&mut *store).poll_save(cx, &vote));
    saved.await.unwrap();
}

fn assert_says(error: &FileStoreError, remedy: &str) {
    let text = error.to_string();
    assert!(text.contains("a.vote") && text.contains(remedy), "{text}");
    assert!(error.path().ends_with("a.vote"), "{error:?}");
}

#[tokio::test]
async fn a_full_disk_stops_the_node_and_keeps_the_old_vote() {
    let Some(folder) = env::var_os(CHILD).map(PathBuf::from) else {
        let test = "a_full_disk_stops_the_node_and_keeps_the_old_vote";
        return run_mounted(test, "-t tmpfs -o size=64k tmpfs", &Folder::new());
    };
    let start = || {
        let (store, saved) = open(&folder).unwrap();
        let config = Config::with_id(1, [1]).unwrap().cluster("orders");
        TinyRaft::new(config.restore(saved)).unwrap().durable(store)
    };
    let mut node = start();
    while !node.is_leader() {
        node.try_next().await.unwrap();
    }
    drop(node);
    let old = open(&folder).unwrap().1.expect("a vote");
    let fill = fs::write(folder.join("other"), vec![0; 128 * 1024]).unwrap_err();
    assert_eq!(fill.kind(), ErrorKind::StorageFull);

    // The only voter starts a new term, which it cannot save.
    let mut node = start();
    let ended = node.by_ref().try_for_each(async |_| Ok(()));
    let ended = tokio::time::timeout(support::PATIENCE, ended).await;
    assert_says(&ended.expect("an end").unwrap_err(), "free up disk space");
    assert!(node.next().await.is_none() && node.state().term() == old.term());
    drop(node);
    assert_eq!(open(&folder).unwrap().1, Some(old.clone()));

    fs::remove_file(folder.join("other")).unwrap();
    save(&mut open(&folder).unwrap().0, old.term() + 1).await;
}

#[tokio::test]
async fn a_read_only_folder_is_an_error() {
    let Some(folder) = env::var_os(CHILD).map(PathBuf::from) else {
        let folder = Folder::new();
        save(&mut open(&folder).unwrap().0, 7).await;
        let options = format!("--bind -o ro \"${CHILD}\"");
        return run_mounted("a_read_only_folder_is_an_error", &options, &folder);
    };
    let is_read_only = File::create(folder.join("a.vote")).is_err();
    assert!(is_read_only, "the folder can be written");
    assert_says(
        &open(&folder).unwrap_err(),
        "give this process write access",
    );
}
