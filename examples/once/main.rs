//! Runs any program on one machine at a time. Start this in three terminals, and then stop, kill or pause the one that works:
//!
//! ```text
//! ORDERS_REGISTER=file:/tmp/orders cargo run --example once -- --keep sh -c 'while echo $STREAMRAFT_TOKEN; do sleep 1; done'
//! ```
//!
//! This example shares its code with `streamraft run`, which is the one to install. For your own service, start from `Program`.
//! The example reads `ORDERS_*` variables, and only warns where the command fails: about leftover processes, piped input and
//! ambiguous job names.

#[cfg(target_os = "linux")]
#[path = "../../src/bin/streamraft/job.rs"]
mod job;
#[cfg(target_os = "linux")]
#[path = "../../src/bin/streamraft/log.rs"]
mod log;
#[cfg(target_os = "linux")]
mod once;

use std::process::ExitCode;

/// The exit code after an error of `once` itself.
const FAILED: u8 = 125;

#[cfg(target_os = "linux")]
fn main() -> ExitCode {
    job::init();
    once::main().map_or_else(
        |error| {
            eprintln!("once: {error}");
            FAILED.into()
        },
        ExitCode::from,
    )
}

#[cfg(not(target_os = "linux"))]
fn main() -> ExitCode {
    eprintln!("once: guarding a program needs Linux");
    FAILED.into()
}
