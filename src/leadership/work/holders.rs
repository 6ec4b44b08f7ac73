//! Which tasks hold a `Term` outside a job, as in a loop over `terms()`. Their writes are [bound](super::binding) to it.
#![expect(clippy::disallowed_types, reason = "tasks share it, not the node")]

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::binding::Job;
use crate::leadership::lease::Token;
use crate::leadership::reports::Shared;
use crate::runtime::caller::Caller;

/// For each task, how many `Term`s of each token it holds.
#[derive(Debug, Default)]
pub(crate) struct Holders(Mutex<HashMap<Caller, BTreeMap<Token, usize>>>);

impl Holders {
    /// The oldest term that the calling task holds. An item of that term may still be in progress, and must not write in a later one.
    pub(super) fn token(&self) -> Option<Token> {
        lock(&self.0)
            .get(&Caller::current())?
            .keys()
            .next()
            .copied()
    }

    fn add(&self, task: Caller, token: Token) {
        let mut tasks = lock(&self.0);
        *tasks.entry(task).or_default().entry(token).or_default() += 1;
    }

    fn remove(&self, task: Caller, token: Token) {
        let mut tasks = lock(&self.0);
        let Some(counts) = tasks.get_mut(&task) else {
            return;
        };
        counts.entry(token).and_modify(|count| *count -= 1);
        counts.retain(|_, count| *count > 0);
        if counts.is_empty() {
            tasks.remove(&task);
        }
    }
}

/// The task that last received or used one `Term`. `None`: only this crate has had it, or a job, which binds its own writes.
#[derive(Default)]
pub(super) struct Holder(Mutex<Option<Caller>>);

impl Holder {
    #[inline]
    pub(super) fn move_here(&self, node: &Arc<Shared>, token: Token) {
        let Some(holders) = node.holders.get() else {
            return;
        };
        let (mut holder, task) = (lock(&self.0), Caller::current());
        if *holder == Some(task) {
            return;
        }
        if let Some(previous) = holder.take() {
            holders.remove(previous, token);
        }
        // The rest of a job's task, such as a web server that is joined with it, has no part in the term.
        if Job::current(node).is_none() {
            holders.add(*holder.insert(task), token);
        }
    }

    #[inline]
    pub(super) fn release(&mut self, node: &Shared, token: Token) {
        if let Some(holders) = node.holders.get()
            && let Some(task) = lock(&self.0).take()
        {
            holders.remove(task, token);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
