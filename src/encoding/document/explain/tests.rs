//! A value that cannot be stored yields an error with its path and the reason, and never a crash.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use super::without_values;
use crate::encoding::digest::is_too_deep;
use crate::encoding::document::tests::types;
use crate::encoding::document::{decode, encode};

types! {
    struct Profile { version: u64, #[serde(flatten)] custom: BTreeMap<String, String> }
    struct Users<T> { users: HashMap<String, T> }
    #[serde(untagged)] enum Content { Text(String), Binary(bytes::Bytes), Small(u8), Large(u64) }
    enum Chain { End, Link(Box<Chain>) }
    struct Wrapped(Option<Box<Wrapped>>);
}

fn error<T: Serialize + serde::de::DeserializeOwned + 'static>(
    key: &str,
    odd: T,
    usual: fn() -> T,
) -> String {
    let others = (0..50).map(|number| (format!("user{number}"), usual()));
    let users = others.chain([(key.to_owned(), odd)]).collect();
    encode(&Users { users }).unwrap_err()
}

#[track_caller]
fn assert_says(error: &str, path: &str, reason: &str) {
    assert!(error.contains(&format!("`{path}`")), "{error}");
    assert!(
        error.contains(reason) && !error.contains("secret"),
        "{error}"
    );
}

#[test]
fn the_error_has_the_path_and_the_reason_but_no_value() {
    fn profile(key: &str) -> Profile {
        let custom = [(key.to_owned(), "secret".to_owned())].into();
        Profile { version: 1, custom }
    }
    let twice = error("ann", profile("version"), || profile("color"));
    assert_says(&twice, ".users.ann.version", "duplicate field `version`");
    let null = error("ann", Some(None), || Some(Some(1)));
    assert_says(&null, ".users.ann", "`Some(None)`");
    let bytes = vec![Content::Small(1), Content::Binary("secret".into())];
    let bytes = error("a b\n", bytes, Vec::new);
    assert_says(
        &bytes,
        r#".users["a b\n"][1]"#,
        "written as bytes, but comes back as a string",
    );
    let variant = error(&"k".repeat(500), Content::Large(5), || Content::Small(5));
    assert_says(
        &variant,
        &format!(".users[{:?}...]", "k".repeat(40)),
        "another type or variant",
    );
}

#[test]
fn the_errors_and_panics_of_a_type_are_reported_without_the_value() {
    #[derive(Serialize, Deserialize)]
    #[serde(try_from = "String")]
    struct Name(String);
    impl TryFrom<String> for Name {
        type Error = String;

        fn try_from(name: String) -> Result<Self, String> {
            assert!(!name.is_empty());
            if name.len() > 3 {
                return Err(format!("{name} is too long"));
            }
            Ok(Self(name))
        }
    }
    let name = |name: &str| error("ann", Name(name.to_owned()), || Name("bob".to_owned()));
    assert_says(&name("secret"), ".users.ann", "(omitted) is too long");
    assert_says(&name(""), ".users.ann", "panicked");
    let early = std::time::UNIX_EPOCH - std::time::Duration::from_secs(1);
    let early = encode(&BTreeMap::from([(7, Ok::<_, ()>(vec![early]))]));
    assert_says(&early.unwrap_err(), "[7].Ok[0]", "must be later than");
    assert_eq!(
        without_values("invalid type: string \"secret\", expected u64"),
        "invalid type: string (omitted), expected u64"
    );
}

#[test]
fn no_depth_overflows_a_stack_of_one_mebibyte() {
    let check = || {
        for depth in [255, 256, 257, 100_000] {
            let chain = (0..depth).fold(Chain::End, |inner, _| Chain::Link(inner.into()));
            let wrapped = (0..depth).fold(Wrapped(None), |inner, _| Wrapped(Some(inner.into())));
            match encode(&chain) {
                Ok(document) => assert!(depth <= 256 && decode(&document).as_ref() == Ok(&chain)),
                Err(error) => {
                    assert!(depth > 256 && error.contains("too deeply") && error.len() < 300);
                }
            }
            assert!(encode(&wrapped).is_err());
            assert_eq!(is_too_deep(&chain), depth > 1_024);
            let sent = [&b"\x81\xa4Link".repeat(depth)[..], b"\xa3End"].concat();
            assert_eq!(decode::<Chain>(&sent).is_ok(), depth <= 256);
            // Dropping them would recurse too.
            std::mem::forget((chain, wrapped));
        }
    };
    let thread = std::thread::Builder::new().stack_size(1 << 20).spawn(check);
    thread.unwrap().join().unwrap();
}

/// The frames of a debug build grow with the number of variants.
#[test]
#[cfg(debug_assertions)]
fn a_recursive_enum_with_many_variants_reaches_the_limit_on_the_stack_of_a_task() {
    types! {
        enum Rule {
            Not(Box<Rule>), A { a: u8 }, B { b: u8 }, C { c: u8 }, D { d: u8 }, E { e: u8 }, F { f: u8 }, G { g: u8 }, H { h: u8 },
        }
    }
    let check = || {
        let rule = (0..300).fold(Rule::A { a: 0 }, |inner, _| Rule::Not(inner.into()));
        assert!(encode(&rule).unwrap_err().contains("too deeply"));
    };
    let thread = std::thread::Builder::new().stack_size(2 << 20).spawn(check);
    thread.unwrap().join().unwrap();
}
