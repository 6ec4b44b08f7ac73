//! The released commits. `CHANGELOG.md` is the only list of them, and names each as `0.1.1 (commit 591148c)`.

/// All released commits, oldest first.
pub fn all() -> Vec<String> {
    let changelog = std::fs::read_to_string(crate::root().join("CHANGELOG.md")).unwrap();
    let mentions = changelog.split("(commit ").skip(1);
    let commits = mentions.map(|rest| rest.split_once(')').expect("a closing parenthesis").0);
    let mut commits = Vec::from_iter(commits.map(str::to_owned));
    commits.reverse();
    commits
}

/// This released commit and all later ones.
#[track_caller]
pub fn since(first: &str) -> Vec<String> {
    let mut all = all();
    let position = all.iter().position(|commit| commit == first);
    all.split_off(position.expect("CHANGELOG.md names this commit"))
}
