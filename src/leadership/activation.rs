//! The job behind a [`Stateful`](super::Stateful): under each token it loads the state, offers it to requests and jobs, and saves it.

use std::error::Error;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use tokio::time::{sleep, timeout};

use super::job_log::{JobLog, log};
use super::manual::DRAIN_TIMEOUT;
use super::runs::{Outcome, Runs};
use super::slot::{Entry, Offer, Slot, Usage};
use super::{Leadership, Term, Token};

type BoxError = Box<dyn Error + Send + Sync>;

/// The pause after the first failed save. It doubles with each failure.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

const MAX_PAUSE: Duration = Duration::from_secs(2);

/// A load that takes this long gets a warning, and another one each time that its duration has doubled.
pub(super) const SLOW_LOAD: Duration = Duration::from_secs(10);

#[track_caller]
pub(super) fn activate<S, L, V>(
    view: &Leadership,
    slot: Arc<Slot<S>>,
    load: L,
    save: V,
) -> impl Future<Output = ()> + use<S, L, V>
where
    L: AsyncFn(Token) -> Result<S, BoxError>,
    V: AsyncFn(Token, &S) -> Result<(), BoxError>,
{
    let mut runs = Runs::new(view, true);
    let log = runs.log();
    async move {
        while let Some(mut term) = runs.next().await {
            term.mark_keeper();
            let token = term.token();
            let work = Box::pin(async {
                let _open = Open::new(&slot, token);
                match load_until_ending(&log, &mut term, load(token)).await {
                    Some(Outcome(Ok(state))) => serve(&log, term, &slot, state, &save).await,
                    Some(Outcome(Err(error))) => return Outcome(Err(error)),
                    None => {
                        log!(info, log, %token, "cancelled loading the state, because of a handover");
                    }
                }
                Outcome(Ok(()))
            });
            runs.attempt(token, work).await;
        }
    }
}

/// Returns `None` if a handover begins first, and no job is left that could need the state. Nobody has seen it then, so there is
/// nothing to save.
async fn load_until_ending<S>(
    log: &JobLog,
    term: &mut Term,
    load: impl Future<Output = Result<S, BoxError>>,
) -> Option<Outcome<S>> {
    let token = term.token();
    let unwanted = async {
        term.ending().await;
        log.owner().job_terms.idle().await;
    };
    let mut loading = select(Box::pin(unwanted), Box::pin(load));
    let (mut waited, mut pause) = (Duration::ZERO, SLOW_LOAD);
    loop {
        match timeout(pause, &mut loading).await {
            Ok(Either::Left(_)) => return None,
            Ok(Either::Right((loaded, _))) => return Some(Outcome(loaded)),
            Err(_) => waited += pause,
        }
        log!(warn, log, %token, "the state is still loading after {waited:?}, so its requests are waiting or failing: give `load` a timeout");
        pause = waited;
    }
}

async fn serve<S>(
    log: &JobLog,
    mut term: Term,
    slot: &Slot<S>,
    state: S,
    save: &impl AsyncFn(Token, &S) -> Result<(), BoxError>,
) {
    term.report_itself();
    let (token, state, usage) = (term.token(), Arc::new(state), Usage::default());
    let mut unsaved = Unsaved {
        log,
        slot,
        token,
        usage: &usage,
        saved: 0,
        was_saved_early: false,
    };
    let offer = Offer::Loaded(token, Arc::clone(&state), usage.clone());
    drop(slot.offer.send_replace(offer));
    if !term.is_ending() {
        let entry = Entry::new(token, &state, &usage);
        drop(slot.entry.send_replace(Some(entry)));
        save_until_ending(log, &mut term, slot, &*state, save).await;
        drop(slot.entry.send_replace(None));
    }
    save_last_changes(&term, &mut unsaved, &*state, save).await;
}

/// Saves after the last request, and again whenever a job has used the state since, until no job is left.
///
/// The first save does not wait for the jobs, because one that hangs would then cost the changes of all requests.
async fn save_last_changes<S>(
    term: &Term,
    unsaved: &mut Unsaved<'_, S>,
    state: &S,
    save: &impl AsyncFn(Token, &S) -> Result<(), BoxError>,
) {
    let (log, token, usage) = (unsaved.log, unsaved.token, unsaved.usage);
    let (jobs, patience) = (&log.owner().job_terms, patience(log.drain_timeout()));
    let mut half_time = pin!(sleep(patience));
    loop {
        if unsaved.has_changes() {
            // Without the early save, one stalled client would cost every change that the other requests have made.
            let is_stalled = async {
                let idle = pin!(usage.idle());
                matches!(select(idle, half_time.as_mut()).await, Either::Right(_))
            };
            if !unsaved.was_saved_early && is_stalled.await {
                log!(warn, log, %token, "requests or jobs still hold the state after {patience:?}, so it is saved now and again after them: end long requests at `guard.ending()`");
                save_until_done(log, term, state, save).await;
                unsaved.was_saved_early = true;
            }
            let uses = usage.idle().await;
            save_until_done(log, term, state, save).await;
            unsaved.saved = uses;
        }
        select(pin!(usage.exceeds(unsaved.saved)), pin!(jobs.idle())).await;
        if unsaved.slot.close_if(token, || !unsaved.has_changes()) {
            return;
        }
        // A job that works through a batch would otherwise cause one save for each item.
        let _ = timeout(patience / 10, jobs.idle()).await;
    }
}

/// How long a handover waits for guards before the early save, and a job for a load. The other half is left for the last save.
pub(super) fn patience(drain_timeout: Option<Duration>) -> Duration {
    drain_timeout.unwrap_or(DRAIN_TIMEOUT) / 2
}

/// Saves periodically, if the program has asked for that. A failure costs nothing yet, so it does not end the token.
///
/// A handover never cancels a save, because a cancelled one could still arrive, and overwrite the last save under the same token.
async fn save_until_ending<S>(
    log: &JobLog,
    term: &mut Term,
    slot: &Slot<S>,
    state: &S,
    save: &impl AsyncFn(Token, &S) -> Result<(), BoxError>,
) {
    let (mut intervals, mut failures) = (slot.interval.subscribe(), 0);
    loop {
        let interval = intervals.borrow_and_update().unwrap_or(Duration::MAX);
        let woken = timeout(interval, async {
            let (ending, changed) = (pin!(term.ending()), pin!(intervals.changed()));
            matches!(select(ending, changed).await, Either::Left(_))
        });
        match woken.await {
            Ok(true) => return,
            Ok(false) => {}
            Err(_) => try_save(log, term, state, save, &mut failures).await,
        }
    }
}

/// The end of the lease or of the drain timeout cancels the attempts.
async fn save_until_done<S>(
    log: &JobLog,
    term: &Term,
    state: &S,
    save: &impl AsyncFn(Token, &S) -> Result<(), BoxError>,
) {
    let (mut failures, mut pause) = (0, FIRST_PAUSE);
    loop {
        try_save(log, term, state, save, &mut failures).await;
        if failures == 0 {
            return;
        }
        sleep(pause).await;
        pause = MAX_PAUSE.min(pause * 2);
    }
}

/// Saves once, and updates the number of failures in a row. They are logged less and less often, because all shares fail together.
async fn try_save<S>(
    log: &JobLog,
    term: &Term,
    state: &S,
    save: &impl AsyncFn(Token, &S) -> Result<(), BoxError>,
    failures: &mut u32,
) {
    let token = term.token();
    let attempt = async { Outcome(save(token, state).await) };
    let Some(error) = term.catch(log.name(), None, attempt).await else {
        *failures = 0;
        return;
    };
    *failures = failures.saturating_add(1);
    if failures.is_power_of_two() {
        let error: &(dyn Error + 'static) = &*error;
        log!(warn, log, %token, error, failures = *failures, "cannot save the state (will retry)");
    }
}

/// Tells jobs that the state is loading, and closes the slot however the load ends. A scheduled run that kept waiting for a failed load
/// would block the retry of that load, which waits for scheduled runs.
struct Open<'a, S>(&'a Slot<S>, Token);

impl<'a, S> Open<'a, S> {
    fn new(slot: &'a Slot<S>, token: Token) -> Self {
        drop(slot.offer.send_replace(Offer::Loading(token)));
        Self(slot, token)
    }
}

impl<S> Drop for Open<'_, S> {
    fn drop(&mut self) {
        self.0.close(self.1);
    }
}

/// Closes the slot, and reports what is lost, however the job ends.
struct Unsaved<'a, S> {
    log: &'a JobLog,
    slot: &'a Slot<S>,
    token: Token,
    usage: &'a Usage,
    /// How many uses had ended before the last complete save began.
    saved: u64,
    was_saved_early: bool,
}

impl<S> Unsaved<'_, S> {
    fn has_changes(&self) -> bool {
        self.usage.begun() > self.saved
    }
}

impl<S> Drop for Unsaved<'_, S> {
    fn drop(&mut self) {
        self.slot.close(self.token);
        if self.has_changes() {
            let loss = if self.was_saved_early {
                "the state was dropped, and the changes that its last requests or jobs made after the early save are lost"
            } else {
                "the state was dropped without being saved, so its changes since the last save are lost"
            };
            let (token, cause) = (self.token, self.log.cause_of_end(self.token));
            log!(warn, self.log, %token, "{loss}: {cause}");
        }
    }
}
