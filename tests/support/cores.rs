//! Random runs on all cores. [`seeds`](crate::seeds) explains how to choose and repeat them.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use streamraft::sim::{Builder, Protocol, Summary};

use crate::seeds::{Repeat, is_repeated, number, range};

/// Runs a cluster for each of `few` seeds, or of those that the environment names, and prints the evidence. Panics if a run fails.
///
/// A repeated seed fails with a longer chart: 400 lines, or `STREAMRAFT_LINES`.
pub fn run_random<P: Protocol>(what: &str, few: u64, cluster: impl Fn(u64) -> Builder<P> + Sync) {
    let lines = is_repeated().then(|| number("STREAMRAFT_LINES").unwrap_or(400));
    let run = |seed| match lines {
        Some(lines) => cluster(seed).chart_lines(lines as usize).run(seed),
        None => cluster(seed).run(seed),
    };
    let start = Instant::now();
    let summary = on_all_cores(few, |seed| run(seed).unwrap(), Summary::add);
    let seconds = start.elapsed().as_secs_f64();
    println!(
        "evidence | {what} | {summary} digest={:016x} seconds={seconds:.1}",
        summary.digest
    );
}

/// Runs `few` seeds, or those that the environment names, and adds up the results. If runs panic, prints how to repeat the lowest
/// of their seeds.
pub fn on_all_cores<T: Default + Send>(
    few: u64,
    run: impl Fn(u64) -> T + Sync,
    add: fn(&mut T, &T),
) -> T {
    let (left, sum) = (Mutex::new(range(few)), Mutex::new(T::default()));
    let work = || loop {
        let seed = left.lock().unwrap().next()?;
        match catch_unwind(AssertUnwindSafe(|| run(seed))) {
            Ok(result) => add(&mut sum.lock().unwrap(), &result),
            Err(panic) => {
                *left.lock().unwrap() = 0..0;
                return Some((seed, panic));
            }
        }
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let failure = thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let failures = workers.into_iter().filter_map(|one| one.join().unwrap());
        failures.min_by_key(|(seed, _)| *seed)
    });
    if let Some((seed, panic)) = failure {
        let _repeat = Repeat::new(Some(seed));
        resume_unwind(panic);
    }
    sum.into_inner().unwrap()
}
