//! Code that the tests share.

#![expect(
    clippy::exhaustive_enums,
    clippy::exhaustive_structs,
    missing_docs,
    missing_debug_implementations,
    reason = "only tests use it"
)]

use std::path::Path;
use std::time::Duration;

pub mod clock;
pub mod closed_port;
pub mod cores;
pub mod fleet;
pub mod folder;
pub mod harness;
pub mod http;
pub mod kubernetes;
pub mod objects;
pub mod pages;
pub mod panics;
pub mod postgres;
pub mod prerequisites;
pub mod program;
pub mod releases;
pub mod row;
pub mod sample;
pub mod seeds;
pub mod store;
pub mod traces;
pub mod wait;

pub use example_support::{process, reserved_port};
pub use prerequisites::{can_unshare, skip, skips_under_wine};
pub use wait::{until, until_async};

/// The limit of every wait. Nothing takes that long, even on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// The folder with the crate's sources.
#[must_use]
pub fn root() -> &'static Path {
    let mut above = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    above.nth(2).expect("this is `tests/support` of the crate")
}

/// An empty list of numbers. A plain `[]` has no type if `serde_json` is in use, because its values can be compared with
/// numbers, too.
pub const NONE: [u64; 0] = [];
