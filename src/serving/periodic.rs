//! The pace of the saves while a state is in service: when one is due, when it is overdue, and when a handover gives up on it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};

use super::activation::{BoxError, Keeper};
use crate::config::DRAIN_TIMEOUT;
use crate::leadership::Term;

/// How often a used state is saved, unless the program has set an interval.
pub(super) const DEFAULT_INTERVAL: Duration = Duration::from_secs(10);

/// A program with slow saves has raised its drain timeout, but so has one with long jobs. So only this much of it counts for a save.
const MAX_SAVE_TIME: Duration = Duration::from_secs(120);

/// Limits the saves at the default interval that run at once. Without it, they would fill the queue of a connection pool, ahead of the
/// program's own queries and of the last saves of a handover.
pub(super) struct Turns(Semaphore);

impl Default for Turns {
    fn default() -> Self {
        Self(Semaphore::new(8))
    }
}

/// The default interval before the first save of this share. The golden ratio evenly spreads any number of shares that load together.
pub(super) fn first_interval(share: Option<u32>) -> Duration {
    DEFAULT_INTERVAL - Duration::from_millis(u64::from(share.unwrap_or(0)) * 6_181 % 10_000)
}

impl<S> Keeper<S> {
    /// Waits for the turn of a save at the default interval. It skips each interval in which the accesses remain at `saved`.
    pub(super) async fn await_default_turn(
        &self,
        saved: Option<u64>,
    ) -> Option<SemaphorePermit<'_>> {
        while Some(self.slot.accesses.load(Ordering::Acquire)) == saved {
            sleep(DEFAULT_INTERVAL).await;
        }
        // Eight hung saves must not stop all others. A database that can take a handover can save all states once per `save_time`.
        let limit = self.save_time().saturating_sub(DEFAULT_INTERVAL);
        let turn = timeout(limit, self.siblings.turns.0.acquire());
        turn.await.ok()?.ok()
    }

    pub(super) fn interval(&self) -> Duration {
        self.slot.interval.borrow().unwrap_or(DEFAULT_INTERVAL)
    }

    /// How long after its first attempt a save is overdue. A short interval must not turn each blip of the database into an outage.
    pub(super) fn grace_period(&self, has_failed: bool) -> Duration {
        self.interval().max(match has_failed {
            true => DEFAULT_INTERVAL,
            false => self.save_time(),
        })
    }

    /// Resolves once a handover should cancel the periodic save that begins now, in favour of the last one: when the drain timeout
    /// would cancel it anyway, or earlier if it has taken far longer than the `previous` one and than any save should.
    pub(super) async fn await_hang_in_handover(&self, term: &Term, previous: Duration) -> BoxError {
        let (began, log) = (Instant::now(), &self.log);
        term.watch_ending().await;
        let left = (2 * previous.max(self.save_time())).saturating_sub(began.elapsed());
        let left = left.min(log.drain_timeout().unwrap_or(DRAIN_TIMEOUT));
        sleep(left).await;
        let time = began.elapsed();
        format!("the handover has cancelled a save after {time:.1?}, so changes are lost if `save` has already marked them as saved, or if its write arrives after the next one").into()
    }

    /// A save that takes longer counts as hung.
    fn save_time(&self) -> Duration {
        let drain_timeout = self.log.drain_timeout().unwrap_or_default();
        drain_timeout.clamp(DRAIN_TIMEOUT, MAX_SAVE_TIME)
    }
}
