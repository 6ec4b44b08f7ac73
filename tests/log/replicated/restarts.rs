//! The state of a node that restarts without a leader, and the length of the log that it has to replay.

use std::collections::BTreeSet;
use std::fs;

use streamraft::raft::LogLimits;
use streamraft::replicated::ReplicatedHandle;
use support::folder::Folder;
use support::traces::listen;

use super::nodes::{PATIENCE, Running, cluster, stop_all};
use super::{Bank, Command, deposit, pad, restart, three};
use crate::ms;
use crate::node::Group;

fn crash(group: &mut Group, id: u64) -> ReplicatedHandle<Bank> {
    let store = group.nodes.remove(&id).unwrap().into_store();
    restart(group, id, store)
}

#[tokio::test(start_paused = true)]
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

#[tokio::test(start_paused = true)]
async fn a_stored_commit_index_does_not_apply_to_the_log_of_a_recovered_cluster() {
    for reads_first in [false, true] {
        let (mut group, [old, _, survivor], [first, _, bank]) =
            three::<Bank>(LogLimits::default()).await;
        // The first write causes a snapshot, which must not hold a lost write.
        group.until(first.write(pad(1))).await.unwrap();
        group.run(ms(100)).await;
        group.deaf = Some(survivor);
        for _ in 0..20 {
            group.until(first.write(deposit(100))).await.unwrap();
        }
        group.run(ms(1_000)).await;
        let store = group.nodes.remove(&old).unwrap().into_store();
        group.nodes.retain(|it, _| *it == survivor);
        group.deaf = Some(old);
        let node = group.nodes.get_mut(&survivor).unwrap();
        node.force_nodes([survivor]).unwrap();
        node.set_nodes([survivor, old]).unwrap();
        assert_eq!(group.until(bank.write(deposit(1))).await, Ok(1));

        let mut returned = restart::<Bank>(&mut group, old, store);
        if reads_first {
            assert_eq!(
                group.until(returned.read_stale(Bank::total)).await,
                Ok(2_000)
            );
            group.deaf = None;
            // Its state has the lost writes, so it exits, but only once.
            group.until(returned.ended()).await;
            let store = group.stores.remove(&old).unwrap();
            returned = restart(&mut group, old, store);
            assert!(group.until(returned.read_stale(Bank::total)).await.unwrap() <= 1);
        }
        group.deaf = None;
        assert_eq!(group.until(returned.write(deposit(1))).await, Ok(2));
        assert_eq!(group.until(returned.read_stale(Bank::total)).await, Ok(2));

        // The new index replaces the old one, although it is lower.
        group.nodes.remove(&survivor);
        group.run(ms(1_000)).await;
        let returned = crash(&mut group, old);
        assert_eq!(group.until(returned.read_stale(Bank::total)).await, Ok(2));
    }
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
async fn nodes_take_snapshots_at_different_entries_within_five_times_their_size() {
    // A larger state would be checked on another thread, for which virtual time does not wait.
    const STEP: usize = 13_000;
    streamraft::Replica::begin_simulation(1, std::time::UNIX_EPOCH + ms(1_800_000_000_000));
    let (mut group, ids, [bank, ..]) = three::<Bank>(LogLimits::default()).await;
    let note = Command::Note("x".repeat(20 * STEP));
    group.until(bank.write(note)).await.unwrap();
    let mut taken = ids.map(|_| BTreeSet::new());
    for _ in 0..420 {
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
    assert!(taken[0] != taken[1] || taken[1] != taken[2], "{taken:?}");
    for taken in taken {
        let mut gaps = taken.iter().skip(1).zip(&taken).map(|(to, from)| to - from);
        assert!(
            taken.len() > 3 && gaps.all(|it| (80..=102).contains(&it)),
            "{taken:?}"
        );
    }
}
