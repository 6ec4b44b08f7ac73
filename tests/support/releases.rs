//! The released commits. The headings of `CHANGELOG.md` are the only list of them.

/// The commit in a heading such as `## 0.1.1 (commit 591148c)`.
fn commit(heading: &str) -> Option<&str> {
    let (_, rest) = heading.strip_prefix("## ")?.split_once("(commit ")?;
    rest.strip_suffix(')')
}

/// All released commits, oldest first.
pub fn all() -> Vec<String> {
    let changelog = std::fs::read_to_string(crate::root().join("CHANGELOG.md")).unwrap();
    let commits = changelog.lines().rev().filter_map(commit);
    commits.map(str::to_owned).collect()
}

/// This released commit and all later ones.
#[track_caller]
pub fn since(first: &str) -> Vec<String> {
    let mut all = all();
    let position = all.iter().position(|commit| commit == first);
    all.split_off(position.expect("CHANGELOG.md names this commit"))
}
