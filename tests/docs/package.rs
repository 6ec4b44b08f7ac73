//! Checks the files of the published crate.

use std::path::Path;

use crate::{files, root};

/// The files of the package, one per line. `None` if the calling test must be skipped.
pub(crate) fn list() -> Option<String> {
    if support::skips_under_wine("a test cannot run the host's cargo") {
        return None;
    }
    let output = support::program::cargo()
        .args(["package", "--list", "--offline", "--allow-dirty"])
        .args(["--exclude-lockfile", "--package", "streamraft"])
        .current_dir(root())
        .output()
        .expect("cargo");
    assert!(output.status.success(), "{output:?}");
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn the_package_has_the_template_and_the_sources_of_all_examples() {
    let Some(list) = list() else { return };
    for ending in [".rs", ".yaml", ".yml", ".service", ".sql", "Containerfile"] {
        for file in files("examples", ending) {
            let file = file.strip_prefix(root()).expect("found there");
            if file.ends_with("package/lib.rs") {
                continue;
            }
            let is_listed = list.lines().any(|line| Path::new(line) == file);
            assert!(is_listed, "{file:?}: is a Cargo.toml beside it?");
        }
    }
}
