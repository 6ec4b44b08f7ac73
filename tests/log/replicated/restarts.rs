//! The state of a node that restarts without a leader, and the length of the log that it has to replay.

mod replays;
mod saves;

use std::collections::BTreeSet;
use std::fs;

use streamraft::raft::{LogLimits, LogStore};
use streamraft::replicated::{ReplicatedHandle, RequestError};
use support::folder::Folder;
use support::traces::listen;

use super::nodes::{PATIENCE, Running, cluster, stop_all};
use super::upgrades::NewBank;
use super::{Bank, Command, deposit, pad, restart, short_log, start, three};
use crate::ms;
use crate::node::{Group, Troubled};

fn crash(group: &mut Group, id: u64) -> ReplicatedHandle<Bank> {
    let store = group.nodes.remove(&id).unwrap().into_store();
    restart(group, id, store)
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_survivor_replays_what_was_committed_and_nothing_else() {
    for (role, is_stopped) in [(0, false), (0, true), (1, false), (1, true)] {
        let (mut group, ids, banks) = three::<Bank>(LogLimits::default()).await;
        let (id, bank) = (ids[role], &banks[role]);
        for _ in 0..600 {
            group.until(bank.write(deposit(1))).await.unwrap();
        }
        group.nodes.retain(|it, _| *it == id);
        if is_stopped {
            group.nodes.get_mut(&id).unwrap().stop();
            group.until(bank.ended()).await;
            let store = group.stores.remove(&id).unwrap();
            restart::<Bank>(&mut group, id, store);
        } else {
            let impatient = bank.with_timeout(ms(999));
            group.until(impatient.write(deposit(1))).await.unwrap_err();
            crash(&mut group, id);
        }
        // A run without a stale read must not lower the stored index.
        group.run(ms(2_000)).await;
        let (bank, began) = (crash(&mut group, id), tokio::time::Instant::now());
        assert_eq!(group.until(bank.read_stale(Bank::total)).await, Ok(600));
        assert_eq!(began.elapsed(), ms(0));
    }
}

/// A cluster that was recovered with a total of 1, and the store of a deaf old member with a total of 2,000.
async fn recovered(limits: LogLimits) -> (Group, u64, ReplicatedHandle<Bank>, Troubled) {
    let (mut group, [old, _, survivor], [first, _, bank]) = three::<Bank>(limits).await;
    // The first write causes a snapshot, which must not hold a lost write.
    group.until(first.write(pad(1))).await.unwrap();
    group.run(ms(100)).await;
    group.deaf = Some(survivor);
    group.nodes[&old]
        .store()
        .trouble
        .borrow_mut()
        .loses_snapshots = true;
    for _ in 0..20 {
        group.until(first.write(deposit(100))).await.unwrap();
        group.until(first.write(pad(0))).await.unwrap();
    }
    group.run(ms(1_000)).await;
    let store = group.nodes.remove(&old).unwrap().store().shared();
    group.nodes.retain(|it, _| *it == survivor);
    group.deaf = Some(old);
    let node = group.nodes.get_mut(&survivor).unwrap();
    node.force_nodes([survivor]).unwrap();
    node.set_nodes([survivor, old]).unwrap();
    assert_eq!(group.until(bank.write(deposit(1))).await, Ok(1));
    (group, old, bank, store)
}

#[tokio::test(start_paused = true)]
async fn a_replay_ends_before_a_command_that_has_stopped_the_node() {
    let (mut group, [id, ..], [bank, ..]) = three::<Bank>(LogLimits::default()).await;
    group.until(bank.write(deposit(1))).await.unwrap();
    let batch = [deposit(1), Command::Panic].map(|it| bank.write(it));
    group.until(futures::future::join_all(batch)).await;
    group.until(bank.ended()).await;
    group.nodes.clear();
    let store = group.stores.remove(&id).unwrap();
    let bank = restart::<Bank>(&mut group, id, store);
    assert_eq!(group.until(bank.read_stale(Bank::total)).await, Ok(2));
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_node_that_has_the_last_copy_of_committed_writes_ends_and_keeps_them() {
    // The new log is shorter or longer than the old one, or begins with a snapshot before the old one's end.
    let cases = [(0, 0), (60, 0), (10, 200_000)];
    let cases = [LogLimits::default(), short_log()].map(|limits| cases.map(|it| (limits, it)));
    for (limits, (writes, len)) in cases.concat() {
        let (mut group, old, bank, mut store) = recovered(limits).await;
        let last = store.recovered().last;
        for _ in 0..writes {
            group.until(bank.write(pad(len))).await.unwrap();
        }
        let returned = restart::<Bank>(&mut group, old, store);
        group.deaf = None;
        let read = group.until(returned.read(Bank::total)).await;
        assert_eq!(read, Err(RequestError::Stopped));
        let error = group.failures[0].1.to_string();
        assert!(
            error.contains("the only copy of acknowledged writes"),
            "{error}"
        );
        assert_eq!(group.until(bank.write(deposit(1))).await, Ok(2));

        group.nodes.clear();
        let store = group.stores.remove(&old).unwrap();
        let alone = restart::<Bank>(&mut group, old, store);
        group.run(ms(10)).await;
        let (folder, (log, _guard)) = (Folder::new(), listen(tracing::Level::WARN));
        alone.backup_stale(folder.join("backup")).await.unwrap();
        assert_eq!(
            log.count(&format!("lacks all writes after entry {last},")),
            1
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_is_not_older_than_the_snapshot_of_a_node_that_applies_its_whole_log() {
    let mut group = Group::new(1, LogLimits::default().message(54_000));
    let bank = start::<Bank>(&mut group, 1);
    for command in (0..20).flat_map(|_| [deposit(1), pad(53_000)]) {
        group.until(bank.write(command)).await.unwrap();
    }
    group.run(ms(10)).await;
    // The entries are still in memory, so a new state machine does not begin with the snapshot.
    let bank = start::<Bank>(&mut group, 1);
    assert_eq!(group.until(bank.read_stale(Bank::total)).await, Ok(20));
}

#[tokio::test(start_paused = true)]
async fn a_replay_completes_while_the_node_holds_requests() {
    let (mut group, [leader, ..], [bank, ..]) = three::<Bank>(LogLimits::default()).await;
    group.until(bank.write(deposit(1))).await.unwrap();
    group.run(ms(300)).await;
    // The first leader holds requests while it asks whether the other members allow its rules.
    let bank = start::<NewBank>(&mut group, leader).with_timeout(ms(10));
    assert_eq!(group.until(bank.read_stale(|_| ())).await, Ok(()));
    group.until(bank.read(|_| ())).await.unwrap_err();
}

#[tokio::test]
async fn a_missing_damaged_or_foreign_commit_file_only_causes_a_warning() {
    if !support::program::in_own_process(256) {
        return;
    }
    let folder = Folder::new();
    let (configs, _ports) = cluster(&folder);
    let nodes = configs.each_ref().map(Running::start);
    nodes[0].bank.write(pad(1)).await.unwrap();
    support::until_async(PATIENCE, async || {
        let mut files = fs::read_dir(folder.join("a.node")).unwrap().flatten();
        files.any(|it| it.file_name().to_string_lossy().starts_with("snapshot-"))
    })
    .await;
    for _ in 0..5 {
        nodes[0].bank.write(deposit(1)).await.unwrap();
    }
    nodes[1].bank.read(Bank::total).await.unwrap();
    stop_all(nodes).await;
    let file = folder.join("a.node/commit");
    let [intact, foreign] = [&file, &folder.join("b.node/commit")].map(|it| fs::read(it).unwrap());
    let mut altered = intact.clone();
    altered[8] -= 1;
    let contents = [
        None,
        Some(&intact[..9]),
        Some(&altered),
        Some(&foreign),
        Some(&intact),
    ];
    for (number, content) in contents.into_iter().enumerate() {
        content
            .map_or_else(|| fs::remove_file(&file), |it| fs::write(&file, it))
            .unwrap();
        let (node, (log, _guard)) = (Running::start(&configs[0]), listen(tracing::Level::WARN));
        node.bank
            .backup_stale(folder.join(number.to_string()))
            .await
            .unwrap();
        let total = node.bank.read_stale(Bank::total).await.unwrap();
        assert_eq!(total, if content == Some(&intact) { 5 } else { 0 });
        assert!(total == 5 || log.count("more entries") == 1);
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn nodes_take_snapshots_at_different_entries_within_five_times_their_size() {
    // A larger state would be checked on another thread, for which virtual time does not wait.
    const STEP: usize = 13_000;
    streamraft::Replica::begin_simulation(1, std::time::UNIX_EPOCH + ms(1_800_000_000_000));
    let (mut group, ids, [mut bank, ..]) = three::<Bank>(LogLimits::default()).await;
    let note = Command::Note("x".repeat(20 * STEP));
    group.until(bank.write(note)).await.unwrap();
    let mut taken = ids.map(|_| BTreeSet::new());
    for step in 0..420 {
        if step == 70 {
            // All nodes load the same snapshot, and must still take the next one at different entries.
            [bank, _, _] = ids.map(|id| crash(&mut group, id));
        }
        group.until(bank.write(pad(STEP))).await.unwrap();
        group.run(ms(5)).await;
        for (id, taken) in ids.iter().zip(&mut taken) {
            let snapshot = group.nodes[id]
                .log()
                .snapshot()
                .filter(|it| it.len > STEP as u64);
            taken.extend(snapshot.map(|it| it.position.index));
        }
    }
    let taken = taken.map(Vec::from_iter);
    for at in [0, 1] {
        let [a, b, c] = taken.each_ref().map(|it| it[at + 1] - it[at]);
        assert!(a != b || b != c, "{taken:?}");
    }
    for taken in taken {
        let mut gaps = taken.iter().skip(1).zip(&taken).map(|(to, from)| to - from);
        assert!(
            taken.len() > 3 && gaps.all(|it| (80..=102).contains(&it)),
            "{taken:?}"
        );
    }
}

/// A known limit: such a snapshot looks like the one that any node gets after a long absence.
#[tokio::test(start_paused = true)]
async fn a_snapshot_beyond_the_last_copy_replaces_it() {
    let (mut group, old, bank, store) = recovered(short_log()).await;
    for _ in 0..60 {
        group.until(bank.write(pad(20_000))).await.unwrap();
    }
    let returned = restart::<Bank>(&mut group, old, store);
    group.deaf = None;
    assert_eq!(group.until(returned.read(Bank::total)).await, Ok(1));
}
