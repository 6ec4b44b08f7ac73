#![expect(clippy::disallowed_methods, reason = "a test may block")]

use std::{fs, thread};

use super::*;
use crate::replicated::backup::lineage::{Label, Lineage};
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

fn store(writer: &BackupWriter, bytes: impl Read) -> Result<u64, ErrorKind> {
    let stored = writer.write(bytes, writer.name_part());
    stored.map(|it| it.index).map_err(|it| it.kind())
}

/// Calls its function when it is read, and has no bytes.
struct Midway<F>(F);

impl<F: FnMut()> Read for Midway<F> {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0();
        Ok(0)
    }
}

fn count(folder: &Path) -> usize {
    fs::read_dir(folder).unwrap().count()
}

#[test]
fn chunks_of_any_size_give_the_same_file() {
    let (folder, bytes) = (Folder::new(), backup(5));
    for len in [1, 7, 88, 89, 90, MAX_HEADER_LEN, MAX_HEADER_LEN + 1, 5_000] {
        let file = folder.join(len.to_string());
        let (writer, (first, rest)) = (writer(&file), bytes.split_at(len.min(bytes.len())));
        let info = writer.write(first.chain(rest), writer.name_part()).unwrap();
        assert_eq!(info, BackupInfo::read(&file).unwrap());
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
            assert_eq!(store(&writer(&file), bytes), Err(ErrorKind::InvalidData));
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
        let at_header = store(&writer(&file), &new[..MAX_HEADER_LEN]);
        assert_eq!(at_header != REFUSED, is_replaced);
        assert_eq!(store(&concurrent, &*new), if_concurrent);
        let expected = if is_replaced { &new } else { &old };
        assert_eq!((&fs::read(&file).unwrap(), count(&folder)), (expected, 1));
    }
}

#[test]
fn a_backup_without_an_id_is_recognized_by_its_term() {
    const T: u64 = 900_000_000_000;
    let info = |term, lineage| {
        let bytes =
            format::encode("", LogPosition::new(term, 1), lineage, vec![7; 8].into()).concat();
        BackupInfo::from_reader(&*bytes).unwrap()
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
    let remove_part = Midway(|| {
        let part = fs::read_dir(&*folder).unwrap().next().unwrap().unwrap();
        fs::remove_file(part.path()).unwrap();
    });
    let (writer, bytes) = (writer(&folder.join("backup")), backup(1));
    let from = bytes[..900].chain(remove_part).chain(&bytes[900..]);
    assert_eq!(store(&writer, from), Err(ErrorKind::Interrupted));
    assert_eq!(count(&folder), 0);
}

#[test]
fn concurrent_backups_to_one_file_all_succeed() {
    let (folder, pieces) = (
        Folder::new(),
        [backup(1).into(), Bytes::new(), Bytes::new()],
    );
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

#[test]
fn an_abandoned_part_is_removed_before_the_next_one_is_written() {
    let (folder, bytes) = (Folder::new(), backup(1));
    let abandoned = folder.join("streamraft-0123456789abcdef.part");
    fs::write(&abandoned, "old").unwrap();
    let check = Midway(|| assert!(!abandoned.exists()));
    let from = bytes[..900].chain(check).chain(&bytes[900..]);
    assert_eq!(store(&writer(&folder.join("backup")), from), Ok(1));
}

#[cfg(unix)]
#[test]
fn a_chain_of_links_is_followed_even_to_a_new_file_and_a_loop_is_an_error() {
    use std::os::unix::fs::symlink;

    let folder = Folder::new();
    fs::create_dir(folder.join("volume")).unwrap();
    let (link, file) = (folder.join("link"), folder.join("volume/backup"));
    symlink("volume/latest", &link).unwrap();
    symlink("backup", folder.join("volume/latest")).unwrap();
    for index in [4, 5] {
        assert_eq!(store(&writer(&link), &*backup(index)), Ok(index));
        assert!(link.is_symlink() && fs::read(&file).unwrap() == backup(index));
    }
    assert_eq!(
        store(&writer(&link), &*backup(3)),
        Err(ErrorKind::AlreadyExists)
    );
    symlink("loop", folder.join("loop")).unwrap();
    assert!(BackupWriter::new(&folder.join("loop"), Freshness::Confirmed).is_err());
}

#[cfg(unix)]
#[test]
fn a_pipe_gets_one_attempt_and_stays_a_pipe() {
    let folder = Folder::new();
    let pipe = folder.join("pipe");
    assert!(
        std::process::Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    thread::scope(|scope| {
        let reader = scope.spawn(|| fs::read(&pipe).unwrap());
        let writer = writer(&pipe);
        assert_eq!(
            store(&writer, &backup(1)[..20]),
            Err(ErrorKind::InvalidData)
        );
        assert!(writer.can_retry());
        assert_eq!(
            (store(&writer, &*backup(1)), writer.can_retry()),
            (Ok(1), false)
        );
        assert_eq!(reader.join().unwrap(), backup(1));
    });
    assert!(!pipe.is_file() && count(&folder) == 1);
}

#[test]
fn a_restored_cluster_replaces_only_the_backups_in_its_history() {
    let info = |cluster_id, term, index| {
        BackupInfo::from_reader(&*backup_of(1, cluster_id, term, index)).unwrap()
    };
    let restored = |from: &BackupInfo, mut heir: BackupInfo| {
        heir.label = Label::decode(Some(&from.label_after_restore().encode()));
        heir
    };
    let second = restored(&info(1, 10, 100), info(2, 20, 150));
    let third = restored(&second, info(4, 40, 999));
    for (old, is_replaced) in [
        (info(1, 10, 100), true),
        (info(0, 9, 90), true),
        (info(2, 20, 150), true),
        (info(4, 40, 500), true),
        (info(1, 10, 101), false),
        (info(2, 20, 151), false),
        (info(3, 15, 120), false),
    ] {
        assert_eq!(check_order(&third, &old).is_ok(), is_replaced, "{old:?}");
    }
    // The label of a restore by 0.3.
    let mut third = third;
    third.label = Label::decode(Some(&second.label_after_restore().encode()[..20]));
    assert!(check_order(&third, &info(2, 20, 150)).is_ok());
    assert!(check_order(&third, &info(2, 21, 151)).is_err());
}
