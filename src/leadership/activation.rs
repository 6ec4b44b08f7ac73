//! The job behind a [`Stateful`](super::Stateful): under each token it loads the state, offers it to requests and jobs, and saves it.

use std::error::Error;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, join, select};
use tokio::time::{Instant, timeout};

use super::expiry::Expiry;
use super::job_log::{JobLog, log};
use super::manual::DRAIN_TIMEOUT;
use super::runs::{Outcome, Runs};
use super::saver::Saver;
use super::slot::{Entry, Offer, Slot, Usage};
use super::{Leadership, Term, Token};
use crate::clock::now;
use crate::notices::LineBudget;

pub(super) type BoxError = Box<dyn Error + Send + Sync>;

/// A load or a save that takes this long gets a warning, and another one each time that its duration has doubled.
pub(super) const SLOW_CALL: Duration = Duration::from_secs(10);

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
    let (log, view) = (runs.log(), view.clone());
    async move {
        while let Some(mut term) = runs.next().await {
            term.mark_keeper();
            let token = term.token();
            let expiry = Expiry::new(&view, token);
            let work = Box::pin(async {
                let _open = Open::new(&slot, token);
                match load_until_ending(&log, &mut term, load(token)).await {
                    Some(Outcome(Ok(state))) => {
                        serve(&log, term, expiry, &slot, state, &save).await;
                    }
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
    let loading = warn_while(select(Box::pin(unwanted), Box::pin(load)), |waited| {
        log!(warn, log, %token, "the state is still loading after {waited:?}, so its requests are waiting or failing: give `load` a timeout");
    });
    match loading.await {
        Either::Left(_) => None,
        Either::Right((loaded, _)) => Some(Outcome(loaded)),
    }
}

/// Awaits a load or a save, and warns for as long as it is slow.
pub(super) async fn warn_while<F: Future>(work: F, warn: impl Fn(Duration)) -> F::Output {
    let (mut work, mut waited, mut pause) = (pin!(work), Duration::ZERO, SLOW_CALL);
    loop {
        if let Ok(output) = timeout(pause, work.as_mut()).await {
            return output;
        }
        waited += pause;
        warn(waited);
        pause = waited;
    }
}

async fn serve<S>(
    log: &JobLog,
    term: Term,
    expiry: Expiry<'_>,
    slot: &Slot<S>,
    state: S,
    save: &impl AsyncFn(Token, &S) -> Result<(), BoxError>,
) {
    term.report_itself();
    let (token, state, usage) = (term.token(), Arc::new(state), Usage::default());
    let mut saver = Saver::new(log, &term, slot, expiry, &state, &usage);
    let offer = Offer::Loaded(token, Arc::clone(&state), usage.clone());
    drop(slot.offer.send_replace(offer));
    let mut ending_since = Instant::now();
    if !term.is_ending() {
        // This runs beside the saves, so that a slow one delays neither holding the requests nor releasing them.
        let admit = async {
            let admit = admit_requests(log, expiry, slot, token, &state, &usage);
            select(pin!(term.watch_ending()), pin!(admit)).await;
            drop(slot.entry.send_replace(None));
            ending_since = Instant::now();
        };
        join(admit, saver.save_until_ending(save)).await;
    }
    saver.save_last_changes(ending_since, save).await;
}

/// Offers the state to requests, except while the lease is about to end. A request that began then could change the state after its last save.
async fn admit_requests<S>(
    log: &JobLog,
    expiry: Expiry<'_>,
    slot: &Slot<S>,
    token: Token,
    state: &Arc<S>,
    usage: &Usage,
) {
    let (mut entries, mut lines) = (slot.entry.subscribe(), LineBudget::default());
    expiry.averted().await;
    loop {
        drop(
            slot.entry
                .send_replace(Some(Entry::new(token, state, usage))),
        );
        let withdrawn = async { drop(entries.wait_for(Option::is_none).await) };
        select(pin!(expiry.near()), pin!(withdrawn)).await;
        drop(slot.entry.send_replace(None));
        // With a slow witness, the lease runs low at each renewal.
        let left = expiry.time_left().filter(|_| lines.take(now()).is_ok());
        if let Some(left) = left {
            log!(info, log, %token, "the lease ends in {left:.1?} unless it is renewed, so new requests wait, and the state is saved if it has changed");
        }
        expiry.averted().await;
        if left.is_some() {
            log!(info, log, %token, "the lease was renewed, so the state serves requests again");
        }
    }
}

/// How long a handover waits for guards before the early save, and a job for a load. The other half is left for the last save.
pub(super) fn patience(drain_timeout: Option<Duration>) -> Duration {
    drain_timeout.unwrap_or(DRAIN_TIMEOUT) / 2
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
