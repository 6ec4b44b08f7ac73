//! The files of a running node are deleted.

use std::fs;
use std::io;
use std::path::Path;

use futures::future::join_all;
use streamraft::replicated::Replicated;
use support::folder::Folder;
use support::traces::listen_everywhere;
use support::until_async;
use tracing::Level;

use super::nodes::{PATIENCE, Running, alone};
use super::{Bank, deposit};

const ACCIDENTS: [fn(&Path) -> io::Result<()>; 7] = [
    |log| fs::remove_dir_all(log),
    |log| fs::rename(log, log.with_extension("old")),
    |log| fs::remove_file(log.join("log")),
    |log| fs::remove_file(log.join("journal")),
    |log| fs::remove_file(log.join("flushed")),
    |log| {
        fs::copy(log.join("log"), log.join("copy"))?;
        fs::rename(log.join("copy"), log.join("log"))
    },
    |log| {
        let files = fs::read_dir(log)?.flatten();
        let mut snapshots =
            files.filter(|it| it.file_name().to_string_lossy().starts_with("snapshot-"));
        snapshots.try_for_each(|it| fs::remove_file(it.path()))
    },
];

async fn restored(folder: &Path, backup: &Path) -> Running {
    let config = alone(folder);
    Replicated::<Bank>::restore(config.clone(), backup)
        .await
        .unwrap();
    Running::start(&config)
}

#[tokio::test]
async fn even_an_idle_node_warns_of_deleted_files_and_a_backup_saves_its_state() {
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
        assert_eq!(node.bank.write(deposit(1)).await, Ok(3));
        node.bank.backup(old.join("backup")).await.unwrap();
        node.stop().await;

        let node = restored(&new, &old.join("backup")).await;
        assert_eq!(node.bank.read(Bank::total).await, Ok(3));
        node.stop().await;
    });
    join_all(trials).await;
    assert!(!has_warned_of(&intact));
    control.stop().await;
}
