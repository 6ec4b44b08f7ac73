//! Truncated and changed files. Opening them gives an error that names the file, or all flushed data. Data is never
//! lost silently.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use streamraft::LogPosition;
use streamraft::raft::{DiskLogError, Entry, LogStore, LogStoreError, Recovered};

use crate::disk::tools::{NodeFolder, Store, batch, hard_state, noise, parts, snapshot};

/// A small log after several flushes, and its content.
fn written() -> (NodeFolder, Store, Recovered, Vec<Entry>) {
    let folder = NodeFolder::new();
    let mut store = Store::open(&folder);
    let mut next = 1;
    for term in 1..=6 {
        let data: Vec<Vec<u8>> = (0..10).map(|size| noise(size * 11)).collect();
        store.log.save(&hard_state(term));
        store.log.append(&batch(next, term, &data));
        next += 10;
        store.flush();
        store.log.truncate(next - 3);
        store.flush();
        next -= 2;
    }
    store.log.purge(LogPosition::new(1, 5));
    store.flush();
    drop(store);
    let mut store = Store::open(&folder);
    let recovered = store.log.recovered();
    let entries = store.try_entries(&recovered).unwrap();
    assert_eq!((entries.len(), recovered.terms.len()), (43, 6));
    // One more flushed entry, which damage could remove. The store is not closed after it.
    store.log.append(&batch(next, 6, &[b"the last".to_vec()]));
    store.flush();
    let mut copy = Store::open(&folder.copy());
    let recovered = copy.log.recovered();
    let entries = copy.try_entries(&recovered).unwrap();
    assert_eq!(entries.last().unwrap().data, "the last");
    (folder, store, recovered, entries)
}

/// Opens a damaged copy. Returns the error, or checks that no data is missing.
fn opens(folder: &Path, recovered: &Recovered, entries: &[Entry]) -> Option<DiskLogError> {
    let mut store = match Store::open_when_free(folder) {
        Ok(store) => store,
        Err(error) => {
            let file = folder.join("log");
            assert_eq!(error.path(), file, "{error}");
            assert!(error.to_string().contains(&*file.to_string_lossy()));
            // Only a new, empty folder helps. A restart does not.
            assert!(matches!(error, DiskLogError::Damaged { .. }), "{error}");
            assert!(
                error.to_string().contains("a new, empty directory"),
                "{error}"
            );
            return Some(error);
        }
    };
    assert_eq!(store.log.recovered(), *recovered);
    assert_eq!(store.try_entries(recovered).unwrap(), entries);
    None
}

/// Offsets in the header, at page boundaries, and across the whole file.
fn places(len: usize) -> Vec<usize> {
    let step = (len / 40).max(1);
    let pages = (4096..len).step_by(4096).flat_map(|page| [page - 1, page]);
    let mut places: Vec<usize> = (0..32).chain((32..330).step_by(5)).collect();
    places.extend(pages.take(30));
    places.extend((0..len).step_by(step).map(|at| at + at % 7));
    places.retain(|at| *at < len);
    places.sort_unstable();
    places.dedup();
    places
}

fn each_damage(damage: impl Fn(&mut Vec<u8>, usize), must_fail: bool) {
    let (folder, store, recovered, entries) = written();
    let killed = folder.copy();
    drop(store);
    let (mut refused, mut unharmed) = (0, 0);
    for source in [killed, folder] {
        let written = fs::read(source.log()).unwrap();
        let place = source.copy();
        for at in places(written.len()) {
            let mut bytes = written.clone();
            damage(&mut bytes, at);
            fs::write(place.log(), bytes).unwrap();
            match opens(&place, &recovered, &entries) {
                Some(_) => refused += 1,
                None if must_fail => panic!("damaged at {at}, and opened"),
                None => unharmed += 1,
            }
            // Opening may have repaired the log, which changes the flush count.
            fs::copy(source.join("flushed"), place.join("flushed")).unwrap();
        }
    }
    assert!(refused > 50, "{refused} refused, {unharmed} unharmed");
}

#[test]
fn a_log_file_truncated_at_any_point_is_refused() {
    each_damage(Vec::truncate, true);
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_flipped_bit_is_detected_or_harmless() {
    each_damage(|bytes, at| bytes[at] ^= 1 << (at % 8), false);
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_zeroed_page_is_detected_or_harmless() {
    let zero = |bytes: &mut Vec<u8>, at: usize| {
        let page = at / 4096 * 4096;
        let end = bytes.len().min(page + 4096);
        bytes[page..end].fill(0);
    };
    each_damage(zero, false);
}

/// The newest flushes are only in the journal.
#[test]
fn a_damaged_journal_is_refused_or_the_damage_is_harmless() {
    let (folder, mut store, ..) = written();
    let last = Store::open(&folder.copy()).log.recovered().last;
    for next in last + 1..last + 9 {
        store.log.append(&batch(next, 6, &[noise(next as usize)]));
        store.flush();
    }
    let written = fs::read(folder.join("journal")).unwrap();
    let used = written.iter().rposition(|byte| *byte != 0).unwrap();
    let (mut refused, mut unharmed) = (0, 0);
    for at in (0..used).step_by(7).chain([used + 9, written.len() - 1]) {
        let place = folder.copy();
        let mut bytes = written.clone();
        bytes[at] ^= 1 << (at % 8);
        fs::write(place.join("journal"), bytes).unwrap();
        match Store::open_when_free(&place) {
            Ok(mut store) => {
                assert_eq!(store.log.recovered().last, last + 8, "changed at {at}");
                unharmed += 1;
            }
            Err(error) => {
                assert!(matches!(error, DiskLogError::Damaged { .. }), "{error}");
                refused += 1;
            }
        }
    }
    assert!(refused > 60 && unharmed >= 2, "{refused}, {unharmed}");
}

/// Without the flush count, damaged newest pages would look like the end of a killed store's log.
#[test]
fn a_damaged_last_flush_is_not_dropped_silently() {
    let (folder, _store, recovered, entries) = written();
    let mut bytes = fs::read(folder.join("journal")).unwrap();
    let at = bytes.windows(8).rposition(|window| window == b"the last");
    let place = folder.copy();
    bytes[at.unwrap()] ^= 1;
    fs::write(place.join("journal"), bytes).unwrap();
    let error = opens(&place, &recovered, &entries).expect("it was flushed");
    assert!(matches!(error, DiskLogError::Damaged { .. }), "{error}");
    assert!(
        error.to_string().contains("flushes were durable"),
        "{error}"
    );
    assert!(
        error.to_string().contains("a new, empty directory"),
        "{error}"
    );
    // The second attempt reports the same error.
    let error = opens(&place, &recovered, &entries).expect("it was flushed");
    assert!(
        error.to_string().contains("flushes were durable"),
        "{error}"
    );
}

/// The flush count is written last, so it may be one flush behind.
#[test]
fn a_log_may_be_one_flush_ahead_of_its_flush_count() {
    let (folder, mut store, recovered, _) = written();
    let before = fs::read(folder.join("flushed")).unwrap();
    let next = recovered.last + 1;
    store.log.append(&batch(next, 6, &[b"one more".to_vec()]));
    store.flush();
    let place = folder.copy();
    fs::write(place.join("flushed"), before).unwrap();
    let mut copy = Store::open(&place);
    assert_eq!(copy.log.recovered().last, next);
    copy.log.append(&batch(next + 1, 6, &[b"and one".to_vec()]));
    copy.flush();
    drop(copy);
    Store::open(&place);
}

#[test]
fn a_damaged_or_missing_flush_count_is_refused() {
    let (folder, ..) = written();
    let file = folder.join("flushed");
    let count = fs::read(&file).unwrap();
    for at in 0..count.len() {
        let mut bytes = count.clone();
        bytes[at] ^= 0x10;
        fs::write(&file, bytes).unwrap();
        let refused = Store::open_when_free(&folder).unwrap_err();
        assert_eq!(refused.path(), file, "{refused}");
        fs::write(&file, &count[..at]).unwrap();
        let refused = Store::open_when_free(&folder).unwrap_err();
        assert_eq!(refused.path(), file, "{refused}");
    }
    fs::remove_file(&file).unwrap();
    let refused = Store::open_when_free(&folder).unwrap_err();
    assert!(matches!(refused, DiskLogError::Damaged { .. }), "{refused}");
    fs::write(&file, count).unwrap();
    Store::open(&folder);
}

/// Only some of the files were restored from an older copy.
#[test]
fn an_older_log_with_a_newer_flush_count_is_refused() {
    let (folder, mut store, recovered, _) = written();
    let older = folder.copy();
    let next = recovered.last + 1;
    store.log.append(&batch(next, 6, &[b"one more".to_vec()]));
    store.flush();
    drop(store);
    fs::copy(older.log(), folder.log()).unwrap();
    fs::copy(older.join("journal"), folder.join("journal")).unwrap();
    let refused = Store::open_when_free(&folder).unwrap_err();
    assert_eq!(refused.path(), folder.log(), "{refused}");
    assert!(
        refused.to_string().contains("flushes were durable, but"),
        "{refused}"
    );
}

/// First only the log comes from another node, then its flush count too.
#[test]
fn another_nodes_log_is_refused_with_or_without_its_other_files() {
    let (folder, store, ..) = written();
    drop(store);
    let other = NodeFolder::new();
    let b: streamraft::NodeId = "b".parse().unwrap();
    drop(streamraft::raft::DiskLog::open(&*other, &b, crate::disk::tools::CLUSTER).unwrap());
    let before = fs::read(folder.log()).unwrap();
    fs::copy(other.log(), folder.log()).unwrap();
    for file in ["log", "flushed"] {
        fs::copy(other.join(file), folder.join(file)).unwrap();
        let refused = Store::open_when_free(&folder).unwrap_err();
        assert_eq!(refused.path(), folder.log(), "{refused}");
        let text = refused.to_string();
        assert!(text.contains("node b, but this is node a"), "{text}");
    }
    // The node's own log is back, next to the other node's flush count.
    fs::write(folder.log(), before).unwrap();
    assert_eq!(Store::open(&folder).log.recovered().last, 49);
}

#[test]
fn a_folder_where_a_file_should_be_is_named_in_the_error() {
    for name in ["lock", "log", "flushed", "snapshot.part", "log.new"] {
        let folder = NodeFolder::new();
        let is_new = name == "log.new";
        if !is_new {
            drop(Store::open(&folder));
            let _ = fs::remove_file(folder.join(name));
        }
        fs::create_dir(folder.join(name)).unwrap();
        let refused = Store::open_when_free(&folder).unwrap_err();
        assert_eq!(refused.path(), folder.join(name), "{refused}");
        assert!(refused.to_string().contains(name), "{refused}");
    }
}

/// A folder without its log must not count as new.
#[test]
fn a_deleted_log_is_reported_as_missing() {
    let (folder, store, ..) = written();
    drop(store);
    fs::remove_file(folder.log()).unwrap();
    let refused = Store::open_when_free(&folder).unwrap_err();
    assert_eq!(refused.path(), folder.log(), "{refused}");
    assert!(refused.to_string().contains("missing"), "{refused}");
}

fn places_of(bytes: &[u8], needle: &[u8]) -> Vec<usize> {
    let starts = (0..bytes.len()).filter(|at| bytes[*at] == needle[0]);
    starts
        .filter(|at| bytes[*at..].starts_with(needle))
        .collect()
}

/// The page is no longer in the database's cache, and the disk has damaged it in the meantime.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn an_entry_damaged_while_the_store_is_open_is_not_returned() {
    let folder = NodeFolder::new();
    let mut store = Store::open(&folder);
    let data = vec![noise(3000); 5000];
    for (first, data) in (1..).step_by(1000).zip(data.chunks(1000)) {
        store.log.append(&batch(first, 1, data));
        store.flush();
    }
    let file = fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open(folder.log())
        .unwrap();
    let bytes = fs::read(folder.log()).unwrap();
    let needle = &data[0][1000..1064];
    let found: Vec<usize> = places_of(&bytes, needle);
    assert!(found.len() > 2500);
    for at in found {
        file.write_all_at(b"?", at as u64).unwrap();
    }
    let (mut damaged, mut right) = (0, 0);
    for first in (1..5000).step_by(50) {
        match store.try_read(first, 1) {
            Ok(batch) => {
                assert_eq!(batch.entries().next().unwrap().data, data[0]);
                right += 1;
            }
            Err(failure) => {
                assert!(matches!(failure, LogStoreError::Damaged(_)), "{failure}");
                assert!(
                    failure.to_string().contains("the entries from"),
                    "{failure}"
                );
                damaged += 1;
            }
        }
    }
    assert!(damaged > 20, "{damaged} damaged, {right} right");
}

#[test]
fn a_damaged_snapshot_is_reported_and_a_truncated_one_is_refused() {
    let folder = NodeFolder::new();
    let data = noise(150_000);
    let snapshot = snapshot(1, 10, &data);
    let mut store = Store::open(&folder);
    for part in parts(snapshot, &data, 10_000) {
        store.log.write_snapshot(&part);
    }
    store.log.install_snapshot(&snapshot);
    store.flush();
    let name = folder.names().pop().unwrap();
    let file = folder.join(&name);

    for at in [0, 65_535, 65_536, 149_999] {
        let mut changed = data.clone();
        changed[at] ^= 4;
        fs::write(&file, changed).unwrap();
        let failure = store.try_read_snapshot(at as u64, 1).unwrap_err();
        assert!(matches!(failure, LogStoreError::Damaged(_)));
        let from = at / 65_536 * 65_536;
        let text = failure.to_string();
        let place = format!("bytes {from} to {}", (from + 65_536).min(150_000));
        assert!(text.contains(&place) && text.contains(&name), "{text}");
        let other = (from + 65_536) % 131_072;
        let found = store.try_read_snapshot(other as u64, 100).unwrap();
        assert_eq!(found, data[other..other + 100]);
    }
    fs::write(&file, &data[..149_000]).unwrap();
    assert!(
        store.try_read_snapshot(148_999, 1).is_err(),
        "its block is cut"
    );
    drop(store);

    for len in [0, 1, 65_536, 149_999, 150_001] {
        let mut bytes = data.clone();
        bytes.resize(len, 0);
        fs::write(&file, bytes).unwrap();
        let refused = Store::open_when_free(&folder).unwrap_err();
        assert_eq!(refused.path(), file, "{refused}");
    }
    // A wrong snapshot of the same length is detected when it is read.
    fs::write(&file, vec![7; 150_000]).unwrap();
    let mut store = Store::open(&folder);
    let failure = store.try_read_snapshot(140_000, 10).unwrap_err();
    assert!(matches!(failure, LogStoreError::Damaged(_)));
    assert!(
        failure.to_string().contains("bytes 131072 to 150000"),
        "{failure}"
    );
    drop(store);
    fs::remove_file(&file).unwrap();
    let refused = Store::open_when_free(&folder).unwrap_err();
    assert!(matches!(refused, DiskLogError::Damaged { .. }), "{refused}");
}
