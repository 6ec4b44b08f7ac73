//! [`Holders`]: which tasks hold a `Term` outside a job, as in a loop over `terms()`. Their writes are bound to it.
#![expect(clippy::disallowed_types, reason = "tasks share it, not the node")]

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::leadership::lease::Token;
use crate::runtime::caller::Caller;

/// For each task, how many `Term`s of each token it holds.
#[derive(Debug, Default)]
pub(crate) struct Holders(Mutex<HashMap<Caller, BTreeMap<Token, isize>>>);

/// The task that holds one `Term`. `None`: only this crate has had it, or a job, which binds its own writes.
pub(crate) type Holder = Mutex<Task>;
type Task = Option<Caller>;

impl Holders {
    /// The oldest term that the calling task holds. An item of that term may still be in progress, and must not write in a later one.
    pub(crate) fn token(&self) -> Option<Token> {
        let tasks = lock(&self.0);
        tasks.get(&Caller::current())?.keys().next().copied()
    }

    /// Takes a `Term` from its holder, and gives it to the `next` one, which depends on that holder.
    #[inline(never)] // Inlined, it costs each item of a gate 20 instructions, even without a replicated state.
    pub(crate) fn pass(&self, holder: &Holder, token: Token, next: impl FnOnce(Task) -> Task) {
        let mut holder = lock(holder);
        let previous = *holder;
        *holder = next(previous);
        for (task, step) in [(previous, -1), (*holder, 1)] {
            if let Some(task) = task.filter(|_| previous != *holder) {
                let mut tasks = lock(&self.0);
                let counts = tasks.entry(task).or_default();
                *counts.entry(token).or_default() += step;
                counts.retain(|_, count| *count > 0);
                if counts.is_empty() {
                    tasks.remove(&task);
                }
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
