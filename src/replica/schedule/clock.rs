//! [`Clock`]: the date of one schedule, which is this host's unless the [readings](crate::register_election::readings) overrule it.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;
use tokio::time::timeout_at;

use super::{MAX_TIME, log};
use crate::diagnostics::rate_limit::FaultLog;
use crate::register_election::readings::{Reading, Readings, TOLERANCE, Verdict};
use crate::register_election::{Election, ReplicaId};
use crate::runtime::clock::now;

type Source = Arc<dyn Fn() -> SystemTime + Send + Sync>;

/// Connects a node with the clocks of all its schedules.
#[derive(Clone)]
pub(in crate::replica) struct ClockLink(watch::Sender<Shared>);

struct Shared {
    /// The clock that the node reports.
    source: Source,
    readings: Readings,
    /// One line covers all schedules.
    overruled: FaultLog,
}

impl Default for ClockLink {
    fn default() -> Self {
        Self(watch::Sender::new(Shared {
            source: Arc::new(SystemTime::now),
            readings: Readings::default(),
            overruled: FaultLog::default(),
        }))
    }
}

impl ClockLink {
    /// Gives the election this host's date, and the schedules the dates of the other replicas.
    pub(in crate::replica) fn sync(&self, election: &mut Election<ReplicaId>) {
        let own = read(&self.0.borrow().source);
        if let Some(readings) = election.compare_clocks(now(), own) {
            self.0.send_modify(|it| it.readings = readings);
        }
    }
}

pub(super) struct Clock {
    source: Source,
    link: ClockLink,
    /// The channel only serves as a cell.
    previous: watch::Sender<Option<Reading>>,
}

impl Clock {
    pub(super) fn new(link: ClockLink) -> Self {
        Self {
            source: Arc::new(SystemTime::now),
            link,
            previous: watch::Sender::new(None),
        }
    }

    pub(super) fn replace(&mut self, source: Source) {
        (self.link.0).send_modify(|it| it.source = Arc::clone(&source));
        self.source = source;
    }

    /// This host's date. Unlike [`date`](Self::date), it does not become a reading, so a follower may ask for it.
    pub(super) fn own(&self) -> u64 {
        read(&self.source)
    }

    /// The date by which the leader's schedule goes.
    pub(super) fn date(&self) -> u64 {
        self.judge().date()
    }

    /// Waits for the first reports that a new leader needs, and returns how long that took.
    pub(super) async fn await_reports(&self) -> Duration {
        let (began, mut changes) = (now(), self.link.0.subscribe());
        let mut waited = Duration::ZERO;
        while let Verdict::Undecided(_) = self.judge() {
            let until = self.link.0.borrow().readings.decided_by();
            let _ = timeout_at(until.unwrap_or(began).into(), changes.changed()).await;
            waited = now().saturating_duration_since(began);
        }
        waited
    }

    fn judge(&self) -> Verdict {
        let (own, now, mut previous) = (self.own(), now(), *self.previous.borrow());
        // The reports say nothing about a schedule whose clock the program has set apart from the reported one.
        if own.abs_diff(read(&self.link.0.borrow().source)) > TOLERANCE {
            return Verdict::Own(own);
        }
        let verdict = (self.link.0.borrow().readings).judge(now, own, &mut previous);
        self.previous.send_replace(previous);
        let mut is_logged = false;
        self.link.0.send_if_modified(|it| {
            match verdict {
                Verdict::Overruled(_) => is_logged = it.overruled.record(now),
                Verdict::Own(_) => is_logged = it.overruled.end().is_some(),
                Verdict::Undecided(_) => {}
            }
            false
        });
        if is_logged {
            log::overruled(own - verdict.date());
        }
        verdict
    }
}

fn read(source: &Source) -> u64 {
    let since = source().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).map_or(MAX_TIME, |it| it.min(MAX_TIME))
}
