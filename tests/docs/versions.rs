//! The changelog names the version of the crate, and the commit of each release.

use crate::{read, root};

#[test]
fn the_changelog_begins_with_the_version_of_the_crate() {
    let manifest: toml::Table = read("Cargo.toml").parse().expect("a manifest");
    let changelog = read("CHANGELOG.md");
    let newest = changelog.lines().find_map(|line| line.strip_prefix("## "));
    let version = newest.and_then(|title| title.split(' ').next());
    assert_eq!(version, manifest["package"]["version"].as_str());
}

/// The scripts and tests that guard the releases take their list from the changelog.
#[test]
fn every_earlier_version_names_its_commit() {
    let releases = support::releases::all();
    let changelog = read("CHANGELOG.md");
    let earlier = changelog.lines().filter(|it| it.starts_with("## ")).skip(1);
    for heading in earlier.filter(|it| *it != "## Before 0.2") {
        let is_listed = releases.iter().any(|commit| heading.contains(commit));
        assert!(is_listed, "{heading:?} must end with `(commit HASH)`");
    }
    for (patch, commit) in releases[..=14].iter().enumerate() {
        let release = format!("0.1.{patch} (commit {commit})");
        assert!(changelog.contains(&release), "{release} is out of order");
    }
}

#[test]
fn the_last_release_and_no_other_has_programs_on_the_first_level() {
    let last = support::releases::all().pop().expect("a release");
    let programs = std::fs::read_dir(root().join("tests/released")).expect("a folder");
    let names = programs.flat_map(|it| it.expect("an entry").file_name().into_string());
    let names = Vec::from_iter(names.filter(|name| name.ends_with(".rs")));
    assert_eq!(names, [format!("{last}.rs")]);
    let attribute = format!("#[path = \"../released/{last}.rs\"]");
    assert!(
        read("tests/replicas/main.rs").contains(&attribute),
        "tests/replicas/main.rs lacks {attribute}"
    );
}
