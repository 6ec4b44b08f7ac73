//! Folders for files that tests write.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

pub use example_support::folder::Folder;
use streamraft::raft::DiskLogError;
use tokio::runtime::{Builder, Runtime};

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

/// Delays the work of stores. Under a paused clock they use the runtime's blocking pool, whose only thread is occupied here.
#[derive(Debug)]
pub struct StalledDisk {
    /// Comes first, because dropping the runtime waits for its pool.
    resume: mpsc::Sender<()>,
    /// The runtime in which to poll the stores.
    pub runtime: Runtime,
}

impl StalledDisk {
    /// Starts the stall.
    #[must_use]
    pub fn start() -> Self {
        let mut builder = Builder::new_current_thread();
        builder.max_blocking_threads(1).enable_time();
        let runtime = builder.start_paused(true).build().expect("a runtime");
        let (resume, resumed) = mpsc::channel();
        runtime.spawn_blocking(move || resumed.recv());
        Self { resume, runtime }
    }

    /// Ends the stall shortly after `call` has begun.
    pub fn resume_during<T>(&self, call: impl FnOnce() -> T) -> T {
        thread::scope(|scope| {
            scope.spawn(|| {
                thread::sleep(Duration::from_millis(100));
                self.resume.send(())
            });
            call()
        })
    }
}
