//! Folders for files that tests write.

use std::thread;
use std::time::{Duration, Instant};

pub use example_support::folder::Folder;
use streamraft::raft::DiskLogError;

/// Opens a folder that may be locked for a moment. A dropped store may still be at work.
pub fn when_free<T>(open: impl Fn() -> Result<T, DiskLogError>) -> Result<T, DiskLogError> {
    let start = Instant::now();
    loop {
        match open() {
            Err(DiskLogError::Locked { .. }) if start.elapsed() < crate::PATIENCE => {
                thread::sleep(Duration::from_millis(1));
            }
            opened => return opened,
        }
    }
}
