//! Checks the rules that the documentation states about the sources.

use std::fs;
use std::path::{Path, PathBuf};

use crate::{files, has_word, quoted, read, root};

/// The sources of a module: its own file, and the files in the folder with its name.
fn module(path: &str) -> Vec<PathBuf> {
    let mut found = vec![root().join(format!("{path}.rs"))];
    if root().join(path).is_dir() {
        found.extend(files(path, ".rs"));
    }
    found
}

/// The code of a source file without its comments, and without unit tests: at its end, or in a file of their own.
fn code(path: &Path) -> String {
    if path.ends_with("tests.rs") {
        return String::new();
    }
    let text =
        fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let code = text
        .split("\n#[cfg(test)]\nmod ")
        .next()
        .unwrap_or_default();
    let lines = code
        .lines()
        .map(|line| line.split("//").next().unwrap_or_default());
    lines.collect::<Vec<_>>().join("\n")
}

/// Spells out grouped imports: `std::{fs, io::{self, Read}}` becomes `std::fs std::io::self std::io::Read`.
fn ungrouped(code: &str) -> String {
    let mut code = code.to_owned();
    // The last group contains no other group.
    while let Some(open) = code.rfind("::{") {
        let Some(close) = code[open..].find('}').map(|at| open + at) else {
            break;
        };
        let path = code[..open].trim_end_matches(|c: char| c.is_alphanumeric() || "_:".contains(c));
        let (start, prefix) = (path.len(), &code[path.len()..open]);
        let items = code[open + 3..close].split([',', ' ', '\n']);
        let items = items.filter(|item| !item.is_empty());
        let items: Vec<String> = items.map(|item| format!("{prefix}::{item}")).collect();
        code.replace_range(start..=close, &items.join(" "));
    }
    code
}

#[test]
fn grouped_imports_do_not_hide_a_module() {
    let code = ungrouped("use std::{fs, io::{self, Read}};");
    assert_eq!(code, "use std::fs std::io::self std::io::Read;");
    let driver = ungrouped(&self::code(
        &root().join("src/replica/register/exit_proof.rs"),
    ));
    assert!(has_word(&driver, "std::fs") && has_word(&driver, "std::os"));
}

fn assert_absent(sources: &[PathBuf], words: &[&str]) {
    for source in sources {
        let code = ungrouped(&code(source));
        for word in words {
            assert!(!has_word(&code, word), "{}: {word}", source.display());
        }
    }
}

#[test]
fn has_word_matches_only_whole_words() {
    assert!(has_word("let x = term;", "term") && has_word("a.term()", "term"));
    assert!(!has_word("determine(term_limit)", "term"));
    assert!(has_word("std::time::Instant::now()", "Instant::now"));
    let node = code(&root().join("src/tiny_raft.rs"));
    assert!(has_word(&node, "fn poll_next") && !has_word(&node, "assert_eq"));
}

#[test]
fn the_cores_use_no_clock_os_randomness_io_or_async() {
    let mut sources = module("src/election");
    sources.extend(module("src/types/membership"));
    sources.extend(["message", "state", "error"].map(|name| root().join(format!("src/{name}.rs"))));
    sources.extend(module("src/register_election"));
    sources.extend(module("src/raft/replication"));
    assert!(sources.len() > 15, "{sources:?}");
    let words = [
        "Instant::now",
        "SystemTime",
        "elapsed",
        "sleep",
        "tokio",
        "async",
        "await",
        "Future",
        "Waker",
        "rand::rng",
        "thread_rng",
        "ThreadRng",
        "SysRng",
        "RandomState",
        "random_seed",
        "std::net",
        "std::os",
        "std::process",
        "std::fs",
        "std::io",
        "std::thread",
        "std::env",
        "println",
        "eprintln",
    ];
    assert_absent(&sources, &words);
}

#[test]
fn the_node_contains_no_protocol_rules() {
    let words = [
        "MessageKind",
        "MembershipVersion",
        "HardState",
        "Membership",
        "LogPosition",
        "NodeType",
        "Heartbeat",
        "HeartbeatResponse",
        "TimeoutNow",
        "hard_state",
        "membership",
        "vote",
        "voted_for",
        "quorum",
        "rank",
        "election_timeout",
        "heartbeat_interval",
    ];
    assert_absent(&module("src/tiny_raft"), &words);
    // The views name the leader's term, but never compare it with another node's.
    assert_absent(&[root().join("src/tiny_raft.rs")], &["term", "lease"]);
}

#[test]
fn only_the_disk_stores_use_blocking_io() {
    // A disk cannot be polled, so the stores have threads.
    let mut sources = files("src", ".rs");
    let mut on_disk = module("src/raft/store/disk");
    on_disk.extend(module("src/register"));
    on_disk.push(root().join("src/store/lock.rs"));
    // The file with the secret is read before the node runs.
    on_disk.push(root().join("src/replica/config/secret.rs"));
    on_disk.push(root().join("src/replicated/backup.rs"));
    // The command reads a script's first line before it starts the replica.
    on_disk.push(root().join("src/bin/streamraft/executable.rs"));
    sources.retain(|source| !source.ends_with("src/store/file.rs") && !on_disk.contains(source));
    assert_absent(&sources, &["sync_all", "File"]);
}

#[test]
fn nothing_spawns_locks_or_queues_without_bound() {
    // A test and its node share the store in memory, so it has a lock.
    let mut sources = files("src", ".rs");
    sources.retain(|source| !source.ends_with("src/store/memory.rs"));
    // Disks, host name lookups and a leader's work can block. Only this file gives them threads.
    sources.retain(|source| !source.ends_with("src/runtime/blocking.rs"));
    // Users' tests get a node in one line. It is a task, because a thread would not follow their paused time.
    sources.retain(|source| !source.ends_with("src/replicated/in_memory.rs"));
    // The command is no part of the library.
    sources.retain(|source| !source.starts_with(root().join("src/bin")));
    // These start processes, not tasks.
    sources.retain(|source| !module("src/program").contains(source));
    // A peer and its current dial share the addresses of that peer.
    sources.retain(|source| !source.ends_with("src/transport/mesh/route.rs"));
    // A mesh and its handles share the changes that it has not applied yet.
    sources.retain(|source| !source.ends_with("src/transport/mesh/handle.rs"));
    // An idle database connection is kept there for the next operation.
    sources.retain(|source| !source.ends_with("src/register/postgres.rs"));
    // The connections of a mesh share the list of certificates that were already logged.
    sources.retain(|source| !source.ends_with("src/transport/mesh/tls.rs"));
    // They also share the certificate that was loaded last.
    sources.retain(|source| !source.ends_with("src/transport/mesh/tls/renewal.rs"));
    // All threads share the defaults that the process has learned.
    sources.retain(|source| !source.ends_with("src/encoding/document/learned.rs"));
    // A node and its handles share the requests that wait for it.
    sources.retain(|source| !source.ends_with("src/runtime/request_queue.rs"));
    // Readers share a replicated state with its state machine, and the clones of a client share its idle connections.
    let sharing = ["state_lock", "remote/call", "remote/scheduler"]
        .map(|name| format!("src/replicated/{name}.rs"));
    let (sharing, sources): (Vec<_>, Vec<_>) = sources
        .into_iter()
        .partition(|source| sharing.iter().any(|file| source.ends_with(file)));
    assert_absent(&sharing, &["spawn", "unbounded_channel"]);
    let words = [
        "spawn",
        "spawn_local",
        "block_on",
        "unbounded",
        "unbounded_channel",
        "LinkedList",
        "Mutex",
        "RwLock",
        "std::thread",
        "unsafe",
    ];
    assert_absent(&sources, &words);
    assert!(read("src/lib.rs").contains("#![forbid(unsafe_code)]"));
}

#[test]
fn each_module_imports_only_those_before_it_in_the_architecture_chapter() {
    let chapter = read("src/guide/contributing/architecture.md");
    let mut sections = chapter.split("\n# ");
    let map = sections.find(|section| section.starts_with("Where things are"));
    let modules: Vec<&str> = quoted(map.expect("the map"))
        .filter_map(|place| place.strip_prefix("src/")?.strip_suffix(".rs"))
        .collect();
    let entrances = ["lib", "guide", "build"].map(|name| root().join(format!("src/{name}.rs")));
    for source in files("src", ".rs") {
        if entrances.contains(&source) || source.starts_with(root().join("src/bin")) {
            continue;
        }
        let path = source
            .strip_prefix(root().join("src"))
            .expect("found there");
        let path = path.with_extension("");
        let module = path.iter().next().expect("a name").to_string_lossy();
        let place = modules.iter().position(|name| *name == module);
        let place = place.unwrap_or_else(|| panic!("src/{module}.rs is not on the map"));
        for import in code(&source).split("crate::").skip(1) {
            let end = import.find(|c: char| !c.is_alphanumeric() && c != '_');
            let import = &import[..end.unwrap_or(import.len())];
            assert!(
                modules[..=place].contains(&import),
                "{}: crate::{import}: no such module stands before `{module}` on the map",
                source.display()
            );
        }
    }
}
