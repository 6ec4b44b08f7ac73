//! Tests that need more than Rust, such as a server or a privilege, and what they do without it.

use std::io::{self, Write};
use std::process::Command;
use std::{env, thread};

/// If this environment variable is set, a missing prerequisite fails the test.
pub const REQUIRE_ALL: &str = "STREAMRAFT_REQUIRE_ALL";

/// The comma-separated names of the prerequisites that may be missing despite [`REQUIRE_ALL`].
pub const ALLOW_SKIP: &str = "STREAMRAFT_ALLOW_SKIP";

/// Reports that the calling test leaves out a check, because the prerequisite `name` is missing. The `reason` says how to get it.
///
/// Writes `skipped | NAME | REASON (TEST)`, which `tests/evidence` parses. Panics instead if the prerequisite is required.
#[track_caller]
pub fn skip(name: &str, reason: &str) {
    let allowed = env::var(ALLOW_SKIP).unwrap_or_default();
    assert!(
        env::var_os(REQUIRE_ALL).is_none() || allowed.split(',').any(|it| it.trim() == name),
        "{REQUIRE_ALL} is set, but the prerequisite `{name}` is missing: {reason}. Provide it, or add `{name}` to {ALLOW_SKIP}"
    );
    let thread = thread::current();
    let (reason, test) = (reason.replace('\n', " "), thread.name().unwrap_or("?"));
    // The test runner captures `eprintln!`, but not this stream. A single write keeps the lines of parallel tests apart.
    let line = format!("skipped | {name} | {reason} ({test})\n");
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Whether `unshare` succeeds with these arguments, which are shell syntax. Reports a [`skip`] if it does not.
#[must_use]
#[track_caller]
pub fn can_unshare(arguments: &str) -> bool {
    let line = format!("unshare {arguments}");
    let output = Command::new("sh").args(["-c", &line]).output();
    let works = output.is_ok_and(|output| output.status.success());
    if !works {
        let reason =
            format!("`{line}` fails: it needs Linux, util-linux, and root or user namespaces");
        skip("unshare", &reason);
    }
    works
}

/// Whether the test runs under Wine. If so, reports a [`skip`] with the `limit` of Wine that the test would meet.
#[must_use]
#[track_caller]
pub fn skips_under_wine(limit: &str) -> bool {
    // Wine sets this variable in each of its processes.
    let is_wine = cfg!(windows) && env::var_os("WINECONFIGDIR").is_some();
    if is_wine {
        skip("windows", &format!("under Wine, {limit}"));
    }
    is_wine
}
