//! SIGTERM and Ctrl-C. Once tokio has caught a signal, it swallows that signal forever. So this file makes both terminate the
//! process again after the last replica has stopped.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
#[cfg(unix)]
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;

use super::Replica;
use crate::runtime::blocking;

/// Signals within this time count as one. `timeout` and some process managers send them to a process, and again to its group.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(100);

/// Whether the next signal ends the process. Exists from the first call of [`Replica::stop_signal`] on.
static IS_FATAL: OnceLock<Arc<AtomicBool>> = OnceLock::new();

/// The number of [`Listener`]s.
static LISTENERS: AtomicUsize = AtomicUsize::new(0);

/// A replica has run since signals were last made fatal again.
static HAS_RUN: AtomicBool = AtomicBool::new(false);

impl Replica {
    /// Waits for SIGTERM, which Kubernetes and systemd send to stop a process, or for Ctrl-C.
    ///
    /// After the first call, these signals no longer terminate the process by themselves. [`run`](Self::run) treats a
    /// second signal as a request to return immediately. Once every `run` has returned and no task is waiting in this
    /// function, the next signal terminates the process, even if the process hangs. Calling this function again resumes
    /// catching the signals.
    pub async fn stop_signal() {
        let _listener = Listener::new();
        let mut interrupt = pin!(tokio::signal::ctrl_c());
        #[cfg(unix)]
        let mut terminate =
            tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate());
        poll_fn(|cx| {
            #[cfg(unix)]
            if let Ok(terminate) = &mut terminate
                && terminate.poll_recv(cx).is_ready()
            {
                IS_FATAL.get_or_init(exit_switch);
                return Poll::Ready(());
            }
            // An error means that the signal cannot be observed.
            let polled = interrupt.as_mut().poll(cx).map(drop);
            // Install our handler only after tokio's. Otherwise it would swallow a signal that arrives between the two.
            IS_FATAL.get_or_init(exit_switch);
            polled
        })
        .await;
    }
}

/// While the result is `true`, a signal ends the process. On Windows, tokio passes on a signal that nobody waits for.
fn exit_switch() -> Arc<AtomicBool> {
    let switch = Arc::default();
    #[cfg(unix)]
    for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
        // An exit with the status that shells report: the first process of a container cannot die of these signals.
        let _ = signal_hook::flag::register_conditional_shutdown(
            signal,
            128 + signal,
            Arc::clone(&switch),
        );
    }
    switch
}

/// Whether the program stops by [`Replica::stop_signal`].
pub(super) fn are_caught() -> bool {
    IS_FATAL.get().is_some()
}

/// Waits for a signal that is not a copy of the one that has just come.
pub(super) async fn another_signal() {
    let first = Instant::now();
    loop {
        Replica::stop_signal().await;
        if first.elapsed() > DUPLICATE_WINDOW {
            return;
        }
    }
}

/// A part of the program that acts on the next signal.
pub(super) struct Listener(());

impl Listener {
    fn new() -> Self {
        LISTENERS.fetch_add(1, SeqCst);
        if let Some(is_fatal) = IS_FATAL.get() {
            is_fatal.store(false, SeqCst);
        }
        Self(())
    }

    pub(super) fn for_run() -> Self {
        HAS_RUN.store(true, SeqCst);
        Self::new()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let is_last = LISTENERS.fetch_sub(1, SeqCst) == 1 && HAS_RUN.swap(false, SeqCst);
        if let Some(is_fatal) = IS_FATAL.get().filter(|_| is_last) {
            // A follower stops within a millisecond. The copy of its signal must not cut off the requests of its web server.
            let _ = blocking::run("last-signal", || {
                blocking::pause(DUPLICATE_WINDOW);
                is_fatal.store(LISTENERS.load(SeqCst) == 0, SeqCst);
                // A listener may have been added between the load and the store.
                is_fatal.fetch_and(LISTENERS.load(SeqCst) == 0, SeqCst);
            });
        }
    }
}
