//! Parts: the temporary files to which backups are written.
//!
//! A backup locks its part until it has renamed it. The system releases the lock when the process exits, so a part without a lock is
//! abandoned. Releases before 0.1.11 did not lock their parts, so the names must differ from theirs, `<file>.<random>.part`.
#![expect(clippy::disallowed_methods, reason = "runs on a thread of its own")]

use std::ffi::OsStr;
use std::fs::{self, DirEntry, File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::runtime::blocking;
use crate::runtime::clock::seed;
use crate::store::files::open_patiently;

/// The name of a part has 16 hexadecimal digits between these. It lacks the name of the backup, which often contains a date that no
/// later backup shares.
const PREFIX: &str = "streamraft-";
const SUFFIX: &str = ".part";

/// How often a backup tries to rename its part.
const ATTEMPTS: u32 = 10;

/// The pause between two attempts to rename a part.
const RETRY: Duration = Duration::from_millis(50);

/// A mounted bucket reports a refused upload only as an I/O error or as a missing file.
const CHECK_STORAGE: &str =
    "the storage may have refused the data, so check its free space, quota and permissions";

/// A locked part, which is removed when it is dropped.
#[derive(Debug)]
pub(super) struct Part {
    file: File,
    /// Comes last, because some file systems cannot remove an open file.
    path: Removal,
}

/// The name of a part. Dropping it removes that file.
#[derive(Clone, Debug)]
pub(crate) struct Removal(PathBuf);

impl Removal {
    pub(super) fn new(directory: &Path) -> Self {
        Self(directory.join(format!("{PREFIX}{:016x}{SUFFIX}", seed())))
    }
}

impl Drop for Removal {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

impl Part {
    pub(super) fn create(path: Removal) -> io::Result<Self> {
        Self::unlocked(path)?.lock()
    }

    fn unlocked(path: Removal) -> io::Result<Self> {
        let mut options = File::options();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        options.write(true).create_new(true);
        let file = open_patiently(&path.0, |path| options.open(path))?;
        Ok(Self { file, path })
    }

    fn lock(self) -> io::Result<Self> {
        // Any other error means that the file system has no locks. A cleanup cannot lock the part then either.
        match self.file.try_lock() {
            Err(TryLockError::WouldBlock) => Err(taken()),
            _ => Ok(self),
        }
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let written = self.file.write_all(bytes);
        written.map_err(|error| unless_taken(&self.path.0, refused(&error)))
    }

    /// Makes the part durable, and renames it if `is_wanted` then returns `true`. The caller must sync the directory.
    ///
    /// The cleanup of another backup can mistake the part for an abandoned one: in the moment before it is locked, or at any time on a
    /// network file system whose locks do not reach other machines. The error's kind is then `Interrupted`.
    /// A mounted bucket may also remove a part whose upload has failed, which looks the same.
    pub(super) fn replace(
        self,
        target: &Path,
        is_wanted: impl FnOnce() -> io::Result<bool>,
    ) -> io::Result<()> {
        let Self { file, path } = self;
        let closed = file.sync_all().and_then(|()| close(file, &path.0));
        let lock = closed.map_err(|error| unless_taken(&path.0, refused(&error)))?;
        if !is_wanted()? {
            return Ok(());
        }
        rename(lock, &path.0, target).map_err(|error| unless_taken(&path.0, error))
    }
}

fn refused(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{error}: {CHECK_STORAGE}"))
}

/// Removes a part that has failed. If it is gone already, that is the cause.
fn unless_taken(path: &Path, error: io::Error) -> io::Error {
    match fs::remove_file(path) {
        Err(missing) if missing.kind() == ErrorKind::NotFound => taken(),
        _ => error,
    }
}

fn taken() -> io::Error {
    let problem = format!(
        "its temporary file has disappeared: {CHECK_STORAGE}, or choose another directory if a program removes files from this one"
    );
    io::Error::new(ErrorKind::Interrupted, problem)
}

/// Closes a part, and checks that it was stored. Returns a duplicate that keeps the lock.
///
/// `rclone mount` ignores a sync, and completes the upload when the first descriptor is closed.
/// Rust discards the error of a close, and the mount reports success for the rename of a file that
/// is not uploaded yet. Only opening the file again reveals that the upload has failed.
fn close(file: File, path: &Path) -> io::Result<Option<File>> {
    // Waiting for a second descriptor could take forever. Without the lock, the worst case is that
    // a cleanup takes the part, which is then written again.
    let lock = file.try_clone().ok();
    drop(file);
    match open_patiently(path, File::open) {
        // A shared directory may allow this process to write files, but not to read them.
        Err(error) if error.kind() != ErrorKind::PermissionDenied => Err(error),
        _ => Ok(lock),
    }
}

/// Renames a part while it is locked, and releases the lock.
fn rename(lock: Option<File>, from: &Path, to: &Path) -> io::Result<()> {
    let renamed = fs::rename(from, to);
    // On Windows, the lock would keep programs from reading the backup, and closing a file does not release it at once.
    if let Some(file) = lock {
        let _ = file.unlock();
    }
    // Some shared file systems cannot rename an open file.
    let mut renamed = renamed.or_else(|_| fs::rename(from, to));
    // Windows may refuse to replace a file that a concurrent backup has renamed, but not closed yet.
    let is_busy = |error: &io::Error| cfg!(windows) && error.kind() == ErrorKind::PermissionDenied;
    for _ in 0..ATTEMPTS {
        if !renamed.as_ref().is_err_and(is_busy) {
            break;
        }
        blocking::pause(RETRY);
        renamed = fs::rename(from, to);
    }
    renamed
}

/// Removes the parts in a directory that no backup has locked. A failure is only logged.
pub(super) fn remove_abandoned(directory: &Path) {
    let warn = |path: &Path, error: io::Error| {
        // If the part is missing, its backup has renamed it, or another cleanup has removed it.
        if error.kind() != ErrorKind::NotFound {
            tracing::warn!(?path, %error, "cannot clean up after interrupted backups");
        }
    };
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) => return warn(directory, error),
    };
    // Opening a named pipe would block.
    let is_file = |entry: &DirEntry| entry.file_type().is_ok_and(|it| it.is_file());
    for entry in entries {
        match entry {
            Ok(entry) if is_part(&entry.file_name()) && is_file(&entry) => {
                let path = entry.path();
                remove_unless_locked(&path).unwrap_or_else(|error| warn(&path, error));
            }
            Ok(_) => {}
            Err(error) => return warn(directory, error),
        }
    }
}

fn is_part(name: &OsStr) -> bool {
    let random = name
        .to_str()
        .and_then(|it| it.strip_prefix(PREFIX)?.strip_suffix(SUFFIX));
    random.is_some_and(|it| it.len() == 16 && it.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

fn remove_unless_locked(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    // The part may have become a backup since it was opened. On Windows, an exclusive lock would keep programs from reading that.
    match file.try_lock_shared() {
        Ok(()) => fs::remove_file(path)?,
        Err(TryLockError::WouldBlock) => return Ok(()),
        Err(TryLockError::Error(error)) => return Err(error),
    }
    tracing::info!(?path, "removed the temporary file of an interrupted backup");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_folder::Folder;

    fn files(folder: &Path) -> Vec<PathBuf> {
        let entries = fs::read_dir(folder).unwrap();
        entries.map(|it| it.unwrap().path()).collect()
    }

    #[test]
    fn only_the_names_of_this_release_are_parts() {
        assert!(is_part("streamraft-0123456789abcdef.part".as_ref()));
        for name in [
            "backup.0123456789abcdef.part",
            "streamraft-.0123456789abcdef.part",
            "streamraft-0123456789abcdef.0123456789abcdef.part",
            "streamraft-0123456789abcdef",
            "streamraft-0.1.11.tar.gz.xz.part",
            "streamraft-1.part",
        ] {
            assert!(!is_part(name.as_ref()), "{name}");
        }
    }

    #[test]
    fn a_cleanup_removes_an_interrupted_part_and_leaves_a_running_one() {
        let folder = Folder::new();
        fs::write(folder.join("streamraft-0123456789abcdef.part"), "").unwrap();
        let (file, running) = (
            folder.join("backup"),
            Part::create(Removal::new(&folder)).unwrap(),
        );
        remove_abandoned(&folder);
        // The part is closed by then, and must still be locked.
        let clean_up = || {
            remove_abandoned(&folder);
            Ok(true)
        };
        running.replace(&file, clean_up).unwrap();
        assert_eq!(files(&folder), [file]);
    }

    #[cfg(unix)] // Wine and some file systems of Windows remove a file only when it is closed
    #[test]
    fn a_part_that_a_cleanup_takes_before_it_is_locked_is_given_up() {
        let folder = Folder::new();
        let (file, removed) = (
            folder.join("backup"),
            Part::unlocked(Removal::new(&folder)).unwrap(),
        );
        remove_abandoned(&folder);
        let replaced = removed.lock().unwrap().replace(&file, || Ok(true));
        assert_eq!(replaced.unwrap_err().kind(), ErrorKind::Interrupted);

        let locked = Part::unlocked(Removal::new(&folder)).unwrap();
        let cleanup = File::open(&locked.path.0).unwrap();
        cleanup.lock_shared().unwrap();
        assert_eq!(locked.lock().unwrap_err().kind(), ErrorKind::Interrupted);
        drop(cleanup);
        assert!(files(&folder).is_empty());
    }
}
