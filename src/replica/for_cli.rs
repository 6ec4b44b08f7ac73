//! The internals that the `streamraft` command needs, because a binary sees only what its library exports.
//!
//! **This is not part of the public interface.** Any release may change or remove it.

#[cfg(feature = "cli")]
mod inspector;
#[cfg(feature = "cli")]
mod journal;
#[cfg(all(feature = "cli", target_os = "linux"))]
mod remote;
mod restarts;

use std::time::Duration;

use super::ReplicaConfig;
use super::config::parse;

pub use super::config::doubt::trust_name;
pub use super::schedule::NoRetry;
#[cfg(feature = "cli")]
pub use inspector::{Answers, Inspector, ScheduleState, Snapshot, Value};
#[cfg(feature = "cli")]
pub(super) use journal::JournalLink;
#[cfg(feature = "cli")]
pub use journal::{JobDescription, JobState, Journal, RunResult};
#[cfg(all(feature = "cli", target_os = "linux"))]
pub use remote::Remote;
pub use restarts::Restarts;

/// The version of this crate.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The value without spaces, quotes and a byte-order mark around it.
#[must_use]
pub fn tidy(value: &str) -> &str {
    parse::tidy(value)
}

/// Reads a duration as all settings do.
pub fn duration(value: &str) -> Result<Duration, String> {
    parse::duration(tidy(value))
}

/// Reads a boolean as all settings do.
pub fn flag(value: &str) -> Result<bool, String> {
    parse::flag(tidy(value))
}

/// Reads a file with a secret as all settings do.
pub fn read_secret(file: &std::path::Path) -> Result<String, String> {
    super::config::secret::read_file(file)
}

/// How long a planned handover waits for the job.
#[must_use]
pub const fn drain_timeout(config: &ReplicaConfig) -> Duration {
    config.drain_timeout
}

/// Stops asking for another replica to take a job that has failed here. The job's next failure asks again.
#[cfg(feature = "cli")]
pub fn report_fit(leadership: &crate::leadership::Leadership) {
    leadership.shared.fitness.set_fit();
    leadership.shared.kind.notify();
}
