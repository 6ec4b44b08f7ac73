//! The page "Troubleshooting" has one row for each reason that the log can give.

use crate::{quoted, read};

/// The heading of the reasons that are not about a missing leader.
const TRANSPORT: &str = "# Dropped messages and transport errors";

#[test]
fn each_reason_for_dropping_messages_has_a_row() {
    let (source, page) = (
        read("src/diagnostics/drop_log.rs") + &read("src/transport/overflow.rs"),
        read("src/reference/troubleshooting.md"),
    );
    let reasons = source.split('"').filter(|it| it.starts_with("dropping "));
    let reasons: Vec<&str> = reasons.collect();
    assert_eq!(reasons.len(), page.matches("\n| `dropping ").count());
    for reason in reasons {
        assert!(page.contains(&format!("\n| `{reason}` |")), "{reason}");
    }
}

#[test]
fn each_reason_has_one_row_and_each_row_one_reason() {
    // The compiler makes sure that each variant has an arm with its text.
    let source = read("src/diagnostics/no_leader.rs");
    assert!(!source.contains("_ =>"));
    let arms: Vec<&str> = source.split("Self::").skip(1).collect();
    let page = read("src/reference/troubleshooting.md");
    let (page, _) = page.split_once(TRANSPORT).expect("the section");
    let rows = page.lines().filter(|line| line.starts_with("| `"));
    let rows: Vec<&str> = rows.filter_map(|row| quoted(row).next()).collect();
    // A row shows the beginning of a text, with a placeholder such as `<id>` for each value.
    let fits = |row: &str, arm: &str| {
        let text = format!("\"{row}");
        text.split(['<', '>']).step_by(2).all(|it| arm.contains(it))
    };
    for arm in &arms {
        let count = rows.iter().filter(|row| fits(row, arm)).count();
        assert_eq!(count, 1, "rows for {arm}");
    }
    for row in &rows {
        let count = arms.iter().filter(|arm| fits(row, arm)).count();
        assert_eq!(count, 1, "reasons for `{row}`");
    }
}

#[test]
fn each_cause_of_a_missing_connection_has_a_row() {
    let source = read("src/transport/mesh/cause.rs");
    let page = read("src/reference/troubleshooting.md");
    let arms: Vec<&str> = source.split("=> (").skip(1).collect();
    assert!(!arms.is_empty());
    for cause in arms.iter().filter_map(|arm| arm.split('"').nth(1)) {
        assert!(page.contains(&format!("`{cause}`")), "{cause}");
    }
}
