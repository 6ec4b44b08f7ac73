#![expect(clippy::disallowed_methods, reason = "a test may block")]

use std::{fs, thread};

use super::*;
use crate::replicated::backup::lineage::Lineage;
use crate::test_folder::Folder;
use crate::types::message::LogPosition;

fn backup_of(founding: u32, cluster_id: u32, term: u64, index: u64) -> Vec<u8> {
    let lineage = Lineage {
        founding,
        cluster_id,
        ..Lineage::default()
    };
    let position = LogPosition::new(term, index);
    format::encode("bank", position, lineage, vec![7; 1_000].into()).concat()
}

fn backup(index: u64) -> Vec<u8> {
    backup_of(1, 1, 1, index)
}

fn writer(file: &Path) -> BackupWriter {
    BackupWriter::new(file, Freshness::Confirmed).unwrap()
}

fn store(mut writer: BackupWriter, bytes: &[u8]) -> Result<u64, ErrorKind> {
    let stored = writer.write(bytes).and_then(|()| writer.finish());
    stored.map(|it| it.index).map_err(|it| it.kind())
}

fn count(folder: &Path) -> usize {
    fs::read_dir(folder).unwrap().count()
}

#[test]
fn chunks_of_any_size_give_the_same_file() {
    let (folder, bytes) = (Folder::new(), backup(5));
    for len in [1, 7, 88, 89, 90, MAX_HEADER_LEN, MAX_HEADER_LEN + 1, 5_000] {
        let file = folder.join(len.to_string());
        let mut writer = writer(&file);
        for chunk in bytes.chunks(len) {
            writer.write(&[]).unwrap();
            writer.write(chunk).unwrap();
        }
        assert_eq!(writer.info().unwrap().size, bytes.len() as u64);
        assert_eq!(writer.finish().unwrap(), BackupInfo::read(&file).unwrap());
        assert_eq!(fs::read(&file).unwrap(), bytes);
    }
}

#[test]
fn damaged_bytes_leave_the_old_file_and_no_part() {
    let (folder, old, whole) = (Folder::new(), backup(4), backup(5));
    let file = folder.join("backup");
    fs::write(&file, &old).unwrap();
    for at in 0..whole.len() {
        let mut altered = whole.clone();
        altered[at] ^= 1;
        for bytes in [&whole[..at], &altered, &[&whole, &whole[..=at]].concat()] {
            assert_eq!(store(writer(&file), bytes), Err(ErrorKind::InvalidData));
        }
    }
    assert_eq!((fs::read(&file).unwrap(), count(&folder)), (old, 1));
}

#[test]
fn a_file_is_judged_at_the_header_and_again_at_the_end() {
    const REFUSED: Result<u64, ErrorKind> = Err(ErrorKind::AlreadyExists);
    let (folder, new) = (Folder::new(), backup_of(1, 2, 20, 5));
    let file = folder.join("backup");
    for (old, is_replaced, if_concurrent) in [
        (backup_of(1, 2, 20, 5), true, Ok(5)),
        (backup_of(1, 1, 10, 4), true, Ok(5)),
        (backup_of(9, 9, 0, 0), true, Ok(5)),
        (backup_of(1, 2, 20, 6), false, Ok(6)),
        (backup_of(1, 1, 10, 6), false, REFUSED),
        (backup_of(1, 3, 30, 4), false, REFUSED),
        (backup_of(9, 9, 20, 4), false, REFUSED),
    ] {
        fs::write(&file, "").unwrap();
        let concurrent = writer(&file);
        fs::write(&file, &old).unwrap();
        assert_eq!(writer(&file).write(&new[..100]).is_ok(), is_replaced);
        assert_eq!(store(concurrent, &new), if_concurrent);
        let expected = if is_replaced { &new } else { &old };
        assert_eq!((&fs::read(&file).unwrap(), count(&folder)), (expected, 1));
    }
}

#[test]
fn a_backup_without_an_id_is_recognized_by_its_term() {
    const T: u64 = 900_000_000_000;
    let info = |term, lineage| {
        let bytes = format::encode("", LogPosition::new(term, 1), lineage, Bytes::new()).concat();
        BackupInfo::verify(&*bytes).unwrap()
    };
    let old = info(T, Lineage::default());
    for (case, [restored_term, purged_term, first_term, term], expected) in [
        ("the same term", [0, 0, T, T], true),
        ("recovered since", [0, 0, T - 3, T + (1 << 20)], true),
        ("compacted since", [0, T + 90, T + 90, T + 99], true),
        ("restored by 0.2", [0, T, 2 * T, 2 * T], true),
        ("restored and compacted", [T, 2 * T, 2 * T, 2 * T], true),
        ("restored from the one before", [T - 2, 0, 0, 2 * T], true),
        ("emptied at once", [0, 0, T + 1, T + 1], false),
        ("emptied and compacted", [0, T + 5_120, 0, T + 5_120], false),
        ("emptied by a slow clock", [0, T - 9, T - 9, T - 8], false),
        ("empty", [0; 4], false),
    ] {
        let lineage = Lineage {
            founding: 1,
            cluster_id: 1,
            first_term,
            purged_term,
            restored_term,
        };
        let new = info(term, lineage);
        assert_eq!(new.shares_founding(&old), expected, "{case}");
    }
}

#[cfg(unix)] // Wine and some file systems of Windows remove a file only when it is closed
#[test]
fn a_backup_whose_part_is_removed_asks_to_be_written_again() {
    let folder = Folder::new();
    let mut writer = writer(&folder.join("backup"));
    writer.write(&backup(1)).unwrap();
    let part = fs::read_dir(&*folder).unwrap().next().unwrap().unwrap();
    fs::remove_file(part.path()).unwrap();
    assert_eq!(writer.finish().unwrap_err().kind(), ErrorKind::Interrupted);
    assert_eq!(count(&folder), 0);
}

#[test]
fn concurrent_backups_to_one_file_all_succeed() {
    let (folder, pieces) = (Folder::new(), [Bytes::from(backup(1))]);
    let file = folder.join("backup");
    thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                for _ in 0..4 {
                    writer(&file).store(&pieces).unwrap();
                }
            });
        }
    });
    assert_eq!(fs::read(&file).unwrap(), pieces[0]);
    assert_eq!(count(&folder), 1);
}
