//! Scripts written against the `streamraft` command of commit 0c803b8, which has added a warning, but no option or key.
//!
//! These scripts are never edited. If they no longer pass, a later release breaks its users.

use super::released::{Shell, until};

#[test]
fn a_kept_program_that_exits_with_0_at_once_is_restarted_with_a_warning() {
    let shell = Shell::initialized("brief");
    let replica = shell.replica("--promise 1s --keep -- sh -c 'echo >> runs'");
    let warns = |line: &str| line.contains("WARN") && line.contains("--keep");
    until(|| shell.read("log").lines().any(warns));
    let runs = shell.read("runs").len();
    until(|| shell.read("runs").len() > runs);
    assert_eq!(replica.stop("TERM"), Some(0));
}
