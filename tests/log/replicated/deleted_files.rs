//! The files of a running node are deleted.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use futures::future::join_all;
use streamraft::replicated::Replicated;
use support::folder::Folder;
use support::traces::listen_everywhere;
use support::until_async;
use tracing::Level;

use super::nodes::{PATIENCE, Running, alone};
use super::{Bank, deposit};

const ACCIDENTS: [fn(&Path) -> io::Result<()>; 6] = [
    |log| fs::remove_dir_all(log),
    |log| fs::rename(log, log.with_extension("old")),
    |log| fs::remove_file(log.join("log")),
    |log| fs::remove_file(log.join("journal")),
    |log| fs::remove_file(log.join("flushed")),
    |log| {
        fs::copy(log.join("log"), log.join("copy"))?;
        fs::rename(log.join("copy"), log.join("log"))
    },
];

fn snapshots(log: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(log).unwrap().flatten();
    let is_snapshot = |it: &fs::DirEntry| it.file_name().to_string_lossy().starts_with("snapshot-");
    files.filter(is_snapshot).map(|it| it.path()).collect()
}

async fn restored(folder: &Path, backup: &Path) -> Running {
    let config = alone(folder);
    Replicated::<Bank>::restore(config.clone(), backup)
        .await
        .unwrap();
    Running::start(&config)
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_node_with_deleted_files_warns_acknowledges_nothing_and_can_be_backed_up() {
    if !support::program::in_own_process(256) {
        return;
    }
    let log = listen_everywhere(Level::WARN);
    let has_warned_of = |folder: &Path| {
        let path = fs::canonicalize(folder).unwrap().join("local.node");
        log.count(&format!(
            "the files of the running log were deleted: {}",
            path.display()
        )) > 0
    };
    let intact = Folder::new();
    let (control, first_backup) = (Running::start(&alone(&intact)), intact.join("backup"));
    control.bank.write(deposit(1)).await.unwrap();
    control.bank.backup(&first_backup).await.unwrap();

    let trials = ACCIDENTS.iter().map(async |accident| {
        let (old, new) = (Folder::new(), Folder::new());
        // A restored node has a snapshot from the start.
        let node = restored(&old, &first_backup).await;
        assert_eq!(node.bank.write(deposit(1)).await, Ok(2));
        accident(&old.join("local.node")).unwrap();
        until_async(PATIENCE, async || has_warned_of(&old)).await;
        let impatient = node.bank.with_timeout(crate::ms(2_000));
        impatient.write(deposit(1)).await.unwrap_err();
        node.bank.backup_stale(old.join("backup")).await.unwrap();
        node.stop().await;

        let node = restored(&new, &old.join("backup")).await;
        assert_eq!(node.bank.read(Bank::total).await, Ok(2));
        node.stop().await;
    });
    join_all(trials).await;
    assert!(!has_warned_of(&intact));
    control.stop().await;
}

#[tokio::test]
async fn a_node_writes_a_deleted_snapshot_again_and_resumes_when_its_directory_is_back() {
    if !support::program::in_own_process(256) {
        return;
    }
    let (log, folder) = (listen_everywhere(Level::WARN), Folder::new());
    let (directory, aside) = (folder.join("local.node"), folder.join("aside"));
    let node = Running::start(&alone(&folder));
    node.bank.write(deposit(1)).await.unwrap();
    node.stop().await;
    // The stop has stored a snapshot, so the node takes no other one while it is idle.
    for total in [1, 2] {
        let node = Running::start(&alone(&folder));
        assert_eq!(node.bank.read(Bank::total).await, Ok(total));
        snapshots(&directory)
            .iter()
            .try_for_each(fs::remove_file)
            .unwrap();
        if total == 1 {
            until_async(PATIENCE, async || log.count("has written it again") == 1).await;
        }
        assert_eq!(node.bank.write(deposit(1)).await, Ok(total + 1));
        node.task.abort();
        node.task.await.unwrap_err();
    }

    let node = Running::start(&alone(&folder));
    assert_eq!(node.bank.read(Bank::total).await, Ok(3));
    fs::rename(&directory, &aside).unwrap();
    let put_back = async {
        until_async(PATIENCE, async || log.count("the log store has failed") > 0).await;
        fs::rename(&aside, &directory).unwrap();
    };
    assert_eq!(tokio::join!(node.bank.write(deposit(1)), put_back).0, Ok(4));
    node.stop().await;
}
