//! Snapshots arrive in parts. A snapshot is available once all parts are installed, and not before.

use std::fs;

use streamraft::LogPosition;
use streamraft::raft::{LogStore, LogStoreError, SnapshotPart, Write};

use crate::disk::tools::{NodeFolder, Store, batch, noise, parts, snapshot};

#[test]
fn an_incomplete_snapshot_is_gone_after_a_restart() {
    let folder = NodeFolder::new();
    let data = noise(200_000);
    let snapshot = snapshot(3, 50, &data);
    let mut store = Store::open(&folder);
    for part in parts(snapshot, &data, 30_000).into_iter().take(4) {
        store.log.write_snapshot(&part);
    }
    store.flush();
    assert_eq!(
        folder.names(),
        ["flushed", "journal", "log", "snapshot.part"]
    );
    assert!(store.try_read_snapshot(0, 10).is_err(), "not installed");
    drop(store);

    let mut store = Store::open(&folder);
    assert_eq!(store.log.recovered().snapshot, None);
    assert_eq!(folder.names(), ["flushed", "journal", "log"], "tidied up");
}

/// Something else truncates the file while the store writes it.
#[test]
fn a_snapshot_file_truncated_during_writing_is_detected() {
    let data = noise(200_000);
    let whole = snapshot(3, 50, &data);
    for cut in [0, 1, 90_000, 119_999] {
        let folder = NodeFolder::new();
        let mut store = Store::open(&folder);
        store.log.append(&batch(1, 1, &vec![b"entry".to_vec(); 10]));
        let parts = parts(whole, &data, 30_000);
        for part in &parts[..4] {
            store.log.write_snapshot(part);
        }
        store.flush();
        let file = fs::OpenOptions::new()
            .write(true)
            .open(folder.join("snapshot.part"))
            .unwrap();
        file.set_len(cut).unwrap();
        for part in &parts[4..] {
            store.log.write_snapshot(part);
        }
        store.log.install_snapshot(&whole);
        store.log.reset(whole.position);
        // The parts after the cut are written at their offsets. So the file is long enough, and has a hole.
        store.flush();
        let hole = cut / 65_536 * 65_536;
        let failure = store.try_read_snapshot(hole, 10).unwrap_err();
        assert!(matches!(failure, LogStoreError::Damaged(_)));
        assert!(
            failure.to_string().contains(&format!("bytes {hole} to")),
            "{failure}"
        );
        let (part, rest) = (1 << 20, 196_608);
        assert_eq!(
            store.try_read_snapshot(rest, part).unwrap(),
            data[rest as usize..]
        );

        // The file is truncated after its last part, before the snapshot is installed.
        let folder = NodeFolder::new();
        let mut store = Store::open(&folder);
        store.log.append(&batch(1, 1, &vec![b"entry".to_vec(); 10]));
        for part in &parts {
            store.log.write_snapshot(part);
        }
        store.flush();
        let file = fs::OpenOptions::new()
            .write(true)
            .open(folder.join("snapshot.part"))
            .unwrap();
        file.set_len(cut).unwrap();
        store.log.install_snapshot(&whole);
        store.log.reset(whole.position);
        let failure = store.try_flush().unwrap_err();
        assert!(matches!(failure, LogStoreError::Broken(_)));
        let text = failure.to_string();
        assert!(
            text.contains("snapshot.part")
                && text.contains(&format!(
                    "the file has {cut} bytes, but 200000 were written"
                )),
            "{text}"
        );
        drop(store);
        let recovered = Store::open(&folder).log.recovered();
        assert_eq!((recovered.last, recovered.snapshot), (10, None));
    }
}

#[test]
fn a_new_snapshot_replaces_the_old_one_and_the_log_continues() {
    let folder = NodeFolder::new();
    let mut store = Store::open(&folder);
    store.log.append(&batch(1, 1, &vec![vec![1; 100]; 50]));
    for (term, index, len) in [(1, 20, 70_000), (3, 60, 300_000)] {
        let data = noise(len);
        let snapshot = snapshot(term, index, &data);
        for part in parts(snapshot, &data, 65_000) {
            store.log.write_snapshot(&part);
            store.flush();
        }
        store.log.install_snapshot(&snapshot);
        let position = LogPosition::new(term, index);
        if index > 50 {
            store.log.reset(position);
        } else {
            store.log.purge(position);
        }
        store.flush();
        folder.until_it_has(4);
        for piece in [1000, 65_536, 400_000] {
            let found = store.try_read_all(snapshot.len, piece).unwrap();
            assert_eq!(found, data);
        }
        assert!(
            store
                .try_read_snapshot(snapshot.len, 10)
                .unwrap()
                .is_empty()
        );
    }
    store.log.append(&batch(61, 3, &[b"next".to_vec()]));
    store.flush();
    drop(store);

    let mut store = Store::open(&folder);
    let recovered = store.log.recovered();
    assert_eq!(
        recovered.snapshot.unwrap().position,
        LogPosition::new(3, 60)
    );
    assert_eq!(recovered.purged, LogPosition::new(3, 60));
    assert_eq!(
        (recovered.last, recovered.terms),
        (61, vec![LogPosition::new(3, 61)])
    );
    assert_eq!(
        store.try_read_all(300_000, 100_000).unwrap(),
        noise(300_000)
    );
}

/// On a slow disk, one flush can cover both snapshots.
#[test]
fn one_flush_can_install_two_snapshots() {
    let folder = NodeFolder::new();
    let mut store = Store::open(&folder);
    let (old, new) = (noise(1000), noise(90_000));
    for (index, data) in [(10, &old), (20, &new)] {
        let snapshot = snapshot(1, index, data);
        for part in parts(snapshot, data, 40_000) {
            store.log.write_snapshot(&part);
        }
        Write::InstallSnapshot(snapshot).apply_to(&mut store.log);
        Write::Reset(snapshot.position).apply_to(&mut store.log);
    }
    store.flush();
    assert_eq!(store.try_read_all(90_000, 50_000).unwrap(), new);
    folder.until_it_has(4);
}

#[test]
fn installing_a_snapshot_again_changes_nothing() {
    let folder = NodeFolder::new();
    let data = noise(1000);
    let snapshot = snapshot(1, 10, &data);
    let mut store = Store::open(&folder);
    for part in parts(snapshot, &data, 400) {
        store.log.write_snapshot(&part);
    }
    store.log.install_snapshot(&snapshot);
    store.flush();
    store.log.install_snapshot(&snapshot);
    store.flush();
    drop(store);
    let mut store = Store::open(&folder);
    store.log.install_snapshot(&snapshot);
    store.flush();
    assert_eq!(store.try_read_all(1000, 1000).unwrap(), data);
}

#[test]
fn a_repeated_snapshot_part_changes_nothing() {
    let folder = NodeFolder::new();
    let data = noise(1000);
    let snapshot = snapshot(1, 10, &data);
    let mut store = Store::open(&folder);
    let parts = parts(snapshot, &data, 400);
    for number in [0, 1, 1, 2, 1] {
        store.log.write_snapshot(&parts[number]);
        store.flush();
    }
    store.log.install_snapshot(&snapshot);
    store.flush();
    assert_eq!(store.try_read_all(1000, 1000).unwrap(), data);
}

#[test]
fn a_snapshot_with_missing_or_wrong_parts_is_not_installed() {
    let data = noise(1000);
    let whole = snapshot(1, 10, &data);
    let all = parts(whole, &data, 400);
    let mut changed = all.clone();
    changed[1] = SnapshotPart::new(whole, 400, vec![0; 400].into());
    let cases = [
        Vec::new(),
        all[..2].to_vec(),
        [&all[..1], &all[2..]].concat(),
        changed,
    ];
    for parts in cases {
        let folder = NodeFolder::new();
        let mut store = Store::open(&folder);
        for part in &parts {
            store.log.write_snapshot(part);
        }
        store.log.install_snapshot(&whole);
        let failure = store.try_flush().unwrap_err();
        assert!(matches!(failure, LogStoreError::Broken(_)));
        assert!(failure.to_string().contains("snapshot.part"), "{failure}");
        drop(store);
        assert_eq!(Store::open(&folder).log.recovered().snapshot, None);
    }
}

/// A crash can leave snapshot files that the log does not name.
#[test]
fn leftover_snapshot_files_are_removed_at_the_next_start() {
    let folder = NodeFolder::new();
    drop(Store::open(&folder));
    fs::write(folder.join("snapshot-3-10-0badcafe"), b"left").unwrap();
    fs::write(folder.join("snapshot.part"), b"left").unwrap();
    fs::write(folder.join("notes"), b"somebody else's").unwrap();
    drop(Store::open(&folder));
    assert_eq!(folder.names(), ["flushed", "journal", "log", "notes"]);
}
