//! A cluster with a past behaves like a fresh one.
//!
//! Each seed gives a cluster a random past of up to two hours on virtual time, then a calm period, and then one probe, which must
//! succeed within the bound that the guide states. Throughout, leases must not overlap, and tokens must increase.
//!
//! A run continues after a seed has failed, lists all such seeds, and prints the history of the first one. `STREAMRAFT_SECONDS`
//! limits its real time. To see the history of a seed that passes, run that seed alone with `--nocapture`.

mod ledger;
mod machines;
mod plan;
mod probes;
mod troubles;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, UNIX_EPOCH};

use streamraft::Replica;
use support::cores::on_all_cores;
use support::seeds::{Repeat, is_repeated, number};
use support::traces::listen;
use tokio::time::sleep;
use tracing::Level;

use super::run;
use ledger::IDLE_TIMEOUT;
use plan::{Episode, Layout, Plan, Probe, Trouble};
use probes::Verdict;
use world::World;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

/// The highest [cost](Plan::cost) of a short plan, which takes about two seconds without optimization.
const SHORT_PLAN: u32 = 3_000;

/// Short plans that together contain each layout.
const DEFAULT_SEEDS: [u64; 8] = [33, 73, 276, 494, 547, 7_110, 12_363, 15_586];

/// Returns the cheapest of the first seeds whose plans match, and panics if there is none.
#[track_caller]
fn cheapest_seed(is_match: impl Fn(&Plan) -> bool) -> u64 {
    let plans = (0..2_000).map(Plan::random).filter(is_match);
    plans.min_by_key(Plan::cost).expect("a matching seed").seed
}

/// Runs a plan, and returns its verdict and its history, which includes the log from this level on.
fn simulate(plan: &Plan, level: Level) -> (Verdict, Vec<String>) {
    let (log, _listening) = listen(level);
    run(async {
        Replica::begin_simulation(plan.seed, UNIX_EPOCH + 500_000 * HOUR);
        let world = World::new(plan);
        let ledger = world.ledger.clone();
        tokio::spawn(async move {
            loop {
                log.written().await;
                // Each line begins with the wall-clock time.
                for line in log.take() {
                    ledger.note(line.split_once(' ').map_or(&*line, |it| it.1));
                }
            }
        });
        sleep(10 * SECOND).await;
        for episode in &plan.past {
            world.play(episode).await;
        }
        let verdict = world.probe().await;
        world.end();
        let mut entries = world.ledger.entries();
        let violation = entries.violations.first().cloned();
        let verdict = violation.map_or(verdict, Err);
        (verdict, std::mem::take(&mut entries.history))
    })
}

/// Prints the history of a seed, and panics if the seed fails.
fn replay(seed: u64) {
    let (plan, _repeat) = (Plan::random(seed), Repeat::new(Some(seed)));
    let (verdict, history) = simulate(&plan, Level::INFO);
    println!("{}\n{plan:?}", history.join("\n"));
    verdict.unwrap();
}

#[derive(Default)]
struct Tally {
    /// How many seeds have tried each probe on each layout.
    runs: BTreeMap<(Probe, Layout), u64>,
    failed: BTreeMap<(Probe, Layout), BTreeSet<u64>>,
    past: Duration,
}

impl Tally {
    fn of(seed: u64) -> Self {
        let plan = Plan::random(seed);
        let pair = (plan.probe, plan.layout);
        let error = simulate(&plan, Level::WARN).0.err();
        let failed = error.inspect(|error| println!("seed {seed}, {pair:?}: {error}"));
        Self {
            runs: [(pair, 1)].into(),
            failed: failed.map(|_| (pair, [seed].into())).into_iter().collect(),
            past: plan.length(),
        }
    }

    fn add(&mut self, other: &Self) {
        for (pair, runs) in &other.runs {
            *self.runs.entry(*pair).or_default() += runs;
        }
        for (pair, seeds) in &other.failed {
            self.failed.entry(*pair).or_default().extend(seeds);
        }
        self.past += other.past;
    }

    /// Prints the figures, and panics if a seed has failed.
    fn check(&self) {
        for (pair, seeds) in &self.failed {
            let (failed, runs) = (seeds.len(), self.runs[pair]);
            println!("{pair:?}: {failed} of {runs} seeds fail: {seeds:?}");
        }
        let failed = BTreeSet::from_iter(self.failed.values().flatten());
        println!(
            "evidence | clusters with a past | seeds={} failed={} hours={}",
            self.runs.values().sum::<u64>(),
            failed.len(),
            self.past.as_secs() / HOUR.as_secs()
        );
        if let Some(&&seed) = failed.first() {
            replay(seed);
            panic!("seed {seed} has failed, but its replay has passed");
        }
    }
}

fn check_seeds(seeds: impl IntoIterator<Item = u64>) {
    let mut tally = Tally::default();
    for seed in seeds {
        let _repeat = Repeat::new(Some(seed));
        tally.add(&Tally::of(seed));
    }
    tally.check();
}

/// Runs those of the seeds that the environment names, or else of the first `few`, whose plans have at most this cost.
fn search(few: u64, max_cost: u32) {
    if let Some(seed) = number("STREAMRAFT_SEED").filter(|_| is_repeated()) {
        return replay(seed);
    }
    let (since, limit) = (Instant::now(), number("STREAMRAFT_SECONDS"));
    let run = |seed| {
        let has_time = limit.is_none_or(|it| since.elapsed().as_secs() < it);
        match has_time && Plan::random(seed).cost() <= max_cost {
            true => Tally::of(seed),
            false => Tally::default(),
        }
    };
    on_all_cores(few, run, Tally::add).check();
}

#[test]
fn short_pasts_leave_no_trace() {
    if number("STREAMRAFT_SEED")
        .or(number("STREAMRAFT_SEEDS"))
        .is_some()
    {
        return search(1, SHORT_PLAN);
    }
    let layouts = BTreeSet::from(DEFAULT_SEEDS.map(|seed| Plan::random(seed).layout));
    assert_eq!(layouts, Layout::ALL.into(), "choose new default seeds");
    check_seeds(DEFAULT_SEEDS.into_iter().take(1));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn each_layout_passes_after_a_short_past() {
    check_seeds(DEFAULT_SEEDS.into_iter().skip(1));
}

/// Some probes need an hour of virtual time, so no short plan has them.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn each_probe_passes_after_a_short_past() {
    check_seeds(Probe::ALL.map(|probe| cheapest_seed(|plan| plan.probe == probe)));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn work_resumes_after_a_common_outage_although_its_connections_are_stale() {
    let has_outage = |plan: &Plan| {
        let last = plan.past.last().filter(|it| it.length > 2 * MINUTE);
        let troubles = last.map(|it| &it.troubles[..]);
        matches!(troubles, Some([Trouble::FailingJobs(nodes)]) if nodes.len() == plan.nodes)
    };
    let is_stale = |plan: &Plan| plan.cuts_idle_connections && plan.max_backoff > IDLE_TIMEOUT;
    check_seeds([cheapest_seed(|plan| {
        has_outage(plan) && is_stale(plan) && plan.attempt.is_zero()
    })]);
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_job_leaves_a_degrading_host_after_a_past() {
    let layouts = [
        Layout::TinyRaft,
        Layout::Witness,
        Layout::RaftWithTieBreaker,
        Layout::Register,
    ];
    check_seeds(layouts.map(|layout| {
        cheapest_seed(|plan| (plan.probe, plan.layout) == (Probe::SlowHost, layout))
    }));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_preferred_node_returns_after_its_host_has_recovered() {
    for layout in [Layout::TinyRaft, Layout::Register] {
        let seed =
            cheapest_seed(|plan| (plan.probe, plan.layout) == (Probe::PreferredReturns, layout));
        let episode = Episode {
            troubles: vec![Trouble::SlowHost],
            length: MINUTE / 2,
            gap: 20 * SECOND,
        };
        let plan = Plan {
            heartbeat_interval: SECOND / 10,
            past: vec![episode],
            ..Plan::random(seed)
        };
        let (verdict, history) = simulate(&plan, Level::INFO);
        let reason = match layout {
            Layout::Register => "keeps stalling",
            _ => "prefers to follow",
        };
        let has_left = history.iter().any(|line| line.contains(reason));
        assert!(verdict.is_ok() && has_left, "{verdict:?}: {history:#?}");
    }
}

#[test]
#[ignore = "`tests/evidence` runs it"]
fn long_pasts_leave_no_trace() {
    search(100, u32::MAX);
}
