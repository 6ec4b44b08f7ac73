//! Counts what random seeds have found, and decides whether a search of new seeds fails.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::allowances::Judge;
use crate::known_faults::{KNOWN_FAULTS, KnownFault};
use crate::ledger::Ledger;
use crate::plan::Plan;
use crate::rules::Rule;

/// The fraction of new seeds that may break a rule for times or log lines. `README.md` derives it from a measurement.
const TOLERATED_RATE: f64 = 0.005;

/// The highest probability that a search fails by chance, although the library keeps that rate.
const FALSE_ALARM: f64 = 0.001;

#[derive(Debug, PartialEq)]
pub(crate) enum Verdict {
    Passed,
    Unsafe,
    AboveRate,
}

#[derive(Default)]
pub(crate) struct Tally {
    seeds: usize,
    units: u64,
    unsafe_seeds: BTreeSet<u64>,
    /// The seeds that break a rule for times or log lines, other than by a known fault.
    flawed_seeds: BTreeSet<u64>,
    /// The situation of each known fault that has matched, with the seed.
    matches: BTreeSet<(&'static str, u64)>,
}

impl Tally {
    /// Judges one run, and prints its findings at once, so that a search that is interrupted has still reported them.
    pub(crate) fn of(plan: &Plan, ledger: &Ledger) -> Self {
        let (timeline, seed) = (&*ledger.timeline(), plan.seed);
        let judge = Judge { timeline, plan };
        let mut tally = Self {
            seeds: 1,
            units: ledger.units(),
            ..Self::default()
        };
        let mut first_by_rule = BTreeMap::new();
        for violation in ledger.violations() {
            if let Some(fault) = KNOWN_FAULTS
                .iter()
                .find(|it| it.matches(&judge, &violation))
            {
                tally.matches.insert((fault.situation, seed));
            } else {
                first_by_rule.entry(violation.rule).or_insert(violation);
            }
        }
        for (rule, violation) in first_by_rule {
            println!("seed {seed} breaks {violation}");
            match rule {
                Rule::Safety(_) => tally.unsafe_seeds.insert(seed),
                Rule::Quality(_) => tally.flawed_seeds.insert(seed),
            };
        }
        for (situation, _) in &tally.matches {
            println!("seed {seed} shows a known fault: {situation}");
        }
        tally
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.units += other.units;
        self.unsafe_seeds.extend(&other.unsafe_seeds);
        self.flawed_seeds.extend(&other.flawed_seeds);
        self.matches.extend(&other.matches);
    }

    pub(crate) fn matches_of(&self, fault: &KnownFault) -> usize {
        let matches = self.matches.iter();
        matches.filter(|it| it.0 == fault.situation).count()
    }

    /// Whether the seeds show nothing but known faults, as fixed seeds must.
    pub(crate) fn is_clean(&self) -> bool {
        self.unsafe_seeds.is_empty() && self.flawed_seeds.is_empty()
    }

    pub(crate) fn verdict_on_new_seeds(&self) -> Verdict {
        if !self.unsafe_seeds.is_empty() {
            Verdict::Unsafe
        } else if self.flawed_or_known() > self.tolerated() {
            Verdict::AboveRate
        } else {
            Verdict::Passed
        }
    }

    /// Known faults count towards the rate, because a change could otherwise make one of them common and still pass.
    fn flawed_or_known(&self) -> usize {
        let known = self.matches.iter().map(|(_, seed)| seed);
        BTreeSet::from_iter(known.chain(&self.flawed_seeds)).len()
    }

    /// How many of the seeds may break a rule for times or log lines, if they are new.
    pub(crate) fn tolerated(&self) -> usize {
        binomial_limit(self.seeds, TOLERATED_RATE)
    }
}

/// The rest of a line of evidence, and another line for each known fault.
impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seeds, units) = (self.seeds, self.units);
        write!(f, "seeds={seeds} units of work={units}")?;
        for (name, seeds) in [
            ("unsafe", &self.unsafe_seeds),
            ("flawed", &self.flawed_seeds),
        ] {
            write!(f, " {name}={}", seeds.len())?;
        }
        for fault in KNOWN_FAULTS {
            let (count, situation) = (self.matches_of(fault), fault.situation);
            write!(
                f,
                "\nevidence | known fault | in {count} of {seeds} seeds, {situation}"
            )?;
        }
        Ok(())
    }
}

/// The smallest count that this many independent trials exceed with a probability of at most [`FALSE_ALARM`].
fn binomial_limit(trials: usize, rate: f64) -> usize {
    // A logarithm, because the probability of a small count underflows in a long search.
    let mut log_probability = trials as f64 * (1.0 - rate).ln();
    let mut tail = 1.0;
    for count in 0..trials {
        tail -= log_probability.exp();
        if tail <= FALSE_ALARM {
            return count;
        }
        let ways = (trials - count) as f64 / (count + 1) as f64;
        log_probability += (ways * rate / (1.0 - rate)).ln();
    }
    trials
}

mod tests {
    use super::*;
    use crate::plan::Event;
    use crate::register::Outage;
    use crate::rules::{Quality, Safety, Violation};
    use crate::scenarios::{SECOND, plan, quick_job};
    use crate::timeline::{Fault, Span};

    /// A run in which the register hangs for the first 5 s. Each violation lasts from second 12 to the given second.
    fn run(seed: u64, has_one_lock: bool, violations: &[(Rule, u32)]) -> Tally {
        let (mut plan, ledger) = (plan(quick_job(), &[]), Ledger::new());
        (plan.seed, plan.access.has_one_lock) = (seed, has_one_lock);
        ledger.timeline().faults.push(Fault {
            event: Event::Outage(Outage::Hangs, 5 * SECOND),
            victim: None,
            span: Span::default().extended(5 * SECOND),
        });
        for &(rule, end) in violations {
            let excess = Span(12 * SECOND, end * SECOND);
            ledger.report(Violation::new(rule, String::new()).with_excess(excess));
        }
        Tally::of(&plan, &ledger)
    }

    const STUCK: Rule = Rule::Quality(Quality::StuckHandover);

    #[test]
    fn no_other_finding_hides_a_fault_of_safety() {
        let mut violations = [(STUCK, 20), (STUCK, 60), (Safety::Overlap.into(), 20)];
        for _ in 0..violations.len() {
            violations.rotate_left(1);
            let mut tally = run(0, true, &[]);
            tally.add(&run(1, true, &violations));
            assert_eq!(tally.verdict_on_new_seeds(), Verdict::Unsafe);
        }
    }

    #[test]
    fn a_known_fault_matches_only_its_rule_its_situation_and_its_time() {
        let known = run(0, true, &[(STUCK, 20)]);
        assert!(known.is_clean() && known.matches_of(&KNOWN_FAULTS[0]) == 1);
        assert!(!run(0, true, &[(Quality::SlowExit.into(), 20)]).is_clean());
        assert!(!run(0, false, &[(STUCK, 20)]).is_clean());
        assert!(!run(0, true, &[(STUCK, 20), (STUCK, 21)]).is_clean());
    }

    #[test]
    fn a_search_fails_at_the_first_seed_beyond_the_limit() {
        for (flawed, verdict) in [(3, Verdict::Passed), (4, Verdict::AboveRate)] {
            let mut tally = Tally::default();
            for seed in 0..42 {
                let violations = [(STUCK, 60), (Quality::SilentCut.into(), 60)];
                tally.add(&run(
                    seed,
                    false,
                    if seed < flawed { &violations } else { &[] },
                ));
            }
            assert_eq!(tally.verdict_on_new_seeds(), verdict);
        }
    }

    #[test]
    fn known_faults_count_towards_the_rate_once_per_seed() {
        let both = [(STUCK, 20), (STUCK, 60)].as_slice();
        let (known, unknown) = both.split_at(1);
        let searches = [
            (vec![known; 4], Verdict::AboveRate),
            (vec![known, known, unknown, unknown], Verdict::AboveRate),
            (vec![both; 3], Verdict::Passed),
        ];
        for (findings, verdict) in searches {
            let (mut tally, mut rest) = (Tally::default(), findings.iter().copied());
            for seed in 0..42 {
                tally.add(&run(seed, true, rest.next().unwrap_or_default()));
            }
            assert_eq!(tally.verdict_on_new_seeds(), verdict, "{findings:?}");
        }
    }

    #[test]
    fn the_limit_is_a_quantile_of_the_binomial_distribution() {
        let limits =
            [0, 1, 42, 2_000, 3_000, 10_000, 1_000_000].map(|it| binomial_limit(it, 0.005));
        assert_eq!(limits, [0, 1, 3, 21, 28, 73, 5219]);
    }
}
