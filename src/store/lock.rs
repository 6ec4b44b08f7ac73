//! The lock that keeps a second store away from a vote file or a log directory.

use std::fs::{File, TryLockError};

/// An exclusive lock on a file, which is released when it is dropped.
#[derive(Debug)]
pub(crate) struct FileLock(File);

impl FileLock {
    /// Locks the file without waiting.
    pub(crate) fn try_new(file: File) -> Result<Self, TryLockError> {
        file.try_lock()?;
        Ok(Self(file))
    }
}

impl Drop for FileLock {
    /// Closing the file is not enough. If another thread is starting a child process, that child shares the lock until
    /// it calls `exec`.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}
