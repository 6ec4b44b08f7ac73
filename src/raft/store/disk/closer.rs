//! Limits how long dropping a store waits for the disk. The database syncs its file when it is closed.

use std::sync::mpsc::sync_channel;
use std::time::Duration;

use crate::blocking;

/// Generous, because the folder stays locked until the database is closed, and the owner may open it again at once.
const PATIENCE: Duration = Duration::from_secs(10);

/// Drops its value on another thread, and waits for that for a limited time.
#[derive(Debug)]
pub(super) struct Closer<T: Send + 'static> {
    value: Option<T>,
    patience: Duration,
}

impl<T: Send + 'static> Closer<T> {
    pub(super) fn new(value: T) -> Self {
        Self {
            value: Some(value),
            patience: PATIENCE,
        }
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
                "the log was not closed within {patience:?}: its folder stays locked until the disk answers"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::Receiver;

    use super::*;

    struct Hanging(Receiver<()>);

    impl Drop for Hanging {
        fn drop(&mut self) {
            let _ = self.0.recv_timeout(Duration::from_secs(120));
        }
    }

    #[test]
    fn a_disk_that_hangs_is_closed_in_the_background() {
        let (disk, hangs) = sync_channel(1);
        let mut closer = Closer::new(Hanging(hangs));
        closer.patience = Duration::from_millis(1);
        drop(closer);
        disk.send(()).unwrap();
    }
}
