//! The lock that gives one store at a time access to a vote file or a log.
//!
//! A write that is running when its store is dropped keeps the lock. A supervisor that restarts a node in the same process cannot await
//! that write, so the next store waits for it. The system does not say who holds a lock, so the process keeps a list of its own locks.
#![expect(clippy::disallowed_methods, reason = "runs before the node starts")]
#![expect(clippy::disallowed_types, reason = "taken only to open a store")]

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use crate::runtime::blocking;

/// How long a new store waits for the last write of a dropped one.
const PATIENCE: Duration = Duration::from_secs(10);

/// The pause between two attempts to get the lock.
const RETRY: Duration = Duration::from_millis(2);

/// An exclusive lock on a file, which is released when it is dropped.
#[derive(Debug)]
pub(crate) struct FileLock {
    file: File,
    holder: Arc<Holder>,
}

/// The entry of a [`FileLock`] in the list of this process.
#[derive(Debug)]
struct Holder {
    file: FileId,
    is_store_dropped: AtomicBool,
}

/// The part of a [`FileLock`] that only the store owns. Once it is dropped, other stores wait for the lock instead of failing.
#[derive(Debug)]
pub(crate) struct InUse(Weak<Holder>);

impl FileLock {
    /// Creates the file if necessary, and locks it. Returns `None` if another store holds the lock. If this process has dropped that
    /// store, the call first blocks for up to [`PATIENCE`].
    pub(crate) fn acquire(path: &Path) -> io::Result<Option<Self>> {
        let mut options = File::options();
        options.create(true).truncate(false).write(true);
        let file = options.open(path)?;
        // tokio's clock would not advance here if a test has paused it.
        let (id, began) = (FileId::of(&file, path)?, Instant::now());
        loop {
            // Ask before the attempt. Afterwards, a lock that was released in between would look like that of another process.
            let is_closing = is_held_by_dropped_store(&id);
            match file.try_lock() {
                Ok(()) => return Ok(Some(Self::register(file, id))),
                Err(TryLockError::Error(error)) => return Err(error),
                Err(TryLockError::WouldBlock) if !is_closing => return Ok(None),
                Err(TryLockError::WouldBlock) => {}
            }
            if began.elapsed() >= PATIENCE {
                tracing::warn!(
                    ?path,
                    "a dropped store still holds its lock after {PATIENCE:?}: check the disk, and try again when it responds"
                );
                return Ok(None);
            }
            blocking::pause(RETRY);
        }
    }

    fn register(file: File, id: FileId) -> Self {
        let holder = Arc::new(Holder {
            file: id,
            is_store_dropped: AtomicBool::new(false),
        });
        let mut holders = holders();
        holders.retain(|it| it.strong_count() > 0);
        holders.push(Arc::downgrade(&holder));
        Self { file, holder }
    }

    /// Returns the value that the store must own for as long as it exists.
    pub(crate) fn in_use(&self) -> InUse {
        InUse(Arc::downgrade(&self.holder))
    }
}

impl Drop for FileLock {
    /// Closing the file is not enough. If another thread is starting a child process, that child shares the lock until
    /// it calls `exec`.
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        if let Some(holder) = self.0.upgrade() {
            holder.is_store_dropped.store(true, Ordering::Release);
        }
    }
}

/// The locks of this process. The references are weak, so that dropping a store never waits for this mutex.
fn holders() -> MutexGuard<'static, Vec<Weak<Holder>>> {
    static HOLDERS: Mutex<Vec<Weak<Holder>>> = Mutex::new(Vec::new());
    HOLDERS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_held_by_dropped_store(file: &FileId) -> bool {
    let holders = holders();
    let mut held = holders.iter().filter_map(Weak::upgrade);
    held.any(|it| it.file == *file && it.is_store_dropped.load(Ordering::Acquire))
}

/// Identifies a file under all its names. On Unix, even canonical paths differ after a rename or through a bind mount.
#[derive(Debug, PartialEq, Eq)]
struct FileId(
    #[cfg(unix)] (u64, u64),
    #[cfg(not(unix))] std::path::PathBuf,
);

impl FileId {
    #[cfg(unix)]
    fn of(file: &File, _: &Path) -> io::Result<Self> {
        use std::os::unix::fs::MetadataExt;

        file.metadata().map(|it| Self((it.dev(), it.ino())))
    }

    #[cfg(not(unix))]
    fn of(_: &File, path: &Path) -> io::Result<Self> {
        std::fs::canonicalize(path).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, thread};

    use super::*;
    use crate::test_folder::Folder;

    fn is_closing(path: &Path) -> bool {
        is_held_by_dropped_store(&FileId::of(&File::open(path).unwrap(), path).unwrap())
    }

    #[test]
    fn only_the_lock_of_a_dropped_store_is_waited_for() {
        let folder = Folder::new();
        let [path, other] = ["lock", "other"].map(|name| folder.join(name));
        let [lock, _other] = [&path, &other].map(|it| FileLock::acquire(it).unwrap().unwrap());
        let in_use = lock.in_use();
        assert!(!is_closing(&path));
        assert!(FileLock::acquire(&path).unwrap().is_none());
        drop(in_use);
        assert!(is_closing(&path) && !is_closing(&other));
        drop(lock);
        assert!(!is_closing(&path));
    }

    #[test]
    fn a_dropped_store_is_recognized_under_every_name() {
        let folder = Folder::new();
        fs::create_dir(folder.join("node")).unwrap();
        let lock = FileLock::acquire(&folder.join("node/lock")).unwrap();
        drop(lock.as_ref().unwrap().in_use());
        assert!(is_closing(&folder.join("node/../node/./lock")));
        #[cfg(windows)]
        assert!(is_closing(&folder.join("NODE/Lock")));
        #[cfg(unix)]
        {
            fs::rename(folder.join("node"), folder.join("moved")).unwrap();
            std::os::unix::fs::symlink("moved", folder.join("link")).unwrap();
            fs::hard_link(folder.join("moved/lock"), folder.join("hard")).unwrap();
            for name in ["moved/lock", "link/lock", "hard"] {
                assert!(is_closing(&folder.join(name)), "{name}");
            }
        }
    }

    #[test]
    fn a_lock_that_is_released_at_any_moment_is_acquired() {
        let folder = Folder::new();
        for _ in 0..200 {
            let lock = FileLock::acquire(&folder.join("lock")).unwrap().unwrap();
            drop(lock.in_use());
            thread::spawn(move || drop(lock));
        }
    }
}
