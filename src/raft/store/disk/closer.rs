//! Limits how long dropping a store waits for the disk. The database syncs its file when it is closed.

use std::sync::mpsc::sync_channel;
use std::time::Duration;

use crate::runtime::blocking;

/// Generous, because the directory stays locked until the database is closed, and the owner may open it again at once.
const PATIENCE: Duration = Duration::from_secs(10);

/// Drops its value on another thread, and waits for that for a limited time.
#[derive(Debug)]
pub(super) struct Closer<T: Send + 'static> {
    value: Option<T>,
    pub(super) patience: Duration,
}

impl<T: Send + 'static> Closer<T> {
    pub(super) fn new(value: T) -> Self {
        Self {
            value: Some(value),
            patience: PATIENCE,
        }
    }

    pub(super) fn get_mut(&mut self) -> Option<&mut T> {
        self.value.as_mut()
    }
}

impl<T: Send + 'static> Drop for Closer<T> {
    fn drop(&mut self) {
        let (value, patience) = (self.value.take(), self.patience);
        let (done, closed) = sync_channel(1);
        // If no thread can be started, this call drops the value.
        let started = blocking::run("log-close", move || {
            drop(value);
            done.send(())
        });
        if started.is_ok() && closed.recv_timeout(patience).is_err() {
            tracing::warn!(
                "the log was not closed within {patience:?}: its directory stays locked until the disk responds"
            );
        }
    }
}
