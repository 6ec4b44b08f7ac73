//! The rate limit for all log lines that can repeat. A broker that is down, or a wrong setting, would otherwise cause a line for every
//! message, for days.
//!
//! A flag or a counter alone is not enough in a process that runs for months. If nothing resets it, a fault that returns is never
//! logged again. If every success resets it, a fault that comes and goes floods the log. So an [`Episode`] decides which occurrences
//! of a fault deserve a line, and a [`LineBudget`] bounds the lines of all episodes.
//!
//! Absent here: the line itself, so that it keeps the target and the fields of its caller, and the clock.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use crate::types::id::Id;

/// A fault that has not occurred for this long leaves nothing behind, so its return counts as a new fault. One that lasts is logged
/// again after this time.
pub(crate) const CALM_PERIOD: Duration = Duration::from_secs(900);

/// The shortest pause before a [`Policy::Topic`] is repeated.
const MIN_PAUSE: Duration = Duration::from_secs(10);

/// How many different causes of one fault, and texts of one topic, get a line. Errors that contain a time or a request id all differ.
const MAX_CAUSES: usize = 8;
pub(super) const MAX_TEXTS: usize = 3;

/// A token bucket that allows 16 lines at once, and 15 more per hour.
///
/// A node has one for each kind of warning, such as those about its transport, dropped messages, the time without a leader, lost
/// leaderships and its store. So even a problem that comes and goes keeps its log below 200 lines an hour.
pub(crate) type LineBudget = TokenBucket<240>;

/// Allows 16 lines at once, and one more every `SECONDS`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TokenBucket<const SECONDS: u64> {
    /// When the bucket is full again.
    full_at: Option<Instant>,
}

impl<const SECONDS: u64> TokenBucket<SECONDS> {
    const BURST: u32 = 16;
    const REFILL: Duration = Duration::from_secs(SECONDS);

    /// These lines are kept for new problems, which an old one must not hide.
    const RESERVE: u32 = 6;

    /// When the next line is allowed, if `reserve` more must be left. `None`: at any time.
    fn allows_at(self, reserve: u32) -> Option<Instant> {
        let credit = Self::REFILL * (Self::BURST - reserve - 1);
        self.full_at?.checked_sub(credit)
    }

    fn take_above(&mut self, reserve: u32, now: Instant) -> bool {
        let is_allowed = self.allows_at(reserve).is_none_or(|at| at <= now);
        if is_allowed {
            self.full_at = Some(self.full_at.map_or(now, |at| at.max(now)) + Self::REFILL);
        }
        is_allowed
    }

    /// When [`take_spare`](Self::take_spare) succeeds again. `None`: at any time.
    #[cfg(feature = "tcp")]
    pub(super) fn spare_at(self) -> Option<Instant> {
        self.allows_at(Self::RESERVE)
    }

    /// Uses up a line, unless only those for new problems are left.
    pub(crate) fn take_spare(&mut self, now: Instant) -> bool {
        self.take_above(Self::RESERVE, now)
    }

    pub(crate) fn is_empty(self, now: Instant) -> bool {
        self.allows_at(0).is_some_and(|at| now < at)
    }

    /// Uses up one line. If none is left, returns when there is one again.
    pub(crate) fn take(&mut self, now: Instant) -> Result<(), Instant> {
        if self.take_above(0, now) {
            return Ok(());
        }
        Err(self.allows_at(0).unwrap_or(now))
    }
}

/// A [`TokenBucket`] whose next line says how many were omitted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CountingBucket<const SECONDS: u64 = 240> {
    pub(super) lines: TokenBucket<SECONDS>,
    pub(super) omitted: u64,
}

impl<const SECONDS: u64> CountingBucket<SECONDS> {
    /// If a line is allowed, returns how many were omitted before it. A refused line counts only if it `is_new`.
    pub(crate) fn take(&mut self, now: Instant, is_new: bool) -> Option<u64> {
        if self.lines.take(now).is_ok() {
            return Some(std::mem::take(&mut self.omitted));
        }
        self.omitted += u64::from(is_new);
        None
    }
}

/// A [`LineBudget`] for all peers, in which one that keeps failing cannot use up the lines of the others.
#[derive(Clone, Debug)]
pub(crate) struct PeerBudget<I> {
    lines: LineBudget,
    /// For each peer with a recent line: when its period began, and its lines since. The budget bounds the size of this map.
    recent: BTreeMap<I, (Instant, u32)>,
}

impl<I> Default for PeerBudget<I> {
    fn default() -> Self {
        Self {
            lines: LineBudget::default(),
            recent: BTreeMap::new(),
        }
    }
}

impl<I: Id> PeerBudget<I> {
    /// Only this many lines of a peer per period may come from the reserve.
    const URGENT: u32 = 3;
    const PERIOD: Duration = Duration::from_secs(3_600);

    /// Uses up a line for a new problem of this peer, if one is left.
    #[cold]
    pub(crate) fn take(&mut self, peer: &I, now: Instant) -> bool {
        self.recent
            .retain(|_, (since, _)| now < *since + Self::PERIOD);
        let (since, count) = self.recent.get(peer).copied().unwrap_or((now, 0));
        if count >= Self::URGENT {
            return self.take_spare(now);
        }
        let is_allowed = self.lines.take(now).is_ok();
        if is_allowed {
            self.recent.insert(peer.clone(), (since, count + 1));
        }
        is_allowed
    }

    /// Uses up a line for a repeat, unless only those for new problems are left.
    pub(crate) fn take_spare(&mut self, now: Instant) -> bool {
        self.lines.take_spare(now)
    }

    #[cfg(feature = "tcp")]
    pub(crate) fn is_empty(&self, now: Instant) -> bool {
        self.lines.is_empty(now)
    }
}

/// Which occurrences get a line after the first one.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Policy {
    /// One per [`CALM_PERIOD`], and each new cause, however many lines the earlier causes have used.
    Fault,
    /// Those of `Fault`, and the second occurrence, the fourth and so on.
    Doubling,
    /// Each new text, and others at growing intervals. Topics share their budget, so all these take spare lines.
    Topic,
}

/// The occurrences of one fault, until it has not occurred for a [`CALM_PERIOD`].
#[derive(Clone, Debug, Default)]
pub(super) struct Episode {
    pub(super) count: u64,
    /// The first and the last occurrence.
    pub(super) seen: Option<(Instant, Instant)>,
    logged_at: Option<Instant>,
    /// `None` unless the caller names the causes of the fault.
    causes: Option<Box<Causes>>,
}

/// The causes of one fault, each as a hash.
#[derive(Clone, Debug, Default)]
struct Causes {
    current: u64,
    /// When each was last logged.
    logged: BTreeMap<u64, Instant>,
}

impl Episode {
    /// Names the cause of the occurrence that is recorded next.
    pub(super) fn set_cause(&mut self, cause: impl Hash) {
        let mut hasher = DefaultHasher::new();
        cause.hash(&mut hasher);
        self.causes.get_or_insert_default().current = hasher.finish();
    }

    /// Counts an occurrence, and returns when the episode began.
    pub(super) fn occur(&mut self, now: Instant) -> Instant {
        let ongoing = self.seen.filter(|_| !self.is_calm(now));
        let (since, before) = ongoing.map_or((now, 0), |(since, _)| (since, self.count));
        (self.seen, self.count) = (Some((since, now)), before.saturating_add(1));
        since
    }

    fn is_calm(&self, now: Instant) -> bool {
        self.seen.is_none_or(|(_, last)| now >= last + CALM_PERIOD)
    }

    /// Counts an occurrence, and returns whether to log it. If the budget has refused the first line, a later occurrence gets it.
    pub(super) fn record(&mut self, now: Instant, policy: Policy, lines: &mut LineBudget) -> bool {
        let (since, is_topic) = (self.occur(now), policy == Policy::Topic);
        let is_new = self.causes.as_mut().is_some_and(|causes| {
            (causes.logged).retain(|_, at| is_topic || now < *at + CALM_PERIOD);
            let max = if is_topic { MAX_TEXTS } else { MAX_CAUSES };
            causes.logged.len() < max && !causes.logged.contains_key(&causes.current)
        });
        // The repeats of one episode must leave lines for the next episode.
        let is_allowed = match self.logged_at {
            Some(at) if is_topic => {
                let pause = (at.saturating_duration_since(since) * 4).clamp(MIN_PAUSE, CALM_PERIOD);
                (is_new || now >= at + pause) && lines.take_spare(now)
            }
            Some(at) if now < at + CALM_PERIOD => {
                policy == Policy::Doubling && self.count.is_power_of_two() && lines.take_spare(now)
            }
            _ => lines.take(now).is_ok(),
        };
        let is_logged = is_allowed || is_new && !is_topic;
        if is_logged {
            self.logged_at = Some(now);
            if let Some(causes) = &mut self.causes
                && (is_new || causes.logged.contains_key(&causes.current))
            {
                causes.logged.insert(causes.current, now);
            }
        }
        is_logged
    }
}

/// One fault with a budget of its own.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultLog {
    episode: Episode,
    lines: LineBudget,
}

#[cfg_attr(
    not(any(feature = "tcp", feature = "file", feature = "raft-redb")),
    expect(dead_code, reason = "only sockets and disks name causes")
)]
impl FaultLog {
    /// Names the cause of the occurrence that is recorded next. Words with digits do not count, because a time, a port or a request id
    /// makes no new cause.
    #[cold]
    pub(crate) fn caused_by(&mut self, cause: &dyn Display) -> &mut Self {
        let mut text = String::new();
        // Unlike `to_string`, this does not panic if `Display` fails.
        let _ = write!(text, "{cause}");
        let words = text.split_whitespace();
        let words = words.filter(|word| !word.contains(|it: char| it.is_ascii_digit()));
        self.episode.set_cause(Vec::from_iter(words));
        self
    }

    /// Records the fault, and returns whether to log it: at the beginning of an episode, and as a reminder.
    #[cold]
    pub(crate) fn record(&mut self, now: Instant) -> bool {
        self.episode.record(now, Policy::Fault, &mut self.lines)
    }

    /// Like [`record`](Self::record), but also logs the second occurrence, the fourth and so on. If a line is due, returns the count.
    #[cold]
    pub(crate) fn record_repeat(&mut self, now: Instant) -> Option<u64> {
        let is_logged = self.episode.record(now, Policy::Doubling, &mut self.lines);
        is_logged.then_some(self.episode.count)
    }

    /// Whether the next occurrence begins a new episode.
    pub(crate) fn is_calm(&self, now: Instant) -> bool {
        self.episode.is_calm(now)
    }

    /// The fault is gone. Returns its count if it was logged, because the log then needs a line about the recovery too.
    #[inline]
    pub(crate) fn end(&mut self) -> Option<u64> {
        self.episode.seen.take()?;
        self.episode.logged_at.take().map(|_| self.episode.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const HOUR: u32 = 3_600;

    #[test]
    fn the_budget_allows_31_lines_an_hour() {
        let (start, mut budget) = (Instant::now(), LineBudget::default());
        let lines = (0..=3_600).filter(|second| budget.take(start + SECOND * *second).is_ok());
        assert_eq!(lines.count(), 31);
    }

    #[test]
    fn a_topic_is_repeated_at_growing_intervals() {
        let (start, mut episode, mut lines) =
            (Instant::now(), Episode::default(), LineBudget::default());
        let logged =
            (0..HOUR).filter(|it| episode.record(start + SECOND * *it, Policy::Topic, &mut lines));
        assert_eq!(
            Vec::from_iter(logged),
            [0, 10, 50, 250, 1_150, 2_050, 2_950]
        );
    }

    #[test]
    fn a_fault_that_lasts_is_logged_four_times_an_hour() {
        let (start, mut log) = (Instant::now(), FaultLog::default());
        let lines = (0..HOUR).filter(|second| log.record(start + SECOND * *second));
        assert_eq!(Vec::from_iter(lines), [0, 900, 1_800, 2_700]);
        assert_eq!((log.end(), log.end()), (Some(HOUR.into()), None));
    }

    #[test]
    fn the_count_restarts_after_a_calm_period() {
        let (start, mut log) = (Instant::now(), FaultLog::default());
        for now in [start, start + CALM_PERIOD] {
            let counts = (0..20).filter_map(|_| log.record_repeat(now));
            assert_eq!(Vec::from_iter(counts), [1, 2, 4, 8, 16]);
        }
    }

    #[test]
    fn repeats_leave_lines_for_later_episodes() {
        let (now, mut log) = (Instant::now(), FaultLog::default());
        let episodes = [(); 9].map(|()| {
            log.end();
            (0..20).filter_map(|_| log.record_repeat(now)).count()
        });
        assert_eq!(episodes, [5, 5, 1, 1, 1, 1, 1, 1, 0]);
    }

    #[test]
    fn a_new_cause_is_logged_with_its_recovery_although_the_budget_is_used_up() {
        let (now, mut log) = (Instant::now(), FaultLog::default());
        let mut is_logged = |cause: String| {
            let is_logged = log.caused_by(&cause).record(now);
            assert_eq!(log.end().is_some(), is_logged);
            is_logged
        };
        let resets = (0..100).filter(|id| is_logged(format!("request a{id} was reset")));
        assert_eq!(resets.count(), 16);
        assert!(is_logged("wrong password".to_owned()));
        assert!(!is_logged("wrong password".to_owned()));
        let others = ('a'..='z').filter(|it| is_logged(format!("request {it} was reset")));
        assert_eq!(others.count(), MAX_CAUSES - 2);
    }

    #[test]
    fn a_fault_that_flaps_and_then_lasts_neither_floods_the_log_nor_stays_hidden() {
        let (start, mut log) = (Instant::now(), FaultLog::default());
        let mut lines = 0;
        for second in 0..=HOUR {
            let is_logged = log.record(start + SECOND * second);
            assert_eq!(log.end().is_some(), is_logged);
            lines += u32::from(is_logged);
        }
        assert_eq!(lines, 31);
        let next = (HOUR..).find(|second| log.record(start + SECOND * *second));
        assert_eq!(next, Some(HOUR + 240));
    }
}
