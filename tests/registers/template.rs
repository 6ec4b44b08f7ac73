//! The example `service` as a template: it builds in its own package, created as its first comment describes.

use std::fs;

use support::folder::Folder;

#[test]
fn the_service_builds_in_a_package_of_its_own() {
    let program = support::root().join("examples/service/main.rs");
    let text = fs::read_to_string(&program).expect("a program");
    let lines = text.lines().map_while(|line| line.strip_prefix("//!"));
    let lines = lines.map(|line| line.strip_prefix(' ').unwrap_or(line));
    let lines = lines.skip_while(|line| *line != "```toml").skip(1);
    let lines: Vec<&str> = lines.take_while(|line| *line != "```").collect();
    assert!(lines.len() > 3, "{lines:?}");

    let folder = Folder::new();
    let cargo = |arguments: &[&str]| {
        let mut command = support::program::cargo();
        command.args(arguments).current_dir(&*folder);
        assert!(command.status().expect("cargo").success(), "{arguments:?}");
    };
    cargo(&["init", "--quiet", "--vcs=none", "--name=orders"]);
    fs::copy(program, folder.join("src/main.rs")).expect("a disk");
    let manifest = folder.join("Cargo.toml");
    let new = fs::read_to_string(&manifest).expect("a manifest") + &lines.join("\n");
    fs::write(manifest, new).expect("a disk");

    // Uses the crate of this checkout, and the dependency versions that are already downloaded.
    fs::copy(
        support::root().join("Cargo.lock"),
        folder.join("Cargo.lock"),
    )
    .expect("a disk");
    let crate_here = format!("patch.crates-io.streamraft.path={:?}", support::root());
    // With the same profile, cargo reuses what it has already checked in the workspace.
    let target = concat!(env!("CARGO_TARGET_TMPDIR"), "/..");
    cargo(&[
        "check",
        "--quiet",
        "--offline",
        "--target-dir",
        target,
        "--config=profile.dev.debug=false",
        "--config=profile.dev.debug-assertions=false",
        "--config=profile.dev.incremental=false",
        "--config=profile.dev.overflow-checks=true",
        "--config",
        &crate_here,
    ]);
}
