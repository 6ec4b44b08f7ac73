//! The date by which a schedule goes: two readings overrule one clock. All dates are milliseconds since 1970.
//!
//! A watermark only grows, so one that comes from a clock that is ahead stops its schedule until that date. One host cannot tell such a
//! step of its clock from a suspend, after which the new date is right. The other replicas can, because only a suspend moves their dates too.

use std::time::{Duration, Instant};

/// Two dates agree if they differ by at most this much.
pub(crate) const TOLERANCE: u64 = 2_000;

/// A report outlasts a failover, so that the next leader is checked from its first moment.
const MAX_AGE: Duration = Duration::from_secs(10);

/// A date, and the instant at which it held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(crate) date: u64,
    pub(crate) at: Instant,
}

impl Reading {
    /// The date, advanced by the monotonic clock.
    pub(crate) fn advanced(self, now: Instant) -> u64 {
        let age = now.saturating_duration_since(self.at).as_millis();
        (self.date).saturating_add(u64::try_from(age).unwrap_or(u64::MAX))
    }

    pub(crate) fn is_fresh(self, now: Instant) -> bool {
        now.saturating_duration_since(self.at) < MAX_AGE
    }
}

/// The date by which a schedule goes, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// This host's clock counts.
    Own(u64),
    /// This host's clock is ahead of at least two readings, and this is the latest of them.
    Overruled(u64),
    /// Reports that are on their way could overrule this host's clock, so nothing may begin yet.
    Undecided(u64),
}

impl Verdict {
    pub(crate) const fn date(self) -> u64 {
        let (Self::Own(date) | Self::Overruled(date) | Self::Undecided(date)) = self;
        date
    }
}

/// Judges this host's date by the other `readings`, of which `awaited` more may still arrive.
///
/// The result is never later than `own`, so other replicas can delay a run, but cannot make it early.
fn decide(own: u64, readings: impl Iterator<Item = u64>, awaited: usize) -> Verdict {
    let (count, latest) = readings.fold((0, None), |(count, latest), date| {
        (count + 1, latest.max(Some(date)))
    });
    match latest {
        Some(latest) if own <= latest.saturating_add(TOLERANCE) => Verdict::Own(own),
        Some(latest) if count >= 2 => Verdict::Overruled(latest),
        _ if count + awaited >= 2 => Verdict::Undecided(latest.unwrap_or(own)),
        _ => Verdict::Own(own),
    }
}

/// A replica's view of the other replicas' clocks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Readings {
    /// The last report of each replica.
    pub(super) reports: Vec<Reading>,
    /// On a new leader: how many of its standbys have not reported, and until when it waits for them.
    pub(super) awaited: Option<(usize, Instant)>,
    /// This host's date when it last agreed with a report, in any role.
    pub(crate) agreed: Option<Reading>,
}

impl Readings {
    /// Judges the date `own` of this host, and keeps it in `previous` if it counts.
    ///
    /// That date, or a later one on which this host has agreed with another, is a reading too. It breaks the tie between two replicas.
    pub(crate) fn judge(&self, now: Instant, own: u64, previous: &mut Option<Reading>) -> Verdict {
        let fresh = self.reports.iter().filter(|it| it.is_fresh(now));
        let past = self
            .agreed
            .iter()
            .chain(&*previous)
            .max_by_key(|it| it.at)
            .copied();
        let readings = fresh.chain(&past).map(|it| it.advanced(now));
        let awaited = self.awaited.filter(|(_, until)| now < *until);
        let verdict = decide(own, readings, awaited.map_or(0, |(count, _)| count));
        // An imposed date must not replace this host's own, because it would then confirm itself after its sender has left. But a clock
        // that has been ahead from the start has nothing in its favor, and would write a watermark from the future.
        if let (Verdict::Own(date), _) | (Verdict::Overruled(date), None) = (verdict, past) {
            *previous = Some(Reading { date, at: now });
        }
        verdict
    }

    /// The instant from which no verdict is undecided any more.
    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(crate) fn decided_by(&self) -> Option<Instant> {
        self.awaited.map(|(_, until)| until)
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Overruled, Own, Undecided};
    use super::*;

    const NOW: u64 = 1_800_000_000_000;
    const DAY: u64 = 86_400_000;
    const AHEAD: u64 = NOW + DAY;
    const BEHIND: u64 = NOW - DAY;

    #[test]
    fn two_readings_overrule_a_clock_that_is_ahead_of_them_all() {
        let table: [(&str, u64, &[u64], usize, Verdict); 14] = [
            ("alone", AHEAD, &[], 0, Own(AHEAD)),
            ("a tie", AHEAD, &[NOW], 0, Own(AHEAD)),
            ("ahead", AHEAD, &[NOW, NOW - 5], 0, Overruled(NOW)),
            ("one of each", AHEAD, &[BEHIND, NOW], 0, Overruled(NOW)),
            ("a suspend", AHEAD, &[NOW, NOW, AHEAD], 0, Own(AHEAD)),
            ("behind", BEHIND, &[NOW, NOW], 0, Own(BEHIND)),
            ("just in", NOW + 2_000, &[NOW, NOW], 0, Own(NOW + 2_000)),
            ("just out", NOW + 2_001, &[NOW, NOW], 0, Overruled(NOW)),
            ("a huge report", NOW, &[0, u64::MAX], 0, Own(NOW)),
            ("no reports yet", AHEAD, &[], 2, Undecided(AHEAD)),
            ("half of them", AHEAD, &[NOW], 1, Undecided(NOW)),
            ("enough of them", AHEAD, &[NOW, NOW], 1, Overruled(NOW)),
            ("one that agrees", NOW, &[NOW], 2, Own(NOW)),
            ("too few to wait for", AHEAD, &[], 1, Own(AHEAD)),
        ];
        for (name, own, readings, awaited, verdict) in table {
            let decided = decide(own, readings.iter().copied(), awaited);
            assert_eq!(decided, verdict, "{name}");
        }
    }

    /// Tries each order of six events: the leader or a standby gets a wrong clock, that clock is corrected, or all hosts are suspended.
    #[test]
    fn one_wrong_clock_at_a_time_never_gives_an_early_date() {
        let start = Instant::now();
        for (standbys, mut events) in (1..=3).flat_map(|it| (0..6_u32.pow(6)).map(move |n| (it, n)))
        {
            let reading = |date| Reading { date, at: start };
            let (mut truth, mut wrong, mut previous) = (NOW, None, Some(reading(NOW)));
            let mut readings = Readings::default();
            readings.reports.resize(standbys, reading(NOW));
            let clock = |host, truth, wrong| match wrong {
                Some((it, error)) if it == host => truth - DAY + error,
                _ => truth,
            };
            for _ in 0..6 {
                match events % 6 {
                    0 => wrong = None,
                    1 => truth += DAY / 3,
                    it => wrong = Some((it as usize / 4, u64::from(it % 2) * 2 * DAY)),
                }
                events /= 6;
                for (standby, report) in readings.reports.iter_mut().enumerate() {
                    *report = reading(clock(standby + 1, truth, wrong));
                }
                let verdict = readings.judge(start, clock(0, truth, wrong), &mut previous);
                assert!(verdict.date() <= truth, "{standbys}: {verdict:?}");
                let is_checked = wrong.is_none() || standbys > 1 && wrong != Some((0, 0));
                assert!(!is_checked || verdict.date() == truth, "{verdict:?}");
            }
        }
    }

    #[test]
    fn reports_expire_and_a_wait_ends_without_confirming_the_clock() {
        let start = Instant::now();
        let after = |millis| start + Duration::from_millis(millis);
        let report = Reading {
            date: NOW,
            at: start,
        };
        let (mut readings, mut previous) = (Readings::default(), None);
        readings.awaited = Some((2, after(1_000)));
        let mut judge = |it: &Readings, at| it.judge(after(at), AHEAD, &mut previous);
        assert_eq!(judge(&readings, 0), Undecided(AHEAD));
        assert_eq!(readings.judge(after(1_000), AHEAD, &mut None), Own(AHEAD));
        readings.reports = vec![report; 2];
        assert_eq!(judge(&readings, 500), Overruled(NOW + 500));
        assert_eq!(judge(&readings, 9_999), Overruled(NOW + 9_999));
        assert_eq!(judge(&readings, 10_000), Own(AHEAD));
    }

    #[test]
    fn after_one_of_two_reporters_has_left_a_clock_counts_only_if_it_has_not_stepped_since_it_agreed()
     {
        let at = Instant::now();
        let reading = |date| Reading { date, at };
        for (name, agreed, verdict) in [
            ("the others have stepped back", Some(AHEAD), Own(AHEAD)),
            ("it has stepped ahead", Some(NOW), Overruled(NOW)),
            ("it has started ahead", None, Overruled(NOW)),
        ] {
            let (mut readings, mut previous) = (Readings::default(), None);
            readings.agreed = agreed.map(reading);
            for reports in [2, 1, 1] {
                readings.reports = vec![reading(NOW); reports];
                assert_eq!(readings.judge(at, AHEAD, &mut previous), verdict, "{name}");
            }
            readings.reports.clear();
            assert_eq!(
                readings.judge(at, AHEAD, &mut previous),
                Own(AHEAD),
                "{name}"
            );
        }
    }
}
