//! The seeds of random tests, and the line that repeats a failure.
//!
//! `STREAMRAFT_SEED=17` runs only that seed. `STREAMRAFT_SEEDS=1000` runs that many, from 0 or from `STREAMRAFT_SEED`.
//! A panic during the run of a seed prints a line to copy:
//!
//! ```text
//! STREAMRAFT_SEED=17 cargo test --test election -- --exact path::name --include-ignored
//! ```
//!
//! | test | write |
//! |---|---|
//! | a simulation | `for seed in seeds(20) { .. }`, and panic inside the loop |
//! | a simulation on all cores | [`run_random`](crate::cores::run_random) |
//! | a property | `for_any(256, (any::<u8>(), 0..9), check)` in a plain `#[test]`, with `assert!` |
//! | one long run, as with processes | `let (seed, _repeat) = one_seed(1);` |
//! | a model, which has no seed | `let _repeat = Repeat::new(None);` |
//!
//! Call these on the test's own thread, because that thread has the test's name.

use std::ops::Range;
use std::{env, thread};

use proptest::strategy::Strategy;
use proptest::test_runner::{Config, RngSeed, TestRunner};

/// The variables that set the size of a run. The printed line keeps them.
const SIZES: [&str; 4] = [
    "STREAMRAFT_FAULTS",
    "STREAMRAFT_MODEL",
    "STREAMRAFT_ROUNDS",
    "STREAMRAFT_SECONDS",
];

/// The number in an environment variable, if it is set.
pub fn number(variable: &str) -> Option<u64> {
    let value = env::var(variable).ok()?;
    let number = value.trim().parse();
    Some(number.unwrap_or_else(|_| panic!("{variable}={value} is no number")))
}

/// Whether a single seed is repeated. A test may then print more, and skips its assertions about the sum of all seeds.
pub fn is_repeated() -> bool {
    number("STREAMRAFT_SEED").is_some() && range(1).count() == 1
}

/// The first `few` seeds, or those that the environment names. The caller holds a [`Repeat`] for each.
pub(crate) fn range(few: u64) -> Range<u64> {
    let (first, count) = number("STREAMRAFT_SEED").map_or((0, few), |seed| (seed, 1));
    first..first + number("STREAMRAFT_SEEDS").unwrap_or(count)
}

/// The first `few` seeds, or those that the environment names. A panic in the loop prints how to repeat the current seed.
pub fn seeds(few: u64) -> impl Iterator<Item = u64> + Clone {
    let mut current = None;
    range(few).inspect(move |seed| drop(current.replace(Repeat::new(Some(*seed)))))
}

/// The seed of a test that runs only once: `usual`, or `STREAMRAFT_SEED`. Keep the guard until the test ends.
pub fn one_seed(usual: u64) -> (u64, Repeat) {
    let seed = number("STREAMRAFT_SEED").unwrap_or(usual);
    (seed, Repeat::new(Some(seed)))
}

/// Checks a property with one input per seed. If `check` panics, the test fails with the smallest input that proptest finds.
pub fn for_any<S: Strategy>(few: u64, inputs: S, check: impl Fn(S::Value)) {
    for seed in seeds(few) {
        let mut runner = TestRunner::new(Config {
            cases: 1,
            rng_seed: RngSeed::Fixed(seed),
            failure_persistence: None,
            // The default is four per case.
            max_shrink_iters: 1_024,
            ..Config::default()
        });
        let result = runner.run(&inputs, |input| {
            check(input);
            Ok(())
        });
        result.unwrap_or_else(|failure| panic!("{failure}"));
    }
}

/// A guard that prints the command to repeat the current test, if a panic drops it.
#[derive(Clone)]
#[must_use]
pub struct Repeat(Option<u64>);

impl Repeat {
    pub fn new(seed: Option<u64>) -> Self {
        Self(seed)
    }

    fn command(&self) -> Option<String> {
        let mut words = Vec::from_iter(self.0.map(|seed| format!("STREAMRAFT_SEED={seed}")));
        for size in SIZES {
            words.extend(env::var(size).map(|value| format!("{size}={}", value.trim())));
        }
        words.push("cargo test".into());
        // <target>/<profile>/build/<package>/<hash>/out/<program>-<hash>
        let path = env::current_exe().ok()?;
        if path.ancestors().nth(5)?.ends_with("release") {
            words.push("--release".into());
        }
        let package = env::var("CARGO_PKG_NAME").ok();
        let other = package.filter(|package| package != env!("CARGO_PKG_NAME"));
        words.extend(other.map(|package| format!("--package {package}")));
        let program = path.file_stem()?.to_str()?.split('-').next()?;
        Some(format!(
            "{} --test {program} -- --exact {} --include-ignored",
            words.join(" "),
            thread::current().name()?
        ))
    }
}

impl Drop for Repeat {
    fn drop(&mut self) {
        if thread::panicking()
            && let Some(command) = self.command()
        {
            eprintln!("To repeat this failure:\n{command}");
        }
    }
}
