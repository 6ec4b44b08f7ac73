//! [`Turns`]: tells a task that has yielded from a combinator that merely polls again.
//!
//! `buffered` polls its input again after `Pending`, without returning to the runtime. Only tokio's
//! cooperative budget shows the difference, because only a real yield refills it.

use std::mem;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use tokio::task::coop::poll_proceed;

/// How much blocking one yield makes up for. A `LocalSet` polls its main future only after 61 turns
/// of its tasks, so a fixed number of yields per slow item would starve a node in that future.
const TIME_PER_YIELD: Duration = Duration::from_micros(500);

/// The most blocking that a pause makes up for, which is enough for two such rounds.
const MAX_DEBT: Duration = Duration::from_millis(64);

/// After this many polls without a refill, the stream proceeds anyway. A nested executor never
/// refills the budget, and a neighbor in the task can use it up before every poll. The limit is
/// several times the items of a burst, so that even a very wide `buffered` runs empty first.
const MAX_REPEATS: u32 = 4_096;

/// The budget that a stream spends when it proceeds. The next turn then shows as a refill even if
/// other futures of the task have used a little of the new budget.
const MARGIN: u32 = 16;

/// More than tokio ever grants. A budget that outlasts this many units has no limit.
const UNLIMITED: u32 = 256;

/// Counts the turns that a stream owes to the rest of its task and its thread.
pub(super) struct Turns {
    /// The budget that the last poll has left.
    budget: u32,
    polled_at: Instant,
    /// The time for which the task has run without yielding, less what its yields have made up for.
    debt: Duration,
    /// The polls since the last refill.
    repeats: u32,
}

impl Turns {
    /// For a task that has not blocked so far.
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            budget: 0,
            polled_at: now,
            debt: Duration::ZERO,
            repeats: 0,
        }
    }

    /// For a task that may have been running since `start`.
    pub(super) fn since(start: Instant, now: Instant) -> Self {
        Self {
            budget: spend(1).map_or(0, |before| before.saturating_sub(1)),
            debt: MAX_DEBT.min(now.saturating_duration_since(start)),
            ..Self::new(now)
        }
    }

    /// Whether the task has yielded since the last call, and often enough for the time that it has
    /// blocked. Always `true` without a budget, as under `unconstrained` or another executor.
    #[cold]
    pub(super) fn have_passed(&mut self, now: Instant) -> bool {
        let elapsed = now.saturating_duration_since(mem::replace(&mut self.polled_at, now));
        let Some(budget) = spend(1) else {
            return true;
        };
        let is_refilled = budget > mem::replace(&mut self.budget, budget.saturating_sub(1));
        if is_refilled {
            self.debt = self.debt.saturating_sub(elapsed.max(TIME_PER_YIELD));
            self.repeats = 0;
        } else {
            self.debt = MAX_DEBT.min(self.debt + elapsed);
            self.repeats += 1;
        }
        let have_passed = is_refilled && self.debt.is_zero() || self.repeats >= MAX_REPEATS;
        if have_passed {
            spend(MARGIN);
            self.budget = self.budget.saturating_sub(MARGIN);
            (self.debt, self.repeats) = (Duration::ZERO, 0);
        }
        have_passed
    }
}

/// Spends up to this many units of the task's budget. Returns the budget that the task had before,
/// or `None` if there is no limit.
fn spend(units: u32) -> Option<u32> {
    let mut cx = Context::from_waker(Waker::noop());
    let mut spend_one = || poll_proceed(&mut cx).map(|it| it.made_progress());
    let before = match poll_proceed(&mut Context::from_waker(Waker::noop())) {
        Poll::Pending => Some(0),
        // tokio does not tell the budget, so use it up. Dropping the guard restores all of it.
        Poll::Ready(_restore) => (1..UNLIMITED).find(|_| spend_one().is_pending()),
    };
    for _ in 0..units {
        let _ = spend_one();
    }
    before
}
