//! A full volume that holds nothing but the log, so nobody else can free space.

use std::fs;
use std::path::{Path, PathBuf};

use futures::StreamExt;
use streamraft::raft::{Client, CompactError, DiskLog, LogLimits, LogStore, LogStoreError, Raft};
use streamraft::{Config, LogPosition};
use support::program::name_of_test;
use support::{PATIENCE, until_async};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::disk::disks::{DISK, run_on_a_small_disk};
use crate::disk::tools::{CLUSTER, Store, batch, when_free};
use crate::ms;

fn open(folder: &Path) -> Raft<DiskLog<u64>, u64> {
    let log = when_free(|| DiskLog::open(folder, &1, CLUSTER)).unwrap();
    let config = Config::with_id(1, [1]).unwrap().cluster(CLUSTER);
    let config = config.election_timeout(ms(300)).heartbeat_interval(ms(30));
    Raft::new(config, LogLimits::default(), log).unwrap()
}

fn run(mut raft: Raft<DiskLog<u64>, u64>, tasks: &mut JoinSet<()>) -> Client<u64> {
    let client = raft.client();
    tasks.spawn(async move {
        while let Some(item) = raft.next().await {
            assert!(matches!(item, Ok(_) | Err(LogStoreError::Full(_))));
        }
    });
    client
}

/// A node whose commands add text. The empty command deletes everything.
fn notes(folder: &Path, tasks: &mut JoinSet<()>) -> Client<u64> {
    let mut raft = open(folder);
    let (_, applying) = raft.state_machine(String::new(), |text: &mut String, command| {
        match command {
            [] => text.clear(),
            more => text.push_str(str::from_utf8(more).unwrap()),
        }
        ""
    });
    tasks.spawn(applying);
    run(raft, tasks)
}

/// Tries a command of this size for at most this many seconds.
async fn command(client: &Client<u64>, len: usize, seconds: u64) -> bool {
    let attempt = async || {
        let mut session = client.session().await?;
        client.run(&session.request(vec![b'x'; len])).await
    };
    let until_done = async {
        while attempt().await.is_err() {
            sleep(ms(20)).await;
        }
    };
    timeout(ms(1_000 * seconds), until_done).await.is_ok()
}

fn size(path: PathBuf) -> u64 {
    fs::metadata(path).map_or(0, |file| file.len())
}

/// The size of the installed snapshot, and of an older one that is not removed yet.
fn snapshots(folder: &Path) -> u64 {
    let files = fs::read_dir(folder).unwrap().flatten();
    let files = files.filter(|file| file.file_name().to_string_lossy().starts_with("snapshot-"));
    files.map(|file| size(file.path())).sum()
}

#[tokio::test]
#[ignore = "run by `a_snapshot_that_does_not_fit_gives_its_room_back`"]
async fn child_process_writes_a_snapshot_that_does_not_fit() {
    let Some(folder) = std::env::var_os(DISK).map(PathBuf::from) else {
        return;
    };
    let mut tasks = JoinSet::new();
    let client = run(open(&folder), &mut tasks);
    // The second snapshot lacks room only for its last bytes.
    for is_close in [false, true] {
        until_async(PATIENCE, async || client.propose("x").await.is_ok()).await;
        let probe = folder.join("probe");
        fs::write(&probe, vec![0; 20 << 20]).unwrap_err();
        let len = size(probe.clone()) as usize + if is_close { 70_000 } else { 4 << 20 };
        fs::remove_file(probe).unwrap();
        let compacted = timeout(ms(60_000), client.compact(1, vec![7; len])).await;
        assert_eq!(compacted, Ok(Err(CompactError::Full)));
        assert_eq!(size(folder.join("snapshot.part")), 0);
    }
    until_async(PATIENCE, async || client.propose("x").await.is_ok()).await;
    assert_eq!(client.compact(1, "small").await, Ok(()));
    eprintln!("done");
}

#[test]
fn a_snapshot_that_does_not_fit_gives_its_room_back() {
    let child = "child_process_writes_a_snapshot_that_does_not_fit";
    run_on_a_small_disk(&name_of_test(module_path!(), child));
}

#[tokio::test]
#[ignore = "run by `clients_can_empty_a_full_volume`"]
async fn child_process_fills_its_volume_and_deletes_the_data() {
    let Some(folder) = std::env::var_os(DISK).map(PathBuf::from) else {
        return;
    };
    let reserve = || size(folder.join("reserve"));
    let mut tasks = JoinSet::new();
    let mut client = notes(&folder, &mut tasks);
    for writers_stop_in_time in [true, false] {
        while reserve() != 1 << 20 {
            assert!(command(&client, 100_000, 60).await);
        }
        if !writers_stop_in_time {
            while command(&client, 100_000, 2).await {}
            tasks.shutdown().await;
            client = notes(&folder, &mut tasks);
        }
        until_async(PATIENCE, async || {
            command(&client, 0, 60).await && snapshots(&folder) < 1 << 20
        })
        .await;
        tasks.shutdown().await;
        client = notes(&folder, &mut tasks);
        assert!(size(folder.join("log")) < 9 << 20);
        for _ in 0..20 {
            assert!(command(&client, 100_000, 60).await);
        }
        assert_eq!(reserve(), 2 << 20);
    }
    eprintln!("done");
}

#[test]
fn clients_can_empty_a_full_volume() {
    let child = "child_process_fills_its_volume_and_deletes_the_data";
    run_on_a_small_disk(&name_of_test(module_path!(), child));
}

#[test]
#[ignore = "run by `a_start_gives_back_the_room_of_purged_entries`"]
fn child_process_purges_all_but_the_last_pages() {
    let Some(folder) = std::env::var_os(DISK).map(PathBuf::from) else {
        return;
    };
    let mut store = Store::open(&folder);
    for index in 1..=90 {
        store.log.append(&batch(index, 1, &[vec![7; 100_000]]));
        store.flush();
    }
    store.log.purge(LogPosition::new(1, 87));
    store.flush();
    drop(store);
    assert_eq!(Store::open(&folder).log.recovered().last, 90);
    assert!(size(folder.join("log")) < 4 << 20);
    eprintln!("done");
}

#[test]
fn a_start_gives_back_the_room_of_purged_entries() {
    let child = "child_process_purges_all_but_the_last_pages";
    run_on_a_small_disk(&name_of_test(module_path!(), child));
}
