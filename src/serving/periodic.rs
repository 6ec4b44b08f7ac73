//! The pace of the saves while a state is in service: when one is due, when it is overdue, and when it counts as hung.

use std::pin::pin;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::timeout;

use super::activation::Keeper;
use crate::config::DRAIN_TIMEOUT;

/// Requests are served for at least this long while saves fail. A short interval must not turn each blip of the database into an outage.
pub(super) const MIN_GRACE: Duration = Duration::from_secs(10);

/// A program with slow saves has raised its drain timeout, but so has one with long jobs. So only this much of it counts for a save.
const MAX_SAVE_TIME: Duration = Duration::from_secs(120);

/// Limits the periodic saves that run at once. Without it, they would fill the queue of a connection pool, ahead of the program's own
/// queries and of the last saves of a handover.
pub(super) struct Turns {
    permits: Semaphore,
    /// Changes when a save that had a turn succeeds. Any other success says nothing about the eight that hold theirs.
    pub(super) successes: watch::Sender<()>,
}

impl Default for Turns {
    fn default() -> Self {
        Self {
            permits: Semaphore::new(8),
            successes: watch::Sender::default(),
        }
    }
}

impl Turns {
    /// Gives up on a turn if no save succeeds, because eight hung saves must not stop all others. While saves succeed, the database
    /// is only busy, and more of them would not help.
    pub(super) async fn take(&self, save_time: Duration) -> Option<SemaphorePermit<'_>> {
        let mut turn = pin!(self.permits.acquire());
        loop {
            let successes = self.successes.subscribe();
            match timeout(save_time.saturating_sub(MIN_GRACE), turn.as_mut()).await {
                Err(_) if successes.has_changed().unwrap_or(false) => {}
                turn => return turn.ok()?.ok(),
            }
        }
    }
}

/// The time before the first save of this share. The golden ratio evenly spreads any number of shares that load together.
pub(super) fn first_interval(interval: Duration, share: Option<u32>) -> Duration {
    interval.saturating_sub(interval / 10_000 * (share.unwrap_or(0) * 6_181 % 10_000))
}

impl<S> Keeper<S> {
    /// A save that takes longer counts as hung.
    pub(super) fn save_time(&self) -> Duration {
        (self.log.drain_timeout().unwrap_or_default()).clamp(DRAIN_TIMEOUT, MAX_SAVE_TIME)
    }
}
