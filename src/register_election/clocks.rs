//! [`Clocks`]: the dates that the leader and its standbys report to each other, for the [readings](super::readings) of their schedules.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::readings::{Reading, Readings, TOLERANCE};
use crate::diagnostics::rate_limit::LineBudget;
use crate::types::id::Id;

/// A replica reports its date whenever that has moved by this many milliseconds: once a second, and at once after a step.
const REPORT_INTERVAL: u64 = TOLERANCE / 2;

/// How long a new leader waits for the first reports. A standby without schedules never sends one.
const MAX_WAIT: Duration = Duration::from_millis(REPORT_INTERVAL * 3 / 2);

/// A report that a stall or a partition has delayed looks like a clock that is behind. So only reports that keep disagreeing for this
/// long are logged.
const LASTING: Duration = Duration::from_secs(2);

/// The token of the leader, and the number of replicas that get reports. A change means that one of them may lack a reading.
type Audience = (u64, usize);

#[derive(Clone, Debug)]
struct Peer {
    report: Reading,
    /// When the first of the reports arrived that disagree with this host's clock, and whether they were logged.
    disagreement: Option<(Instant, bool)>,
}

#[derive(Clone, Debug)]
pub(super) struct Clocks<I> {
    peers: BTreeMap<I, Peer>,
    /// This replica's last report.
    reported: Option<(u64, Audience)>,
    leads_since: Option<Instant>,
    /// This host's date when it last agreed with a report.
    agreed: Option<Reading>,
    /// The schedules have not got the current readings yet.
    has_news: bool,
    lines: LineBudget,
}

impl<I: Id> Clocks<I> {
    pub(super) fn new() -> Self {
        Self {
            peers: BTreeMap::new(),
            reported: None,
            leads_since: None,
            agreed: None,
            has_news: false,
            lines: LineBudget::default(),
        }
    }

    pub(super) fn on_report(&mut self, from: &I, report: Reading) {
        self.peers.retain(|_, it| it.report.is_fresh(report.at));
        let disagreement = self.peers.get(from).and_then(|it| it.disagreement);
        let peer = Peer {
            report,
            disagreement,
        };
        self.peers.insert(from.clone(), peer);
        self.has_news = true;
    }

    pub(super) fn set_leads(&mut self, now: Instant, leads: bool) {
        if leads != self.leads_since.is_some() {
            (self.leads_since, self.has_news) = (leads.then_some(now), true);
        }
    }

    /// Returns whether this replica must report the date `own` now.
    pub(super) fn take_turn(&mut self, own: u64, audience: Audience) -> bool {
        let is_new = self.reported.is_none_or(|(_, last)| last != audience);
        let has_moved = |(last, _)| own.abs_diff(last) >= REPORT_INTERVAL;
        let is_due = is_new || self.reported.is_some_and(has_moved);
        if is_due {
            self.reported = Some((own, audience));
        }
        // A leader does not wait for a standby that it has removed.
        self.has_news |= is_new;
        is_due
    }

    /// Logs each replica whose reports have begun to disagree with the date `own`, and notes if one agrees.
    pub(super) fn log_disagreements(&mut self, now: Instant, own: u64) {
        for (peer, it) in &mut self.peers {
            let date = it.report.advanced(now);
            if date.abs_diff(own) <= TOLERANCE {
                (it.disagreement, self.agreed) = (None, Some(Reading { date: own, at: now }));
                continue;
            }
            let (since, is_logged) = it.disagreement.get_or_insert((it.report.at, false));
            if !*is_logged && *since + LASTING <= it.report.at && self.lines.take(now).is_ok() {
                *is_logged = true;
                let seconds = date.abs_diff(own).saturating_add(500) / 1_000;
                let side = if date < own { "behind" } else { "ahead of" };
                tracing::warn!(
                    ?peer,
                    "the clock of another replica is {seconds} s {side} this host's: correct the clock that is wrong, because schedules depend on it"
                );
            }
        }
    }

    /// The readings, if they have changed since the last call.
    pub(super) fn take_readings(&mut self, now: Instant, standbys: &[I]) -> Option<Readings> {
        std::mem::take(&mut self.has_news).then(|| {
            let has_reported = |id| self.peers.get(id).is_some_and(|it| it.report.is_fresh(now));
            let silent = standbys.iter().filter(|id| !has_reported(*id)).count();
            Readings {
                reports: self.peers.values().map(|it| it.report).collect(),
                awaited: self.leads_since.map(|since| (silent, since + MAX_WAIT)),
                agreed: self.agreed,
            }
        })
    }
}
