//! [`Holders`]: which tasks hold a `Term` outside a job, as in a loop over `terms()`. Their writes are bound to it.
#![expect(clippy::disallowed_types, reason = "tasks share it, not the node")]

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::leadership::lease::Token;
use crate::runtime::caller::Caller;

/// For each task, how many `Term`s of each token it holds.
#[derive(Debug, Default)]
pub(crate) struct Holders(Mutex<HashMap<Caller, BTreeMap<Token, usize>>>);

/// The task that holds one `Term`. `None`: only this crate has had it, or a job, which binds its own writes.
pub(crate) type Holder = Mutex<Option<Caller>>;

impl Holders {
    /// The oldest term that the calling task holds. An item of that term may still be in progress, and must not write in a later one.
    pub(crate) fn token(&self) -> Option<Token> {
        lock(&self.0)
            .get(&Caller::current())?
            .keys()
            .next()
            .copied()
    }

    /// Takes a `Term` from its holder, unless that is the calling task, and gives it to the calling task if that `may_hold` it.
    pub(crate) fn claim(&self, holder: &Holder, token: Token, may_hold: bool) {
        let (mut holder, task) = (lock(holder), Caller::current());
        if *holder != Some(task) {
            holder
                .take()
                .inspect(|previous| self.remove(previous, token));
            if may_hold {
                *lock(&self.0)
                    .entry(*holder.insert(task))
                    .or_default()
                    .entry(token)
                    .or_default() += 1;
            }
        }
    }

    pub(crate) fn release(&self, holder: &Holder, token: Token) {
        lock(holder).inspect(|task| self.remove(task, token));
    }

    fn remove(&self, task: &Caller, token: Token) {
        let mut tasks = lock(&self.0);
        let counts = tasks.entry(*task).or_default();
        counts.entry(token).and_modify(|count| *count -= 1);
        counts.retain(|_, count| *count > 0);
        if counts.is_empty() {
            tasks.remove(task);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
