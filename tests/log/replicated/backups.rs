//! Backups, and the clusters that are restored from them.

use std::fs;
use std::path::Path;

use streamraft::ReplicaConfig;
use streamraft::raft::{LogLimits, Raft};
use streamraft::replicated::{BackupInfo, Replicated, RequestError};
use support::folder::Folder;
use support::sample::{assert_sample, sample};

use super::nodes::{PATIENCE, Running, alone, cluster, stop_all};
use super::{Bank, Command, deposit, pad, short_log, start, three};
use crate::ms;
use crate::node::{Group, config};

fn cluster_id(node: &Running) -> u32 {
    node.leadership.state().hard_state().membership().cluster_id
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_restored_cluster_has_the_backup_a_new_id_and_higher_terms() {
    if !support::program::in_own_process(256) {
        return;
    }
    let [old, new] = [Folder::new(), Folder::new()];
    let (configs, _ports) = cluster(&old);
    let (file, nodes) = (old.join("backup"), configs.each_ref().map(Running::start));
    for _ in 0..3 {
        nodes[0]
            .bank
            .write(Command::Note("x".repeat(900_000)))
            .await
            .unwrap();
    }
    nodes[0].bank.write(deposit(5)).await.unwrap();
    nodes[1].bank.backup(&file).await.unwrap();
    nodes[0].bank.write(deposit(100)).await.unwrap();
    let (id, term) = (cluster_id(&nodes[0]), nodes[0].leadership.state().term());
    stop_all(nodes).await;

    let (configs, _ports) = cluster(&new);
    for config in &configs {
        Replicated::<Bank>::restore(config.clone(), &file)
            .await
            .unwrap();
    }
    for total in [6, 7] {
        let nodes = configs.each_ref().map(Running::start);
        assert_eq!(nodes[0].bank.write(deposit(1)).await, Ok(total));
        assert_eq!(nodes[2].bank.read(|bank| bank.notes.len()).await, Ok(3));
        assert!(cluster_id(&nodes[0]) != id && nodes[0].leadership.state().term() > term);
        stop_all(nodes).await;
    }
}

#[tokio::test]
async fn a_node_that_was_restored_alone_does_not_join_a_running_cluster() {
    if !support::program::in_own_process(256) {
        return;
    }
    let [other, folder] = [Folder::new(), Folder::new()];
    let (file, source) = (other.join("backup"), Running::start(&alone(&other)));
    source.bank.write(deposit(5)).await.unwrap();
    source.bank.backup(&file).await.unwrap();
    let (configs, _ports) = cluster(&folder);
    let [a, b, c] = configs.each_ref().map(Running::start);
    c.bank.write(deposit(1)).await.unwrap();
    c.stop().await;
    fs::remove_dir_all(folder.join("c.node")).unwrap();
    Replicated::<Bank>::restore(configs[2].clone(), &file)
        .await
        .unwrap();
    for _ in 0..2 {
        let error = Running::start(&configs[2]).task.await.unwrap().unwrap_err();
        assert!(
            error.to_string().contains("restored from a backup"),
            "{error}"
        );
    }
    assert_eq!(a.bank.read(Bank::total).await, Ok(1));
    stop_all([a, b, source]).await;
}

#[tokio::test]
async fn nodes_that_have_restored_different_backups_found_no_cluster_but_empty_ones_follow() {
    if !support::program::in_own_process(256) {
        return;
    }
    let [other, folder] = [Folder::new(), Folder::new()];
    let (files, source) = (
        ["before", "after"].map(|it| other.join(it)),
        Running::start(&alone(&other)),
    );
    for file in &files {
        source.bank.write(deposit(5)).await.unwrap();
        source.bank.backup(file).await.unwrap();
    }
    let (configs, _ports) = cluster(&folder);
    for (config, file) in configs.iter().zip([0, 0, 1]) {
        Replicated::<Bank>::restore(config.clone(), &files[file])
            .await
            .unwrap();
    }
    let mut nodes = Vec::from(configs.each_ref().map(Running::start));
    let ended = futures::future::select_all(nodes.iter_mut().map(|it| &mut it.task));
    let (error, at, _) = tokio::time::timeout(PATIENCE, ended).await.unwrap();
    let error = error.unwrap().unwrap_err().to_string();
    for file in &files {
        let index = BackupInfo::read(file).unwrap().index;
        assert!(error.contains(&format!("index {index} ")), "{error}");
    }
    nodes.remove(at);
    for node in nodes {
        assert!(!node.bank.is_caught_up());
        node.task.abort();
    }

    let folder = Folder::new();
    let (configs, _ports) = cluster(&folder);
    Replicated::<Bank>::restore(configs[0].clone(), &files[0])
        .await
        .unwrap();
    let nodes = configs.each_ref().map(Running::start);
    assert_eq!(nodes[2].bank.read(Bank::total).await, Ok(5));
    stop_all(nodes.into_iter().chain([source])).await;
}

#[cfg(unix)]
#[tokio::test]
async fn a_restore_refuses_an_endless_file_by_its_first_bytes() {
    let error = Replicated::<Bank>::restore(alone(&Folder::new()), "/dev/zero").await;
    assert!(
        error
            .unwrap_err()
            .to_string()
            .contains("it is not a backup")
    );
}

#[tokio::test]
async fn a_restore_overwrites_no_log_and_takes_no_damaged_file() {
    if !support::program::in_own_process(256) {
        return;
    }
    let [used, empty] = [Folder::new(), Folder::new()];
    let (file, node) = (used.join("backup"), Running::start(&alone(&used)));
    node.bank.write(deposit(5)).await.unwrap();
    node.bank.backup(&file).await.unwrap();
    let missing = used.join("missing/backup");
    let error = node.bank.backup(&missing).await.unwrap_err().to_string();
    assert!(error.contains(missing.to_str().unwrap()), "{error}");
    node.stop().await;
    let error = Replicated::<Bank>::restore(alone(&used), &file)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("already holds a log"), "{error}");

    let whole = fs::read(&file).unwrap();
    for at in 0..whole.len() {
        let mut altered = whole.clone();
        altered[at] ^= 1;
        for damaged in [&whole[..at], &altered] {
            fs::write(&file, damaged).unwrap();
            assert!(
                Replicated::<Bank>::restore(alone(&empty), &file)
                    .await
                    .is_err()
            );
        }
    }
    let node = Running::start(&alone(&empty));
    assert_eq!(node.bank.read(Bank::total).await, Ok(0));
    fs::remove_file(&file).unwrap();
    node.bank.backup(&file).await.unwrap();
    node.stop().await;
    fs::remove_dir_all(empty.join("local.node")).unwrap();
    Replicated::<Bank>::restore(alone(&empty), &file)
        .await
        .unwrap();
}

#[tokio::test]
async fn only_a_confirmed_backup_that_may_write_removes_parts_and_only_abandoned_ones() {
    if !support::program::in_own_process(256) {
        return;
    }
    let [data, folder] = [Folder::new(), Folder::new()];
    let node = Running::start(&alone(&data));
    let bank = &node.bank;
    bank.write(deposit(1)).await.unwrap();
    let abandoned = folder.join("streamraft-00000000000000aa.part");
    let running = folder.join("streamraft-00000000000000bb.part");
    let of_older_release = folder.join("backup.00000000000000cc.part");
    let directory = folder.join("streamraft-00000000000000dd.part");
    for file in [&abandoned, &running, &of_older_release] {
        fs::write(file, "part").unwrap();
    }
    fs::create_dir(&directory).unwrap();
    let lock = fs::File::options().write(true).open(&running).unwrap();
    lock.lock().unwrap();

    bank.backup_stale(folder.join("stale")).await.unwrap();
    bank.backup(&directory).await.unwrap_err();
    assert!(abandoned.exists());
    bank.backup(folder.join("backup")).await.unwrap();
    assert!(!abandoned.exists());
    assert!(running.exists() && of_older_release.exists() && directory.exists());
    assert_eq!(fs::read_dir(&*folder).unwrap().count(), 5);
    node.stop().await;
}

/// The samples hold a snapshot with its sessions, so they also fix those formats.
#[tokio::test]
async fn a_stored_backup_still_restores() {
    if !support::program::in_own_process(256) {
        return;
    }
    for (name, is_named) in [
        ("store/replicated_backup.hex", false),
        ("store/named_backup.hex", true),
        ("store/backup_with_header.hex", true),
        ("store/backup_with_label.hex", true),
    ] {
        let [old, new, other] = [(); 3].map(|()| Folder::new());
        let file = old.join("backup");
        if !support::sample::folder().join(name).exists() {
            fs::write(&file, sample("store/backup_with_header.hex")).unwrap();
            Replicated::<Bank>::restore(alone(&old), &file)
                .await
                .unwrap();
            let node = Running::start(&alone(&old));
            node.bank.backup(&file).await.unwrap();
            assert_sample(name, &fs::read(&file).unwrap());
        }
        fs::write(&file, sample(name)).unwrap();
        let is_stale = BackupInfo::read(&file).unwrap().is_stale;
        assert_eq!(is_stale, name.contains("label").then_some(false));
        let elsewhere = Replicated::<Bank>::restore(staging(&other), &file).await;
        assert_eq!(elsewhere.is_err(), is_named, "{name}");
        Replicated::<Bank>::restore(alone(&new), &file)
            .await
            .unwrap();
        let node = Running::start(&alone(&new));
        assert_eq!(node.bank.write(deposit(1)).await, Ok(6));
        node.bank.backup(&file).await.unwrap();
        node.stop().await;
    }
}

fn staging(data_dir: &Path) -> ReplicaConfig {
    ReplicaConfig::new("staging", [""; 0], data_dir).new_cluster("always")
}

#[tokio::test]
async fn another_services_backup_is_restored_only_by_name_and_is_never_replaced() {
    if !support::program::in_own_process(256) {
        return;
    }
    let [old, new, again] = [(); 3].map(|()| Folder::new());
    let (bank, file) = (Running::start(&alone(&old)), old.join("backup"));
    bank.bank.write(deposit(5)).await.unwrap();
    bank.bank.backup(&file).await.unwrap();
    let refused = [
        Replicated::<Bank>::restore(staging(&new), &file).await,
        Replicated::<Bank>::import(staging(&new), "shop", &file).await,
    ];
    for error in refused.map(|it| it.unwrap_err().to_string()) {
        assert!(
            error.contains("a backup of the service \"bank\""),
            "{error}"
        );
    }
    Replicated::<Bank>::import(staging(&new), " bank\n", &file)
        .await
        .unwrap();
    let copy = Running::start(&staging(&new));
    assert_eq!(copy.bank.write(deposit(1)).await, Ok(6));

    let before = fs::read(&file).unwrap();
    let error = copy.bank.backup(&file).await.unwrap_err().to_string();
    assert!(
        error.contains("a backup of the service \"bank\""),
        "{error}"
    );
    assert!(error.ends_with("its own file"), "{error}");
    assert_eq!(fs::read(&file).unwrap(), before);
    bank.bank.backup(&file).await.unwrap();

    // The copy writes its own name.
    fs::remove_file(&file).unwrap();
    copy.bank.backup(&file).await.unwrap();
    Replicated::<Bank>::restore(staging(&again), &file)
        .await
        .unwrap();
    stop_all([bank, copy]).await;
}

#[tokio::test]
async fn a_survivor_without_a_majority_writes_a_stale_backup_that_restores() {
    if !support::program::in_own_process(256) {
        return;
    }
    let [old, new] = [Folder::new(), Folder::new()];
    let (file, (configs, _ports)) = (old.join("backup"), cluster(&old));
    let [a, b, survivor] = configs.each_ref().map(Running::start);
    survivor.bank.write(deposit(5)).await.unwrap();
    stop_all([a, b]).await;
    survivor.bank.backup_stale(&file).await.unwrap();
    survivor.stop().await;

    Replicated::<Bank>::restore(alone(&new), &file)
        .await
        .unwrap();
    let node = Running::start(&alone(&new));
    assert_eq!(node.bank.write(deposit(1)).await, Ok(6));
    node.stop().await;
}

/// The node may load the snapshot itself, or apply the entries that it still has from before the snapshot.
#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_restarted_survivor_whose_store_keeps_no_commit_index_has_its_last_snapshot() {
    for limits in [LogLimits::default(), short_log()] {
        let (mut group, [_, id, _], [_, bank, _]) = three::<Bank>(limits).await;
        group.nodes[&id].store().trouble.borrow_mut().ignores_commit = true;
        for command in (0..600)
            .map(|_| deposit(1))
            .chain([pad(600_000), pad(600_000)])
        {
            group.until(bank.write(command)).await.unwrap();
            group.run(ms(10)).await;
        }
        group.until(bank.write(deposit(1))).await.unwrap();
        group.nodes.retain(|it, _| *it == id);
        let confirmed = group.until(bank.read(Bank::total)).await;
        assert!(matches!(confirmed, Err(RequestError::Unavailable(_))));
        assert_eq!(bank.read_stale(Bank::total).await, Ok(601));

        let store = group.nodes.remove(&id).unwrap().into_store();
        group
            .nodes
            .insert(id, Raft::new(config(id, 3), limits, store).unwrap());
        let bank = start::<Bank>(&mut group, id);
        assert_eq!(group.until(bank.read_stale(Bank::total)).await, Ok(600));
        let (folder, (log, _guard)) =
            (Folder::new(), support::traces::listen(tracing::Level::WARN));
        bank.backup_stale(folder.join("backup")).await.unwrap();
        assert_eq!(log.count("lacks all writes after entry"), 1);
        assert_eq!(log.count("log has 1 more entries"), 1);
        let error = bank.backup_stale(folder.join("backup")).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::AlreadyExists);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_an_empty_disk_does_not_replace_a_backup_by_an_empty_state() {
    let (folder, mut group) = (Folder::new(), Group::new(3, LogLimits::default()));
    group.nodes.retain(|id, _| *id == 1);
    let (file, bank) = (folder.join("backup"), start::<Bank>(&mut group, 1));
    fs::write(&file, "good").unwrap();
    let error = group.until(bank.backup_stale(&file)).await.unwrap_err();
    assert!(
        error.to_string().contains("has no complete state"),
        "{error}"
    );
    assert_eq!(fs::read_to_string(&file).unwrap(), "good");
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_before_the_first_write_waits_only_until_the_node_has_caught_up() {
    let mut group = Group::new(3, LogLimits::default());
    let banks = [1, 2, 3].map(|id| start::<Bank>(&mut group, id));
    for bank in &banks {
        let read = bank.read_stale(|it| (it.total(), bank.is_caught_up()));
        assert_eq!(group.until(read).await, Ok((0, true)));
    }
    group.nodes.retain(|id, _| *id == 2);
    group.run(ms(5_000)).await;
    let folder = Folder::new();
    banks[1].backup_stale(folder.join("backup")).await.unwrap();
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_new_directory_is_closed_to_other_users_and_an_existing_one_keeps_its_mode() {
    use std::os::unix::fs::PermissionsExt;

    if !support::program::in_own_process(256) {
        return;
    }
    for (umask, existing, expected) in [
        (0o022, Some(0o700), 0o700),
        (0o022, Some(0o755), 0o755),
        (0o022, None, 0o750),
        (0o002, None, 0o770),
        (0o077, None, 0o700),
    ] {
        rustix::process::umask(umask.into());
        for is_restored in [false, true] {
            let folder = Folder::new();
            let (directory, file) = (folder.join("local.node"), folder.join("backup"));
            if let Some(mode) = existing {
                fs::create_dir(&directory).unwrap();
                fs::set_permissions(&directory, fs::Permissions::from_mode(mode)).unwrap();
            }
            if is_restored {
                fs::write(&file, sample("store/replicated_backup.hex")).unwrap();
                Replicated::<Bank>::restore(alone(&folder), &file)
                    .await
                    .unwrap();
            } else {
                drop(Replicated::<Bank>::new(alone(&folder)).unwrap());
            }
            let mode = fs::metadata(&directory).unwrap().permissions().mode() & 0o777;
            assert_eq!(mode, expected, "umask {umask:o}, restored: {is_restored}");
        }
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_node_founds_no_cluster_beside_a_directory_that_is_closed_to_it() {
    use std::os::unix::fs::PermissionsExt;

    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    if !support::program::in_own_process(256) {
        return;
    }
    // Without its capabilities, root is bound by the mode too.
    let mut sets = capabilities(None).unwrap();
    sets.effective = CapabilitySet::empty();
    set_capabilities(None, sets).unwrap();
    let (folder, elsewhere) = (Folder::new(), Folder::new());
    let set_mode = |name: &str, mode| {
        fs::set_permissions(folder.join(name), fs::Permissions::from_mode(mode)).unwrap();
    };
    fs::write(folder.join("file.node"), "").unwrap();
    for name in ["empty.node", "lost+found"] {
        fs::create_dir(folder.join(name)).unwrap();
    }
    set_mode("lost+found", 0);
    let (running, file) = (alone(&folder).id("running"), elsewhere.join("backup"));
    let node = Running::start(&running);
    node.bank.write(deposit(1)).await.unwrap();
    node.bank.backup(&file).await.unwrap();
    node.stop().await;
    drop(Replicated::<Bank>::new(staging(&folder)).unwrap());

    let shop = ReplicaConfig::new("shop", [""; 0], &*folder).new_cluster("always");
    for (name, mode) in [("local.node", 0), ("local.node/log", 0), ("", 0o300)] {
        set_mode(name, mode);
        let refused = Replicated::<Bank>::new(shop.clone().id("new"));
        set_mode(name, 0o700);
        let error = refused.unwrap_err().to_string();
        assert!(error.contains("a data directory of its own"), "{error}");
        assert!(!folder.join("new.node").exists());
    }
    set_mode("local.node", 0);
    let error = Replicated::<Bank>::new(staging(&folder).new_cluster(""));
    let error = error.unwrap_err().to_string();
    assert!(error.contains("Permission denied"), "{error}");

    // A service that has data is not affected, and neither is its restore.
    for total in [2, 2] {
        let node = Running::start(&running);
        assert_eq!(node.bank.write(deposit(1)).await, Ok(total));
        node.stop().await;
        fs::remove_dir_all(folder.join("running.node")).unwrap();
        let restore = Replicated::<Bank>::restore(running.clone(), &file);
        restore.await.unwrap();
    }
    fs::remove_dir_all(folder.join("running.node")).unwrap();

    // A listed node exits instead of founding a cluster, but joins one that exists.
    let (configs, ports) = cluster(&elsewhere);
    let peers =
        (["a", "b", "c"].iter().zip(&ports)).map(|(id, it)| format!("{id}={}", it.address()));
    let beside = ReplicaConfig::new("bank", peers, &*folder).id("c");
    let beside = beside.peers_secret(super::nodes::PEERS_SECRET);
    let [a, b] = [&configs[0], &configs[1]].map(Running::start);
    let error = Running::start(&beside).task.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("local.node"), "{error}");
    let c = Running::start(&configs[2]);
    c.bank.write(deposit(1)).await.unwrap();
    support::until_async(PATIENCE, async || {
        [&a, &b, &c].iter().all(|it| it.bank.is_ready())
    })
    .await;
    c.stop().await;
    let c = Running::start(&beside);
    assert_eq!(c.bank.write(deposit(1)).await, Ok(2));
    set_mode("local.node", 0o700);
    set_mode("lost+found", 0o700);
    stop_all([a, b, c]).await;
}
