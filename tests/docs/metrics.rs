//! Every metric has a help text and a row in the reference.

use std::collections::BTreeSet;

use crate::{files, read};

/// The names that stand between two of these quotes.
fn names(text: &str, quote: char) -> BTreeSet<String> {
    let is_name = |it: &&str| it.chars().all(|it| it.is_ascii_lowercase() || it == '_');
    let names = text.split(quote).filter(|it| it.starts_with("streamraft_"));
    names.filter(is_name).map(str::to_owned).collect()
}

#[test]
fn every_metric_has_a_help_text_and_a_row() {
    let macros = ["counter!(", "gauge!(", "histogram!("];
    let sources = files("src", ".rs").into_iter();
    let sources = sources.filter(|it| !it.ends_with("help.rs")).map(read);
    let sources = sources.filter(|code| macros.iter().any(|it| code.contains(it)));
    let reported: BTreeSet<_> = sources.flat_map(|code| names(&code, '"')).collect();
    assert_eq!(reported, names(&read("src/diagnostics/help.rs"), '"'));
    assert_eq!(reported, names(&read("src/replica.md"), '`'));
}
