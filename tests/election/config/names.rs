//! Names, and lists of them.

use streamraft::{Config, ConfigError, NodeId};

use crate::config::explains;

#[test]
fn a_name_is_1_to_63_bytes_without_white_space() {
    let long = "x".repeat(64);
    for name in ["", &long, "a b", " ", "a\n", "a\u{a0}b"] {
        for (field, refused) in [
            ("node id", NodeId::new(name).err()),
            ("node_id", Config::new(name, [name]).err()),
            ("nodes", Config::new("a", ["a", name]).err()),
        ] {
            let error = refused.expect("it breaks a rule");
            let start: String = name.chars().take(63).collect();
            let value = format!("{start:?} ({} bytes)", name.len());
            explains(&error, [field, &value, "1 to 63 bytes and no white space"]);
            let has_remedy = error.to_string().contains("use a short host name");
            assert_eq!(has_remedy, name == long, "{error}");
            let expected = ConfigError::InvalidId {
                field,
                id: start,
                len: name.len(),
            };
            assert_eq!(error, expected);
        }
    }
}

#[test]
fn an_overlong_name_is_shortened_in_the_error() {
    let error = NodeId::new("\u{20ac}".repeat(1_000_000)).expect_err("too long");
    assert!(
        matches!(&error, ConfigError::InvalidId { id, len: 3_000_000, .. } if id.chars().count() == 63)
    );
    assert!(
        error.to_string().len() < 300,
        "a log line and not a page: {error}"
    );
}

#[test]
fn a_node_named_twice_is_refused_since_it_would_inflate_the_quorum() {
    for nodes in [
        vec!["a", "a"],
        vec!["a", "b", "c", "b"],
        vec!["a", "b", "a"],
    ] {
        let error = Config::new("a", nodes.clone()).expect_err("it breaks a rule");
        assert!(
            matches!(error, ConfigError::DuplicateNode { .. }),
            "{nodes:?}: {error}"
        );
        explains(&error, ["nodes", "is listed twice", "listed once"]);
    }
    assert_eq!(
        Config::with_id(1, [1, 2, 2]),
        Err(ConfigError::DuplicateNode {
            node: "2".to_owned()
        })
    );
}

#[test]
fn a_list_that_does_not_name_the_node_itself_is_refused() {
    let config = Config::new("d", ["a", "b", "c"]).expect("a restored node may leave");
    let error = config.check().expect_err("it breaks a rule");
    assert_eq!(
        error,
        ConfigError::SelfMissing {
            node_id: "d".to_owned()
        }
    );
    explains(
        &error,
        ["nodes", "d (node_id) is missing", "add it to the list"],
    );
}

#[test]
fn more_than_1024_nodes_are_refused() {
    let error = Config::with_id(0, 0..1_025_u64).expect_err("it breaks a rule");
    assert_eq!(error, ConfigError::TooManyNodes { count: 1_025 });
    explains(&error, ["nodes", "1025 nodes", "maximum of 1024"]);
}

/// In an older crate, an empty, spaced or long name caused a panic, as did a list without the node itself. Duplicates inflated the
/// quorum.
#[test]
fn invalid_node_ids_and_lists_are_refused_with_a_reason() {
    let long = "a".repeat(64);
    let cases: [(&str, &[&str], &str); 7] = [
        ("", &["a"], "node_id"),
        ("a b", &["a b"], "node_id"),
        (&long, &[&long], "node_id"),
        ("a", &["a", ""], "nodes"),
        ("a", &["a", "b\t"], "nodes"),
        ("a", &[], "empty"),
        ("a", &["a", "b", "b"], "twice"),
    ];
    for (me, nodes, expected) in cases {
        let refused = Config::new(me, nodes.iter()).expect_err(expected);
        assert!(
            refused.to_string().contains(expected),
            "{me:?} {nodes:?}: {refused}"
        );
    }
    let longest = "a".repeat(63);
    assert!(Config::new(&longest, [&longest]).is_ok());
}
