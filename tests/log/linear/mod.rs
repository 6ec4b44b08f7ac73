//! Checks with an existing checker (stateright's) that clients of a replicated key-value store get linearizable answers. One test runs the
//! simulated log under random faults. Another runs real processes that are killed, stopped and cut off from each other.

mod book;
mod clients;
mod history;
mod kv;
#[cfg(unix)]
mod processes;
mod replaced;
mod simulated;

use std::time::Duration;

#[cfg(unix)]
use support::seeds::number;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}
