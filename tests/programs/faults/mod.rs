//! Real faults: five members of the example `singleton`, each a process with its own network, disk and clock. Each
//! leader writes to a file that refuses old tokens. No fault may lose a written entry, or let two members write with
//! one token.
//!
//! Needs Linux, namespaces (root, or permitted user namespaces), `ip` and `iptables`, and for wrong clocks
//! `libfaketime`: `apt-get install iproute2 iptables faketime`. Without them, the test is skipped and says so.
//!
//! ```text
//! STREAMRAFT_FAULTS=500 STREAMRAFT_SEED=7 cargo test --test programs faults:: -- --nocapture
//! ```
//!
//! runs that many faults from that seed (1 by default). Without a number there are 15: each kind once, in quick
//! succession. The seed determines the schedule, but not the timing of the processes, so a fault for the leader can hit
//! another member. With a number given, a machine that cannot run the faults is an error. If a run fails, its folder
//! stays, with the log.
#![cfg(target_os = "linux")]

mod members;
mod network;
mod notes;
mod plan;
mod proxy;
mod sandbox;
mod trial;

use std::collections::BTreeMap;
use std::env;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::singleton::{audit, crew, report};
use network::NODES;
use plan::{Kind, Plan};
use support::seeds::{number, one_seed};
use support::skip;
use trial::Trial;

type Failure = Box<dyn std::error::Error + Send + Sync>;

const FAULTS: &str = "STREAMRAFT_FAULTS";

/// After this many faults, all of them are ended, and a leader must write again.
const UNTIL_CALM: u64 = 8;

#[test]
fn nothing_is_lost_and_no_token_has_two_writers_whatever_fails() {
    let (seed, _repeat) = one_seed(1);
    if let Some(folder) = sandbox::inside() {
        return run(&folder, seed).unwrap_or_else(|error| panic!("{error}"));
    }
    let options = match sandbox::permitted() {
        Ok(options) => options,
        Err(why) if env::var_os(FAULTS).is_none() => {
            let needs = "it needs iproute2, iptables, and root or user namespaces";
            return skip("netns", &format!("no test network ({why}): {needs}"));
        }
        Err(why) => panic!("{FAULTS} asks for faults, which cannot be made here: {why}"),
    };
    if sandbox::faketime().is_none() {
        skip("faketime", "wrong clocks need `apt-get install faketime`");
    }
    support::program::of_example("singleton");
    let name = format!("faults-{}", std::process::id());
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::create_dir_all(&folder).expect("a folder for tests");
    let test = support::program::name_of_test(
        module_path!(),
        "nothing_is_lost_and_no_token_has_two_writers_whatever_fails",
    );
    sandbox::enter(&options, &test, &folder)
        .unwrap_or_else(|error| panic!("{error}; see {}", folder.join("log").display()));
    let _ = std::fs::remove_dir_all(&folder);
}

/// The figures for the summary line.
#[derive(Default)]
struct Figures {
    seed: u64,
    kinds: BTreeMap<Kind, u64>,
    recoveries: Vec<Duration>,
    /// Packets dropped by a cut.
    dropped: u64,
    /// Lives that were long enough to see that their clock was wrong.
    clocks: usize,
}

fn run(folder: &Path, seed: u64) -> Result<(), Failure> {
    let faults = number(FAULTS).unwrap_or(15);
    let started = Instant::now();
    let pace = if env::var_os(FAULTS).is_some() { 1 } else { 4 };
    let mut plan = Plan::new(seed, NODES, pace);
    let mut trial = Trial::new(
        &support::program::of_example("singleton"),
        folder,
        &mut plan,
    )?;
    let mut figures = Figures {
        seed,
        ..Figures::default()
    };
    for number in 1..=faults {
        let leader = trial.notes.leader.map(|(leader, _)| leader);
        let fault = plan.fault(leader);
        while !trial.bears(&fault) {
            trial.pass(Duration::from_millis(50))?;
        }
        let who = trial.notes.leader;
        trial
            .notes
            .say(&format!("fault {number}: {fault}; leader {who:?}"))?;
        trial.begin(&fault, &mut plan)?;
        *figures.kinds.entry(fault.kind).or_default() += 1;
        trial.pass(plan.time(200..2000))?;
        if number % UNTIL_CALM == 0 || number == faults {
            let took = trial.settle()?;
            figures.recoveries.push(took);
            let audit = trial.look()?;
            trial
                .notes
                .say(&format!("calm after {took:.1?}: {audit}"))?;
        }
    }
    let audit = trial.check()?;
    assert!(figures.kinds.len() as u64 >= faults.min(15));
    assert!(audit.entries.len() as u64 > faults);
    for node in 1..=NODES {
        figures.dropped += sandbox::dropped(node)?;
    }
    assert!(figures.dropped > 0 || faults < 15);
    figures.clocks = trial.wrong_clocks()?;
    report(&trial, figures, &audit, started.elapsed());
    Ok(())
}

fn report(trial: &Trial, mut figures: Figures, audit: &audit::Audit, time: Duration) {
    let faults: u64 = figures.kinds.values().sum();
    let minutes = time.as_secs_f64() / 60.0;
    let notes = &trial.notes;
    figures.recoveries.sort();
    let recoveries = &figures.recoveries;
    let median = recoveries.get(recoveries.len() / 2).copied();
    let count = |count: &AtomicU64| count.load(Ordering::Relaxed);
    let frames = &trial.network.counts;
    println!("kinds: {:?}", figures.kinds);
    println!(
        "packets dropped: {}; frames by proxy: {} passed, {} delayed, {} overtaken, {} duplicated, {} lost",
        figures.dropped,
        count(&frames.passed),
        count(&frames.delayed),
        count(&frames.overtaken),
        count(&frames.duplicated),
        count(&frames.lost),
    );
    println!(
        "lives with a clock seen to be wrong: {}; ended for want of room: {}; entries refused: {}, of writers that had not been stopped: {}; a writer again after all faults had ended: median {:.1?}, most {:.1?}",
        figures.clocks,
        notes.out_of_space.len(),
        notes.refused,
        notes.refused_awake,
        median.unwrap_or_default(),
        recoveries.last().copied().unwrap_or_default(),
    );
    println!(
        "evidence | real faults | faults={faults} kinds={} leaders={} writes={} refused={} violations=0 seed={} minutes={minutes:.1}",
        figures.kinds.len(),
        audit.writers.len(),
        audit.entries.len(),
        notes.refused,
        figures.seed,
    );
}
