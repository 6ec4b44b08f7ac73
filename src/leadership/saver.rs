//! [`Saver`]: decides when a loaded state is saved, and reports what is lost.
//!
//! All saves under one token run one after the other, and only the end of the lease cancels one. A cancelled save could still arrive,
//! and overwrite a later one under the same token.

use std::error::Error;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, join, select};
use tokio::time::{Instant, sleep, timeout};

use super::activation::{BoxError, patience, warn_while};
use super::expiry::Expiry;
use super::job_log::{JobLog, log};
use super::runs::Outcome;
use super::slot::{Slot, Usage};
use super::{Term, Token};

/// The pause after the first failed save. It doubles with each failure.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Closes the slot when it is dropped, however the job ends.
pub(super) struct Saver<'a, S> {
    log: &'a JobLog,
    term: &'a Term,
    slot: &'a Slot<S>,
    expiry: Expiry<'a>,
    state: &'a S,
    usage: &'a Usage,
    /// How many uses had ended before the last complete save began.
    saved: u64,
    /// How many uses had begun by the end of the last save that did not wait for them.
    saved_early: u64,
    /// The number of failed saves in a row.
    failures: u32,
    is_saving: bool,
}

impl<'a, S> Saver<'a, S> {
    pub(super) fn new(
        log: &'a JobLog,
        term: &'a Term,
        slot: &'a Slot<S>,
        expiry: Expiry<'a>,
        state: &'a S,
        usage: &'a Usage,
    ) -> Self {
        Self {
            log,
            term,
            slot,
            expiry,
            state,
            usage,
            saved: 0,
            saved_early: 0,
            failures: 0,
            is_saving: false,
        }
    }

    fn has_changes(&self) -> bool {
        self.usage.begun() > self.saved
    }

    /// Saves periodically if the program has asked for that, and before the lease runs out. A failure does not end the token.
    pub(super) async fn save_until_ending(
        &mut self,
        save: &impl AsyncFn(Token, &S) -> Result<(), BoxError>,
    ) {
        let mut intervals = self.slot.interval.subscribe();
        loop {
            let interval = intervals.borrow_and_update().unwrap_or(Duration::MAX);
            let due = {
                let (ending, changed) = (pin!(self.term.watch_ending()), pin!(intervals.changed()));
                let due = pin!(timeout(interval, self.await_expiry()));
                match select(select(ending, changed), due).await {
                    Either::Left((Either::Left(_), _)) => return,
                    Either::Left((Either::Right(_), _)) => continue,
                    Either::Right((due, _)) => due,
                }
            };
            if self.try_save(save).await
                && let Ok(uses) = due
            {
                self.on_saved(uses);
            }
        }
    }

    /// Waits until the state must be saved because its lease is about to end. Returns the number of uses if all of them have ended.
    async fn await_expiry(&self) -> Option<u64> {
        loop {
            self.expiry.near().await;
            if !self.has_changes() {
                sleep(self.expiry.step()).await;
                continue;
            }
            // The pause after a failure runs beside the wait for the guards, so that the two do not add up.
            let pause = FIRST_PAUSE * self.failures.min(1);
            let (uses, _) = join(self.await_guards(), timeout(pause, self.expiry.urgent())).await;
            if self.expiry.time_left().is_some() {
                return uses;
            }
        }
    }

    /// Waits until no guard is left, and returns the number of uses. `None`: the lease is about to end, so the save cannot wait for them.
    async fn await_guards(&self) -> Option<u64> {
        match select(pin!(self.usage.idle()), pin!(self.expiry.urgent())).await {
            Either::Left((uses, _)) => Some(uses),
            Either::Right(_) => None,
        }
    }

    /// Saves after the last request, and again whenever a job has used the state since, until no job is left.
    ///
    /// The first save does not wait for the jobs, because one that hangs would then cost the changes of all requests.
    /// The handover began at `since`, and a periodic save may have used up part of it.
    pub(super) async fn save_last_changes(
        &mut self,
        since: Instant,
        save: &impl AsyncFn(Token, &S) -> Result<(), BoxError>,
    ) {
        let (log, token) = (self.log, self.term.token());
        let (jobs, patience) = (&log.owner().job_terms, patience(log.drain_timeout()));
        let (mut half_time, mut has_waited) =
            (pin!(sleep(patience.saturating_sub(since.elapsed()))), false);
        self.failures = 0;
        loop {
            while self.has_changes() {
                let uses = match has_waited {
                    true => Some(self.await_guards().await),
                    false => match select(pin!(self.await_guards()), half_time.as_mut()).await {
                        Either::Left((uses, _)) => Some(uses),
                        Either::Right(_) => None,
                    },
                };
                // Without the early save, one stalled client would cost every change that the other requests have made.
                let uses = uses.unwrap_or_else(|| {
                    log!(warn, log, %token, "requests or jobs still hold the state after {patience:?}, so it is saved now and again after them: end long requests at `guard.ending()`");
                    has_waited = true;
                    None
                });
                self.save_until_done(save).await;
                self.on_saved(uses);
                if uses.is_some() {
                    break;
                }
            }
            select(pin!(self.usage.exceeds(self.saved)), pin!(jobs.idle())).await;
            if self.slot.close_if(token, || !self.has_changes()) {
                return;
            }
            // A job that works through a batch would otherwise cause one save for each item.
            let (idle, near) = (pin!(jobs.idle()), pin!(self.expiry.near()));
            let _ = timeout(patience / 10, select(idle, near)).await;
        }
    }

    fn on_saved(&mut self, uses: Option<u64>) {
        match uses {
            Some(uses) => self.saved = uses,
            None => self.saved_early = self.usage.begun(),
        }
    }

    /// The end of the lease or of the drain timeout cancels the attempts.
    async fn save_until_done(&mut self, save: &impl AsyncFn(Token, &S) -> Result<(), BoxError>) {
        let mut pause = FIRST_PAUSE;
        while !self.try_save(save).await {
            let _ = timeout(pause, self.expiry.urgent()).await;
            pause = MAX_PAUSE.min(pause * 2);
        }
    }

    /// Saves once, and returns whether that has succeeded. Failures are logged less and less often, because all shares fail together.
    async fn try_save(&mut self, save: &impl AsyncFn(Token, &S) -> Result<(), BoxError>) -> bool {
        let (log, token, state) = (self.log, self.term.token(), self.state);
        let attempt = async { Outcome(save(token, state).await) };
        let attempt = warn_while(attempt, |waited| {
            log!(warn, log, %token, "the state is still saving after {waited:?}, and no other save can begin until this one returns: give `save` a timeout");
        });
        self.is_saving = true;
        let error = self.term.catch(log.name(), None, attempt).await;
        self.is_saving = false;
        let Some(error) = error else {
            self.failures = 0;
            return true;
        };
        self.failures = self.failures.saturating_add(1);
        if self.failures.is_power_of_two() {
            let error: &(dyn Error + 'static) = &*error;
            log!(warn, log, %token, error, failures = self.failures, "cannot save the state (will retry)");
        }
        false
    }
}

impl<S> Drop for Saver<'_, S> {
    fn drop(&mut self) {
        let token = self.term.token();
        self.slot.close(token);
        if self.has_changes() {
            let loss = if self.saved_early == self.usage.begun() {
                "the state was dropped, and the changes that its last requests or jobs made after the early save are lost"
            } else {
                "the state was dropped without being saved, so its changes since the last save are lost"
            };
            log!(warn, self.log, %token, "{loss}: {}", self.log.cause_of_end(token));
        } else if self.is_saving {
            // A periodic save also runs without changes. It may have stored only a part of the state, or may still arrive.
            log!(warn, self.log, %token, "the state was dropped during a save, but it had not changed since the last complete one: {}", self.log.cause_of_end(token));
        }
    }
}
