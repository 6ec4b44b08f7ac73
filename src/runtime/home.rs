//! [`HomeRuntime`]: lets a `drop` use the runtime that polled the value, wherever that value is dropped.

use std::pin::pin;
use std::time::Duration;

use tokio::runtime::Handle;

use crate::runtime::clock::Alarm;

/// The runtime in which a value was polled, if any.
#[derive(Default)]
pub(crate) struct HomeRuntime(Option<Handle>);

impl HomeRuntime {
    pub(crate) fn current() -> Self {
        Self(Handle::try_current().ok())
    }

    /// Runs `work` inside the runtime, because tokio's timers and `spawn` panic outside it. They also panic after the runtime has shut
    /// down, so `work` is skipped then.
    pub(crate) fn run(&self, work: impl FnOnce()) {
        let Some(runtime) = &self.0 else {
            return work();
        };
        // A thread that is exiting cannot enter a runtime.
        let is_exiting = Handle::try_current().is_err_and(|it| it.is_thread_local_destroyed());
        let entered = (!is_exiting).then(|| runtime.enter());
        if entered.is_none() || has_shut_down() {
            return tracing::debug!("skipping the cleanup of a drop, because its runtime is gone");
        }
        work();
    }
}

/// Whether the current runtime has shut down. tokio has no method for that, but it then fires every timer as soon as it is set.
fn has_shut_down() -> bool {
    Alarm::default().is_available() && {
        let mut timer = pin!(tokio::time::sleep(Duration::from_secs(86_400)));
        let deadline = timer.deadline();
        timer.as_mut().reset(deadline);
        timer.is_elapsed()
    }
}
