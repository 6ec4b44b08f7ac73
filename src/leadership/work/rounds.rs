//! [`Rounds`]: the time limits of one run. Each `Term` has its own, and the earliest one counts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::leadership::reports::Failure;
use crate::runtime::clock::timeout_at;

/// A century, for periods that no clock can measure.
pub(super) const FOREVER: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// When a round ends, and a number that tells it from others that end at the same time.
type Key = (Instant, u64);

#[derive(Debug, Default)]
pub(super) struct Rounds {
    running: watch::Sender<BTreeMap<Key, Limit>>,
    count: AtomicU64,
    has_gate: AtomicBool,
}

/// The limit of one `Term`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    length: Duration,
    /// The `Term` is the job's own, and not that of an item or of blocking work.
    is_for_job: bool,
    round: Option<Key>,
}

impl Limit {
    pub(super) const fn new(length: Duration, is_for_job: bool) -> Self {
        Self {
            length,
            is_for_job,
            round: None,
        }
    }
}

impl Rounds {
    pub(super) fn on_gate(&self) {
        self.has_gate.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_gate(&self) -> bool {
        self.has_gate.load(Ordering::Relaxed)
    }

    /// Ends this limit's round until the result is dropped. The next round begins then, even if the
    /// drop cancels a wait.
    pub(super) fn pause<'a>(&'a self, limit: &'a mut Limit) -> Pause<'a> {
        self.end(limit);
        Pause(self, limit)
    }

    pub(super) fn end(&self, limit: &mut Limit) {
        if let Some(round) = limit.round.take() {
            // `overdue` looks again when its timer fires, so it need not wake now.
            self.running.send_if_modified(|running| {
                running.remove(&round);
                false
            });
        }
    }

    /// Waits until a round has taken too long.
    pub(super) async fn overdue(&self) -> Failure {
        let mut rounds = self.running.subscribe();
        loop {
            let first = (rounds.borrow_and_update().first_key_value()).map(|(k, v)| (k.0, *v));
            match first {
                None => drop(rounds.changed().await),
                Some((end, _)) if Instant::now() < end => {
                    timeout_at(end.into(), rounds.changed()).await;
                }
                Some((_, limit)) => {
                    let covers_gate = limit.is_for_job && self.has_gate();
                    let limit = limit.length;
                    return Failure::Timeout { limit, covers_gate };
                }
            }
        }
    }
}

pub(super) struct Pause<'a>(&'a Rounds, &'a mut Limit);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        let Self(rounds, limit) = self;
        let end = Instant::now() + limit.length.min(FOREVER);
        let round = (end, rounds.count.fetch_add(1, Ordering::Relaxed));
        limit.round = Some(round);
        rounds.running.send_if_modified(|running| {
            running.insert(round, **limit);
            running.keys().next() == Some(&round)
        });
    }
}
