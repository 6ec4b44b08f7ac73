//! Replaces the random seeds and the date on one thread, so that a simulation of whole services replays exactly.

use std::cell::Cell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Instant, SystemTime};

use super::now;

thread_local! {
    static SCRIPT: Cell<Option<Script>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
struct Script {
    last_seed: u64,
    origin: (Instant, SystemTime),
}

/// From now on, this thread's seeds follow from `seed`, and its date advances with tokio's clock.
pub(crate) fn begin(seed: u64, date: SystemTime) {
    SCRIPT.set(Some(Script {
        last_seed: seed,
        origin: (now(), date),
    }));
}

pub(super) fn seed() -> Option<u64> {
    let (mut script, mut hasher) = (SCRIPT.get()?, DefaultHasher::new());
    script.last_seed.hash(&mut hasher);
    script.last_seed = hasher.finish();
    SCRIPT.set(Some(script));
    Some(script.last_seed)
}

/// `None`: this thread runs no simulation.
pub(crate) fn date() -> Option<SystemTime> {
    let (instant, date) = SCRIPT.get()?.origin;
    date.checked_add(now().saturating_duration_since(instant))
}
