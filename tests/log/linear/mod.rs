//! Checks with an existing checker (stateright's) that clients of a replicated key-value store get linearizable answers. `simulated` runs the
//! log under random faults, and `tests/services/replicated` does the same for typed state. `tests/programs/linear` checks real processes.

mod book;
mod clients;
#[expect(dead_code, reason = "`tests/programs` uses the rest")]
mod history;
mod kv;
mod replaced;
mod simulated;

use std::time::Duration;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}
