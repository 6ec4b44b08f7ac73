//! [`Turns`]: tells a task that has yielded from a combinator that merely polls again.
//!
//! `buffered` polls its input again after each item that it completes, without returning to the
//! runtime. Only tokio's cooperative budget shows the difference, because only a yield refills it.

use std::mem;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::task::coop::poll_proceed;

/// The most repeated polls that a pause waits for while the budget is empty. A busy neighbor in the
/// task can empty it before every poll, so that no refill ever shows.
const MAX_BLIND_REPEATS: u32 = 16;

/// The extra yields for each item that has taken a millisecond or more. A `LocalSet` polls its main
/// future, which may be the node, only after 61 turns of its tasks. Without these yields, that
/// would be 30 whole batches.
const YIELDS_PER_SLOW_ITEM: u32 = 2;

const MAX_EXTRA_YIELDS: u32 = 64;

/// The part of the budget that a pause never spends, so that the task's sockets keep working.
const RESERVE: u32 = 64;

/// More than tokio ever grants. A budget that outlasts this many units has no limit.
const UNLIMITED: u32 = 256;

/// Counts the polls of one pause.
pub(super) struct Turns {
    /// The items of the burst before the pause.
    items: u32,
    /// The budget that the last poll has left.
    budget: u32,
    /// The polls without a refill since the last yield that counted.
    repeats: u32,
    /// In a task, `None` until the first refill.
    extra_yields: Option<u32>,
}

impl Turns {
    /// Returns `None` if every poll counts as a yield: where there is no budget, as under
    /// `unconstrained` or another executor, and after a single item.
    pub(super) fn after(items: u32) -> Option<Self> {
        // One item causes only one repeated poll, which cannot end a pause. Most bursts of a stream
        // that is often idle are that short, and are spared the cost of reading the budget.
        if items == 1 {
            return None;
        }
        Some(Self {
            items,
            budget: mark(read_budget()?),
            repeats: 0,
            // The future of `block_on` is not a task, so it cannot be one of a `LocalSet`. There,
            // extra yields would only give the gate's share to the other branches of a `select!`.
            extra_yields: tokio::task::try_id().is_none().then_some(0),
        })
    }

    /// Returns whether this poll counts as a yield. `elapsed` is the time since the burst began.
    pub(super) fn count_poll(&mut self, elapsed: Duration) -> bool {
        let Some(budget) = read_budget() else {
            return true;
        };
        let counts = if budget > mem::replace(&mut self.budget, mark(budget)) {
            let millis = u32::try_from(elapsed.as_millis()).unwrap_or(u32::MAX);
            let owed = MAX_EXTRA_YIELDS.min(self.items.min(millis) * YIELDS_PER_SLOW_ITEM);
            let left = self.extra_yields.get_or_insert(owed);
            mem::replace(left, left.saturating_sub(1)) == 0
        } else {
            // A refill can go unseen, so the wait has a limit. A buffer runs empty before it has
            // polled more often than the burst had items, and then has to yield.
            self.repeats += 1;
            self.repeats > self.items || budget == 0 && self.repeats > MAX_BLIND_REPEATS
        };
        if counts {
            self.repeats = 0;
        }
        counts
    }
}

/// Returns the task's budget, or `None` if it has no limit.
fn read_budget() -> Option<u32> {
    // tokio does not tell the budget, so use it up. Dropping this guard restores all of it.
    let Poll::Ready(_restore) = poll_proceed(&mut Context::from_waker(Waker::noop())) else {
        return Some(0);
    };
    (1..UNLIMITED).find(|_| !spend_one())
}

/// Lowers the budget, so that the next turn shows as a refill. Returns what is left.
fn mark(budget: u32) -> u32 {
    budget - u32::from(budget > RESERVE && spend_one())
}

fn spend_one() -> bool {
    let proceed = poll_proceed(&mut Context::from_waker(Waker::noop()));
    proceed.map(|it| it.made_progress()).is_ready()
}
