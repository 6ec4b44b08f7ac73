//! The rules about the sources that clippy cannot check: pure cores, a driver without protocol rules, and the order of the layers.
//! `src/clippy.toml` has the rules about locks, tasks, queues and blocking I/O.

use std::mem::take;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use crate::{files, read, root};

/// The cores, and the modules that they use.
const PURE: [&str; 15] = [
    "agreement",
    "diagnostics::drop_log",
    "diagnostics::lease_log",
    "diagnostics::no_leader",
    "diagnostics::notices",
    "diagnostics::outage_log",
    "diagnostics::rate_limit",
    "diagnostics::store_watch",
    "election",
    "raft::flow",
    "raft::legacy",
    "raft::links",
    "raft::replication",
    "register_election",
    "types",
];

const IMPURE: [&str; 26] = [
    "crate::runtime",
    "status_log",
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

/// `TinyRaft` would need one of these names to make a decision of the protocol.
const PROTOCOL: [&str; 19] = [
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
    "term",
    "lease",
];

/// Collects each name and path in the code, outside comments, strings and test modules. Grouped imports are spelled out.
fn collect_paths(code: TokenStream, prefix: &str, found: &mut Vec<String>) {
    let (mut tokens, mut path) = (code.into_iter().peekable(), String::new());
    while let Some(token) = tokens.next() {
        match token {
            TokenTree::Punct(it) if it.as_char() == ':' => path.push(':'),
            TokenTree::Ident(name) if path.ends_with("::") => path += &name.to_string(),
            TokenTree::Group(group) if path.ends_with("::") => {
                collect_paths(group.stream(), &take(&mut path), found);
            }
            TokenTree::Group(group)
                if group.to_string().replace(' ', "") == "[cfg(test)]"
                    && tokens.peek().is_some_and(|it| it.to_string() == "mod") =>
            {
                tokens.find(|it| match it {
                    TokenTree::Group(body) => body.delimiter() == Delimiter::Brace,
                    other => other.to_string() == ";",
                });
            }
            other => {
                found.push(take(&mut path));
                match other {
                    TokenTree::Ident(name) => path = format!("{prefix}{name}"),
                    TokenTree::Group(group) => collect_paths(group.stream(), "", found),
                    TokenTree::Punct(_) | TokenTree::Literal(_) => {}
                }
            }
        }
    }
    found.push(path);
}

/// The paths in the code of this module. Those that begin with `super` are resolved.
fn paths(module: &str, code: &str) -> Vec<String> {
    let mut found = Vec::new();
    collect_paths(code.parse().expect("Rust code"), "", &mut found);
    let resolve = |path: &str| {
        let (mut parents, mut rest): (Vec<_>, _) = (module.split("::").collect(), path);
        while let Some(inner) = rest.strip_prefix("super::") {
            parents.pop();
            rest = inner;
        }
        match rest == path {
            true => path.to_owned(),
            false => [&["crate"], &parents[..], &[rest]].concat().join("::"),
        }
    };
    let found = found.iter().map(|it| it.trim_matches(':'));
    found.filter(|it| !it.is_empty()).map(resolve).collect()
}

/// The modules in one picture of the architecture, from the lowest to the highest.
fn picture(index: usize) -> Vec<String> {
    let page = "src/guide/contributing/architecture.md";
    let pictures = support::pages::snippets(page, "text").into_iter();
    let mut pictures = pictures.filter(|it| it.lines().all(|row| row.contains('│')));
    let picture = pictures.nth(index).expect("a picture of layers");
    let rows = picture.lines().rev().filter_map(|it| it.split('│').nth(1));
    let modules = rows.flat_map(str::split_whitespace);
    modules.map(str::to_owned).collect()
}

/// The top-level modules, with `leadership` replaced by its parts.
fn layers() -> Vec<String> {
    let parts = || picture(1).into_iter().map(|it| format!("leadership::{it}"));
    let expand = |module: String| match module == "leadership" {
        // The module itself re-exports from all its parts.
        true => parts().chain([module]).collect(),
        false => vec![module],
    };
    picture(0).into_iter().flat_map(expand).collect()
}

/// The rules that the code of this module breaks.
fn violations(module: &str, code: &str, layers: &[String]) -> Vec<String> {
    let contains = |path: &str, part: &str| format!("::{path}::").contains(&format!("::{part}::"));
    let is_in = |parent: &str| format!("{module}::").starts_with(&format!("{parent}::"));
    let Some(layer) = layers.iter().position(|it| is_in(it)) else {
        return vec![format!("{module} is in no layer")];
    };
    let mut found = Vec::new();
    for path in paths(module, code) {
        if PURE.into_iter().any(is_in) && IMPURE.iter().any(|it| contains(&path, it)) {
            found.push(format!("{module} must be pure, but uses {path}"));
        }
        if is_in("tiny_raft") && PROTOCOL.iter().any(|it| contains(&path, it)) {
            found.push(format!("{module} is a driver, but uses {path}"));
        }
        let is_below = |it: &String| contains(&path, &format!("crate::{it}"));
        if path.starts_with("crate::") && !layers[..=layer].iter().any(is_below) {
            found.push(format!("{module} imports {path}, which is not below it"));
        }
    }
    found
}

#[test]
fn the_cores_are_pure_the_driver_has_no_rules_and_imports_point_down() {
    let (layers, mut found) = (layers(), Vec::new());
    for name in layers.iter().map(String::as_str).chain(PURE) {
        let file = format!("src/{}.rs", name.replace("::", "/"));
        assert!(root().join(&file).exists(), "there is no {file}");
    }
    for file in files("src", ".rs") {
        let path = file.strip_prefix(root().join("src")).expect("found there");
        let path = path.with_extension("");
        let names: Vec<_> = path.iter().map(|it| it.to_string_lossy()).collect();
        let is_in_a_layer = !["bin", "build", "guide", "lib", "reference"].contains(&&*names[0]);
        if is_in_a_layer && !file.ends_with("tests.rs") {
            found.extend(violations(&names.join("::"), &read(&file), &layers));
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn each_file_of_the_leadership_is_in_a_part_and_fits_400_lines() {
    let parts = picture(1);
    for file in files("src/leadership", ".rs") {
        let path = file.strip_prefix(root().join("src/leadership"));
        let path = path.expect("found there").with_extension("");
        assert!(parts.iter().any(|it| path.starts_with(it)), "{file:?}");
        let text = read(&file);
        let lines = text.lines().take_while(|it| *it != "#[cfg(test)]");
        let count = lines.filter(|it| !it.trim().starts_with("///")).count();
        assert!(count <= 400, "{file:?} has {count} lines");
    }
}

#[test]
fn each_rule_finds_a_planted_violation_wherever_it_stands_in_a_file() {
    let planted = [
        ("election::vote", "fn f() { Instant::now(); }", "pure"),
        ("types::id", "use std::{fmt, io::{self, Read}};", "pure"),
        ("raft::replication", "use crate::runtime::clock;", "pure"),
        ("tiny_raft", "fn f() { self.election.quorum() }", "driver"),
        ("codec", "use crate::{types::id, replica::Member};", "below"),
        ("codec::frame", "use super::super::raft::Raft;", "below"),
        ("codec", "use crate::Replica;", "below"),
        ("leadership::lease", "use super::reports::Shared;", "below"),
        ("leadership::work::run", "use super::super::port;", "below"),
        ("leadership::views", "use crate::leadership::Term;", "below"),
        ("leadership::port", "use crate::serving::Serving;", "below"),
        ("unknown", "", "no layer"),
    ];
    let beginnings = [
        "",
        "\n#[cfg(test)]\nmod tests;\n",
        "\n#[cfg(test)]\nmod tests { fn f() {} }\n",
        "const URL: &str = \"http://host\";",
    ];
    for (module, code, rule) in planted {
        for beginning in beginnings {
            let found = violations(module, &format!("{beginning}{code}"), &layers());
            let is_found = found.iter().any(|it| it.contains(rule));
            assert!(is_found, "{beginning}{code}: {found:?}");
        }
    }
}

#[test]
fn comments_strings_and_test_modules_break_no_rule() {
    let code = "/// crate::sim\nconst A: &str = \"tokio\"; // async\n#[cfg(test)]\nmod tests { use tokio; }";
    assert_eq!(violations("election", code, &layers()), [""; 0]);
}
