//! A clock for tests that need both real sockets and short timeouts.

use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

const TICK: Duration = Duration::from_millis(2);

/// From now on, tokio's clock stands still whenever this runtime's thread does not get the CPU. Needs a runtime with one thread.
///
/// On the real clock, an overloaded host ends a lease or a handshake that the test expects to last. A paused clock is no remedy, because
/// it jumps to the next timeout while bytes are still in the kernel. This clock advances by one small tick per turn of the runtime,
/// and never faster than real time. Other threads do not see this clock, and code between two calls of `block_on` sees it only after
/// `Runtime::enter`. If the clock is already paused, this function does nothing.
pub fn ignore_stalls() {
    if is_paused() {
        return;
    }
    tokio::time::pause();
    let (tick, mut ticks) = mpsc::channel(1);
    // As long as a blocking task runs, a paused clock does not jump. The task ends when the runtime drops the receiver.
    tokio::task::spawn_blocking(move || {
        while !tick.is_closed() {
            thread::sleep(TICK);
            // If the last tick is still waiting, the runtime has not had the CPU.
            let _ = tick.try_send(());
        }
    });
    tokio::spawn(async move {
        while ticks.recv().await.is_some() {
            tokio::time::advance(TICK).await;
        }
    });
}

fn is_paused() -> bool {
    let (before, start) = (tokio::time::Instant::now(), Instant::now());
    while Instant::now() == start {
        std::hint::spin_loop();
    }
    tokio::time::Instant::now() == before
}
