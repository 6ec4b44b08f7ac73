//! Lets `cargo test` run at least 8 of these tests at once.
//!
//! By default, it runs as many tests as there are cores. The tests with real processes and sockets mostly wait, so a small machine would
//! be idle for minutes. Cargo passes a build script's variables to the test programs, and `--test-threads` still overrides this one.

use std::env;
use std::thread::available_parallelism;

const VARIABLE: &str = "RUST_TEST_THREADS";
const MIN_THREADS: usize = 8;

pub(crate) fn main() {
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    let is_small = available_parallelism().is_ok_and(|cores| cores.get() < MIN_THREADS);
    if is_small && env::var_os(VARIABLE).is_none() {
        println!("cargo::rustc-env={VARIABLE}={MIN_THREADS}");
    }
}
