//! Takes the state as it is now for a snapshot, a digest or a backup, so that the rest of that work does not delay commands.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use super::state::State;
use super::stored::Stored;
use crate::encoding::document::{Specimen, Value};
use crate::runtime::blocking;
use crate::runtime::clock::now;

/// From this size on, a state is checked, hashed and freed on another thread, while commands continue.
const LARGE: usize = 256 << 10;

/// After a pause of this length, which is about the longest write of etcd, the process logs once how to avoid it.
const LONG_PAUSE: Duration = Duration::from_millis(100);

/// The remaining work on a state, which does not need the original.
pub(super) struct Capture<R> {
    is_slow: bool,
    work: Box<dyn FnOnce() -> Finished<R> + Send>,
}

pub(super) struct Finished<R> {
    /// The size of the encoded state, or 0 if it cannot be encoded.
    pub(super) len: usize,
    pub(super) result: Result<R, String>,
}

impl<R> Finished<R> {
    fn failed(reason: String) -> Self {
        let result = Err(reason);
        Self { len: 0, result }
    }
}

impl<R: Send + 'static> Capture<R> {
    /// Copies the state if that is [cheap](super::StateMachine::cheap_copy), and calls `encode` otherwise.
    pub(super) fn new(
        state: &dyn State,
        encode: fn(&dyn Value) -> Result<Specimen, String>,
        finish: impl FnOnce(Specimen) -> Result<R, String> + Send + 'static,
    ) -> Self {
        let finish = move |draft: Result<Specimen, String>| Finished {
            len: draft.as_ref().map_or(0, Specimen::len),
            result: draft.and_then(|draft| guarded(|| finish(draft))),
        };
        let draft = match guarded(|| Ok(state.boxed_copy())) {
            Ok(Some(copy)) => {
                // The copy is dropped before the checks, which need memory for a decoded state.
                let work = move || finish(guarded(move || encode(&*copy)));
                let work = Box::new(blocking::with_context(work));
                let is_slow = true;
                return Self { is_slow, work };
            }
            Ok(None) => guarded(|| encode(state)),
            Err(reason) => Err(reason),
        };
        Self {
            is_slow: draft.as_ref().is_ok_and(|draft| draft.len() >= LARGE),
            work: Box::new(blocking::with_context(move || finish(draft))),
        }
    }

    /// Calls `begin` with the [twin](super::twin) once that has all commands so far. Without a twin, `begin` gets the serving copy.
    pub(super) fn of(
        stored: &Stored,
        begin: impl FnOnce(&dyn State) -> Self + Send + 'static,
    ) -> Self {
        let Some(twin) = stored.twin.upgrade().filter(|it| !it.has_failed()) else {
            let (began, capture) = (now(), begin(&*stored.state));
            if capture.is_slow {
                log_long_pause(now() - began);
            }
            return capture;
        };
        let (give, take) = sync_channel(1);
        twin.visit(move |state| {
            // The node may have ended.
            let _ = give.send(begin(&**state));
            Ok(())
        });
        take.try_recv().unwrap_or_else(|_| {
            let failed = |_| Finished::failed("its second copy has just been dropped".to_owned());
            let work = Box::new(move || take.recv().map_or_else(failed, Self::finish_blocking));
            let is_slow = true;
            Self { is_slow, work }
        })
    }

    /// Finishes the work on this thread.
    pub(super) fn finish_blocking(self) -> Finished<R> {
        (self.work)()
    }

    /// Finishes the work, on another thread unless it is short, or the system refuses to start one.
    ///
    /// That thread keeps the usual priority, because the log grows until the snapshot is stored. At nice 5, the longest write was 30%
    /// shorter. But beside four busy processes, a snapshot of 100 MB took 2.7 times as long, and the directory doubled to 1.6 GB, which
    /// exceeds the recommended volume of 1.2 GB. `benches/etcd/typed.py` measures both effects.
    pub(super) async fn finish(self) -> Finished<R> {
        if !self.is_slow {
            return self.finish_blocking();
        }
        // A thread that fails to start drops its closure, so the work follows once the thread runs.
        let (give, take) = sync_channel::<Self>(1);
        let thread = move || take.recv().map(Self::finish_blocking);
        let Ok(answer) = blocking::run("state-encode", thread) else {
            return self.finish_blocking();
        };
        // The thread waits for this message.
        let _ = give.send(self);
        let finished = answer.await.ok().and_then(Result::ok);
        finished.unwrap_or_else(|| Finished::failed("its thread has panicked".to_owned()))
    }
}

/// Drops its value on another thread. Freeing a state takes about as long as encoding it.
pub(super) struct Discarded<T: Send + 'static>(pub(super) Option<T>);

impl<T: Send + 'static> Drop for Discarded<T> {
    fn drop(&mut self) {
        let value = self.0.take();
        // If no thread can be started, this call drops the value.
        let _ = blocking::run("state-free", blocking::with_context(move || drop(value)));
    }
}

fn log_long_pause(pause: Duration) {
    static LOGGED: Once = Once::new();
    if pause >= LONG_PAUSE {
        LOGGED.call_once(|| tracing::warn!(
            "this node has paused its writes and reads for {pause:.0?} to encode its state. To avoid that, start it in a cluster with \
             `StateMachine::NO_SIDE_EFFECTS` if `apply` has none, or implement `StateMachine::cheap_copy`"
        ));
    }
}

/// Turns a panic of the user's code into an error. That code has only read the state, so the node can continue.
fn guarded<R>(work: impl FnOnce() -> Result<R, String>) -> Result<R, String> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err("copying, encoding or dropping it has panicked".to_owned()))
}
