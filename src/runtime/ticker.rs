//! [`Ticker`]: a coarse timer that needs no runtime.
//!
//! A caller's runtime may lack timers, which tokio reveals only by a panic, and any runtime may be blocked. So all tickers of the
//! process share one thread, which runs only while there are any.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::coop::unconstrained;

use super::blocking;
use super::clock::is_paused;

const TICK: Duration = Duration::from_secs(1);

/// Whether the thread runs. It sends this value at each tick.
static TICKS: LazyLock<watch::Sender<bool>> = LazyLock::new(watch::Sender::default);

pub(crate) enum Ticker {
    /// A test has paused tokio's clock, so real time does not count.
    Paused,
    Real(watch::Receiver<bool>),
}

impl Ticker {
    /// Returns within one tick, at a moment from which the ticks are whole. Never ticks if the system refuses a thread.
    pub(crate) async fn start() -> Self {
        if is_paused() {
            return Self::Paused;
        }
        // The thread ends under the same lock, and only if it finds no receiver.
        let ticks = TICKS.subscribe();
        TICKS.send_if_modified(|is_running| {
            *is_running = *is_running || blocking::run("ticker", tick_while_needed).is_ok();
            false
        });
        let mut ticker = Self::Real(ticks);
        ticker.tick().await;
        ticker
    }

    /// Ticks that the caller has missed count as one.
    pub(crate) async fn tick(&mut self) {
        match self {
            Self::Paused => tokio::time::sleep(TICK).await,
            // Under a nested executor, nothing renews tokio's budget.
            Self::Real(ticks) => drop(unconstrained(ticks.changed()).await),
        }
    }
}

fn tick_while_needed() {
    let mut is_needed = true;
    while is_needed {
        blocking::pause(TICK);
        TICKS.send_modify(|is_running| {
            is_needed = TICKS.receiver_count() > 0;
            *is_running = is_needed;
        });
    }
}
