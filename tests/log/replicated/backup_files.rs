//! Which files a backup replaces, and what it says about itself.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, SystemTime};

use streamraft::ReplicaConfig;
use streamraft::replicated::{BackupInfo, Replicated};
use support::folder::Folder;
use support::sample::sample;

use super::nodes::{Running, alone, cluster, stop_all};
use super::{Bank, deposit, pad};

async fn restored(config: &ReplicaConfig, file: &Path) -> Running {
    let restore = Replicated::<Bank>::restore(config.clone(), file);
    restore.await.unwrap();
    Running::start(config)
}

async fn fill(node: &Running, deposits: u32) {
    for _ in 0..deposits {
        node.bank.write(deposit(1)).await.unwrap();
    }
}

async fn assert_refused(node: &Running, file: &Path, reason: &str) {
    let before = fs::read(file).unwrap();
    let error = node.bank.backup(file).await.unwrap_err();
    assert!(error.to_string().contains(reason), "{error}");
    assert_eq!(error.kind(), ErrorKind::AlreadyExists);
    assert_eq!(fs::read(file).unwrap(), before);
}

/// Turns a backup of `bank` into one of format 1, without a name.
fn downgrade(file: &Path) {
    let bytes = fs::read(file).unwrap();
    let start = bytes.windows(8).position(|it| it == b"SRSTATE1").unwrap();
    let mut old = [&bytes[..24], &bytes[start..bytes.len() - 4]].concat();
    old.extend(crc32fast::hash(&old).to_le_bytes());
    fs::write(file, old).unwrap();
}

#[tokio::test]
async fn an_emptied_cluster_replaces_no_backup_however_long_its_log_is() {
    if !support::program::in_own_process(256) {
        return;
    }
    let [volume, mount_point] = [Folder::new(), Folder::new()];
    let (real, file) = (Running::start(&alone(&volume)), volume.join("backup"));
    fill(&real, 2).await;
    real.bank.backup(&file).await.unwrap();
    // The first term of a cluster is the time of its node's start, in steps of 2 ms.
    tokio::time::sleep(Duration::from_millis(50)).await;
    let emptied = Running::start(&alone(&mount_point));
    fill(&emptied, 10).await;
    assert_refused(&emptied, &file, "founded separately").await;

    downgrade(&file);
    assert_refused(&emptied, &file, "founded separately").await;
    fill(&real, 1).await;
    real.bank.backup(&file).await.unwrap();
    assert!(BackupInfo::read(&file).unwrap().time.is_some());

    fs::write(&file, sample("store/named_backup.hex")).unwrap();
    assert_refused(&emptied, &file, "founded separately").await;
    stop_all([real, emptied]).await;
}

#[tokio::test]
async fn restored_and_imported_clusters_replace_earlier_backups_but_no_later_ones() {
    if !support::program::in_own_process(256) {
        return;
    }
    let [old, new, newer] = [(); 3].map(|()| Folder::new());
    let (first, file) = (Running::start(&alone(&old)), old.join("backup"));
    let (monday, tuesday) = (old.join("monday"), old.join("tuesday"));
    for file in [&monday, &tuesday, &file] {
        fill(&first, 5).await;
        first.bank.backup(file).await.unwrap();
    }
    let second = restored(&alone(&new), &tuesday).await;
    assert_refused(&second, &file, "a later backup").await;
    second.bank.backup(&tuesday).await.unwrap();
    fill(&second, 10).await;
    assert_refused(&second, &file, "restored from another backup").await;
    fs::remove_file(&file).unwrap();
    second.bank.backup(&file).await.unwrap();
    fill(&first, 30).await;
    assert_refused(&first, &file, "a later backup").await;
    let third = restored(&alone(&newer), &file).await;
    third.bank.backup(&monday).await.unwrap();

    // Staging gets a new copy every night, which lacks the entries of the previous one.
    for source in [&tuesday, &file] {
        let folder = Folder::new();
        let config = ReplicaConfig::new("staging", [""; 0], &*folder);
        let import = Replicated::<Bank>::import(config.clone(), "bank", source);
        import.await.unwrap();
        let copy = Running::start(&config);
        fill(&copy, 1).await;
        match old.join("staging") {
            file if file.exists() => {
                assert_refused(&copy, &file, "restored from another backup").await;
            }
            file => copy.bank.backup(file).await.unwrap(),
        }
        copy.stop().await;
    }
    stop_all([first, second, third]).await;
}

#[tokio::test]
async fn a_new_disk_of_a_restored_cluster_knows_its_founding() {
    if !support::program::in_own_process(256) {
        return;
    }
    let [old, new] = [Folder::new(), Folder::new()];
    let (source, file) = (Running::start(&alone(&old)), old.join("backup"));
    fill(&source, 1).await;
    source.bank.backup(&file).await.unwrap();
    let (configs, _ports) = cluster(&new);
    let a = restored(&configs[0], &file).await;
    let [b, c] = [&configs[1], &configs[2]].map(Running::start);
    fill(&c, 1).await;
    c.bank.backup(&file).await.unwrap();
    stop_all([a, b, c, source]).await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_compacted_log_still_recognizes_its_backup_without_an_id() {
    if !support::program::in_own_process(256) {
        return;
    }
    for is_restored in [false, true] {
        let folder = Folder::new();
        let file = folder.join("backup");
        let node = if is_restored {
            fs::write(&file, sample("store/named_backup.hex")).unwrap();
            restored(&alone(&folder), &file).await
        } else {
            let node = Running::start(&alone(&folder));
            fill(&node, 1).await;
            node.bank.backup(&file).await.unwrap();
            downgrade(&file);
            node.stop().await;
            Running::start(&alone(&folder))
        };
        // The header shows the term of the last entry that was purged.
        let (probe, term) = (
            folder.join("probe"),
            fs::read(&file).unwrap()[8..16].to_vec(),
        );
        for round in 0.. {
            node.bank.write(pad(900_000)).await.unwrap();
            node.bank.backup(&probe).await.unwrap();
            let purged = fs::read(&probe).unwrap()[64..72].to_vec();
            if purged != [0; 8] && purged != term {
                break;
            }
            assert!(round < 500, "the log is not compacted");
        }
        node.bank.backup(&file).await.unwrap();
        node.stop().await;
    }
}

#[tokio::test]
async fn a_file_that_is_no_backup_is_replaced_only_if_it_is_empty() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let (node, file) = (Running::start(&alone(&folder)), folder.join("backup"));
    fill(&node, 1).await;
    fs::write(&file, "").unwrap();
    node.bank.backup_stale(&file).await.unwrap();
    let whole = fs::read(&file).unwrap();
    let mut newer = whole.clone();
    newer[31] += 1;
    for (content, reason) in [
        (&b"my notes about the bank"[..], "it is not a backup"),
        (b"notes", "it is not a backup"),
        (&whole[..50], "truncated or damaged"),
        (&newer, "a newer release"),
    ] {
        fs::write(&file, content).unwrap();
        assert_refused(&node, &file, reason).await;
    }
    for content in [&[][..], &whole[..whole.len() - 9]] {
        fs::write(&file, content).unwrap();
        node.bank.backup(&file).await.unwrap();
    }
    node.stop().await;
}

#[tokio::test]
async fn a_backup_of_any_format_is_described_and_checked() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let (node, file) = (Running::start(&alone(&folder)), folder.join("backup"));
    let began = SystemTime::now() - Duration::from_secs(1);
    fill(&node, 1).await;
    node.bank.backup(&file).await.unwrap();
    node.bank.backup_stale(folder.join("stale")).await.unwrap();
    node.stop().await;
    for (name, is_stale) in [("backup", false), ("stale", true)] {
        let info = BackupInfo::read(folder.join(name)).unwrap();
        assert_eq!((info.is_stale, info.rules), (Some(is_stale), 1));
    }
    let time = BackupInfo::read(&file).unwrap().time.unwrap();
    assert!((began..=SystemTime::now()).contains(&time));

    for (name, service, has_time) in [
        ("store/replicated_backup.hex", None, false),
        ("store/named_backup.hex", Some("bank"), false),
        ("store/backup_with_header.hex", Some("bank"), true),
    ] {
        let whole = sample(name);
        fs::write(&file, &whole).unwrap();
        let info = BackupInfo::read(&file).unwrap();
        assert_eq!(
            (info.service.as_deref(), info.time.is_some(), info.size),
            (service, has_time, whole.len() as u64)
        );
        assert_eq!((info.is_stale, info.rules), (None, 1));
        assert_eq!(info.index.to_le_bytes(), whole[16..24]);
        for at in 0..whole.len() {
            let mut altered = whole.clone();
            altered[at] ^= 0x80;
            for damaged in [&whole[..at], &altered, &[&whole, &whole[..=at]].concat()] {
                fs::write(&file, damaged).unwrap();
                let error = BackupInfo::read(&file).unwrap_err();
                assert_eq!(error.kind(), ErrorKind::InvalidData, "{name} {at}: {error}");
            }
        }
    }
}
