//! The lock through which readers share the state with the state machine.
//!
//! A reader never queues for the lock. A fair lock would hand itself to the next reader in line, and if that future is parked, as in a
//! `select!` loop, no command is applied again. Instead, a reader takes the lock only while it is being polled. If the state machine has
//! it, the reader is woken at the release and tries again.
//!
//! A busy state machine would take the lock again before the reader arrives. So it pauses until the woken readers have had their turn. It
//! cannot tell a late reader from a parked one, and therefore limits each pause in proportion to the time for which it held the lock.
//! It never gives up on a reader, because a loop whose other arm is always busy polls its stream only now and then.
#![expect(clippy::disallowed_types, reason = "the node never takes these locks")]

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::task::yield_now;

use super::capture::Discarded;

const MAX_PAUSE: Duration = Duration::from_secs(1);

/// A pause blocks the thread for at most this long at a time. It cannot use tokio's timer, because the state machine may run on any
/// executor, and most pauses are shorter than that timer's resolution.
const SLICE: Duration = Duration::from_millis(1);

/// The readers' side of the lock.
pub(super) struct StateLock<T> {
    state: Arc<RwLock<T>>,
    readers: Mutex<Readers>,
    all_served: Condvar,
    /// Another owner of the state. It comes after `state`, so that it is dropped later.
    last_owner: OnceLock<Box<dyn Send + Sync>>,
}

/// The readers that have found the state locked.
#[derive(Default)]
struct Readers {
    count: usize,
    /// Those that were not woken since their last attempt.
    asleep: BTreeMap<u64, Waker>,
    last_id: u64,
}

impl<T> StateLock<T> {
    /// Waits until the state is not being changed. Never hold the guard across an `.await`.
    pub(super) async fn read(&self) -> OwnedRwLockReadGuard<T> {
        let try_read = || Arc::clone(&self.state).try_read_owned().ok();
        let mut place = Place {
            lock: self,
            id: None,
        };
        poll_fn(|cx| {
            let guard = try_read().or_else(|| {
                place.register(cx.waker());
                // The state may have been released just before that.
                try_read()
            });
            guard.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Keeps a large state from blocking the thread that drops the last handle, and from delaying the exit of the process.
    pub(super) fn free_in_background(&self)
    where
        T: Send + Sync + 'static,
    {
        let owner = || Box::new(Discarded(Some(Arc::clone(&self.state)))) as _;
        self.last_owner.get_or_init(owner);
    }

    fn readers(&self) -> MutexGuard<'_, Readers> {
        self.readers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether any reader waits.
    fn wake_readers(&self) -> bool {
        let mut readers = self.readers();
        let (asleep, count) = (std::mem::take(&mut readers.asleep), readers.count);
        drop(readers);
        asleep.into_values().for_each(Waker::wake);
        count > 0
    }

    /// Blocks until no reader waits, for at most `limit`. Returns whether none does.
    fn wait_for_readers(&self, limit: Duration) -> bool {
        let is_waiting = |readers: &mut Readers| readers.count > 0;
        let waited = (self.all_served).wait_timeout_while(self.readers(), limit, is_waiting);
        !waited.is_ok_and(|(_, result)| result.timed_out())
    }
}

/// One reader's entry in the list, until it has the lock or is dropped.
struct Place<'a, T> {
    lock: &'a StateLock<T>,
    id: Option<u64>,
}

impl<T> Place<'_, T> {
    fn register(&mut self, waker: &Waker) {
        let mut readers = self.lock.readers();
        let id = *self.id.get_or_insert_with(|| {
            readers.count += 1;
            readers.last_id += 1;
            readers.last_id
        });
        // Dropping a waker can drop another reader, so the list must be unlocked first.
        let _replaced = readers.asleep.insert(id, waker.clone());
        drop(readers);
    }
}

impl<T> Drop for Place<'_, T> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            let mut readers = self.lock.readers();
            readers.count -= 1;
            let (_waker, was_last) = (readers.asleep.remove(&id), readers.count == 0);
            drop(readers);
            if was_last {
                self.lock.all_served.notify_one();
            }
        }
    }
}

/// The state machine's side of the lock.
pub(super) struct StateWriter<T> {
    lock: Arc<StateLock<T>>,
    /// The guard, and when it was acquired.
    held: Option<(OwnedRwLockWriteGuard<T>, Instant)>,
    paused_until: Option<Instant>,
    /// How many releases in a row have found waiting readers.
    pauses: u32,
}

impl<T> StateWriter<T> {
    pub(super) fn new(state: T) -> Self {
        let lock = StateLock {
            state: Arc::new(RwLock::new(state)),
            readers: Mutex::default(),
            all_served: Condvar::new(),
            last_owner: OnceLock::new(),
        };
        Self {
            lock: Arc::new(lock),
            held: None,
            paused_until: None,
            pauses: 0,
        }
    }

    /// Returns the readers' side.
    pub(super) fn shared(&self) -> &Arc<StateLock<T>> {
        &self.lock
    }

    /// Returns the state if this writer holds the lock.
    pub(super) fn held(&self) -> Option<&T> {
        self.held.as_ref().map(|(state, _)| &**state)
    }

    /// Takes the lock, unless this writer holds it already. It stays locked until [`release`](Self::release).
    pub(super) async fn acquire(&mut self) -> &mut T {
        let held = match self.held.take() {
            Some(held) => held,
            None => {
                self.pause().await;
                let state = Arc::clone(&self.lock.state).write_owned().await;
                (state, Instant::now())
            }
        };
        &mut self.held.insert(held).0
    }

    pub(super) fn release(&mut self) {
        let Some((state, acquired_at)) = self.held.take() else {
            return;
        };
        drop(state);
        let now = Instant::now();
        if self.lock.wake_readers() {
            self.pauses = self.pauses.wrapping_add(1);
            self.paused_until = Some(now + pause_after(now - acquired_at, self.pauses));
        } else {
            self.pauses = 0;
        }
    }

    async fn pause(&mut self) {
        let Some(until) = self.paused_until.take() else {
            return;
        };
        loop {
            // A woken reader may be scheduled on this very thread.
            yield_now().await;
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || self.lock.wait_for_readers(left.min(SLICE)) {
                return;
            }
        }
    }
}

impl<T> Drop for StateWriter<T> {
    fn drop(&mut self) {
        self.held = None;
        self.lock.wake_readers();
    }
}

/// The longest pause after the lock was held for `held`, for the `count`th time in a row with readers waiting.
///
/// With equal pauses, a reader whose executor always responds a little later would miss all of them. So every second pause is twice as
/// long, every fourth four times, and so on. Together they take less than a third of the time.
fn pause_after(held: Duration, count: u32) -> Duration {
    let factor = 1 << count.trailing_zeros().min(5);
    (held / 8).saturating_mul(factor).min(MAX_PAUSE)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::executor::block_on;
    use tokio_test::{assert_pending, assert_ready, task};

    use super::*;

    const BATCH: Duration = Duration::from_millis(8);

    #[test]
    fn pauses_take_under_a_third_of_the_time_and_some_outlast_a_batch() {
        let pauses = || (1..=64).map(|count| pause_after(BATCH, count));
        assert!(pauses().sum::<Duration>() < 64 * BATCH / 2);
        assert_eq!(pauses().max(), Some(4 * BATCH));
        assert_eq!(pause_after(Duration::MAX, 0), MAX_PAUSE);
    }

    #[test]
    fn a_busy_writer_pauses_for_a_woken_reader_and_continues_without_it() {
        let mut writer = StateWriter::new(0);
        let lock = Arc::clone(writer.shared());
        let mut reader = task::spawn(lock.read());
        *block_on(writer.acquire()) += 1;
        assert_pending!(reader.poll());
        std::thread::sleep(BATCH);
        let released_at = Instant::now();
        writer.release();
        assert!(reader.is_woken());
        *block_on(writer.acquire()) += 1;
        assert!(released_at.elapsed() >= pause_after(BATCH, 1));

        assert_pending!(reader.poll());
        writer.release();
        let mut next_batch = task::spawn(writer.acquire());
        assert_pending!(next_batch.poll());
        assert_eq!(*assert_ready!(reader.poll()), 2);
        assert_ready!(next_batch.poll());
    }

    #[test]
    fn a_reader_causes_pauses_until_it_is_dropped_and_survives_the_writer() {
        let mut writer = StateWriter::new(());
        let lock = Arc::clone(writer.shared());
        let mut reader = task::spawn(lock.read());
        block_on(writer.acquire());
        assert_pending!(reader.poll());
        assert!((0..100).all(|_| lock.wake_readers()));
        drop(reader);
        assert!(!lock.wake_readers());

        let mut reader = task::spawn(lock.read());
        assert_pending!(reader.poll());
        drop(writer);
        assert!(reader.is_woken());
        assert_ready!(reader.poll());
    }

    #[test]
    fn overlapping_readers_do_not_starve_the_writer() {
        let mut writer = StateWriter::new(());
        let lock = Arc::clone(writer.shared());
        let first = block_on(lock.read());
        let acquiring = pin!(writer.acquire());
        let (mut acquiring, mut second) = (task::spawn(acquiring), task::spawn(lock.read()));
        assert_pending!(acquiring.poll());
        assert_pending!(second.poll());
        drop(first);
        assert!(acquiring.is_woken());
        assert_ready!(acquiring.poll());
    }
}
