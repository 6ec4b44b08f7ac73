//! No message tells an operator to delete what may be the only copy of a write.

use crate::{files, read};

/// The deletions that lose no write.
const HARMLESS: [&str; 7] = [
    "delete no",
    "do not delete",
    "delete the temporary object",
    // A vote file, and a store whose log is empty.
    "delete the file, and the other nodes will restore this node's right to vote",
    "delete the store of this node, which holds no entries",
    // The register's value under a name that the service gives up.
    "change the setting, and delete that",
    "name, delete its value; otherwise stop all replicas",
];

#[test]
fn messages_advise_only_harmless_deletions() {
    let mut advice = Vec::new();
    for file in files("src", ".rs") {
        let source = read(&file);
        let code = source.lines().filter(|it| !it.trim().starts_with("//"));
        let found = code
            .filter(|it| it.contains("delete ") && !HARMLESS.iter().any(|text| it.contains(text)));
        advice.extend(found.map(|it| format!("{}: {}", file.display(), it.trim())));
    }
    assert!(advice.is_empty(), "{advice:#?}");
}
