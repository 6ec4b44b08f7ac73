#![no_main]

// No public function reads a document without a running node, so this target includes the sources.
#[path = "../../../src/encoding"]
#[allow(dead_code, unused_imports, unfulfilled_lint_expectations)]
mod encoding {
    pub(crate) mod digest;
    pub(crate) mod document;
    mod pass;

    /// Stands in for the mixer of the library's module. Any good mixer works here.
    fn mix(number: u64) -> u64 {
        let product = u128::from(number ^ 0x243f_6a88_85a3_08d3) * 0x9e37_79b9_7f4a_7c15;
        (product >> 64) as u64 ^ product as u64
    }
}

use std::collections::{BTreeMap, HashSet};

use encoding::document::{Decoder, Draft, Specimen, decode, from_bytes, strict_digest, to_bytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Every field is optional and has a short name, so that the fuzzer finds them.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    #[serde(alias = "A")]
    a: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    b: Option<Box<Record>>,
    c: Vec<Step>,
    d: BTreeMap<String, Content>,
    e: HashSet<i8>,
    f: Option<Flat>,
    g: Option<Chain>,
    h: serde_json::Value,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "t")]
enum Step {
    A { a: u8 },
    B { a: Option<u8> },
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Content {
    Text(String),
    Binary(bytes::Bytes),
    Float(f32),
    Record { a: u8 },
}

#[derive(Serialize, Deserialize)]
struct Flat {
    #[serde(rename(deserialize = "z"))]
    a: Option<u8>,
    #[serde(flatten)]
    rest: BTreeMap<String, u8>,
}

#[derive(Serialize, Deserialize)]
enum Chain {
    E,
    L(Box<Chain>),
}

fn check<T: Serialize + DeserializeOwned + 'static>(data: &[u8]) {
    let value = match decode::<T>(data) {
        Ok(value) => value,
        Err(error) => {
            // Our reader must accept whatever `rmp_serde` accepts. Other errors quote the input, which can contain the same words.
            let is_damaged = |text: &str| text.contains("truncated, damaged");
            let is_refused = is_damaged(&error) && !is_damaged(&String::from_utf8_lossy(data));
            assert!(!is_refused || from_bytes::<T>(data).is_err());
            return assert!(!error.contains(char::is_control), "{error:?}");
        }
    };
    assert_eq!(to_bytes(&value).ok(), rmp_serde::to_vec_named(&value).ok());
    let draft = Draft::new(&value).unwrap();
    let specimen = Specimen::new(&value).unwrap();
    specimen.fingerprint(Decoder::of::<T>()).unwrap();
    specimen.fields(Decoder::of::<T>(), Some(&|_| true));
    let _ = specimen.abridged(Decoder::of::<T>());
    match draft.finish(Decoder::of::<T>(), std::any::TypeId::of::<T>()) {
        Ok(document) => {
            let again = decode::<T>(&document).unwrap();
            assert_eq!(strict_digest(&again), strict_digest(&value));
        }
        Err(error) => assert!(!error.contains(char::is_control), "{error:?}"),
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    check::<Record>(data);
    check::<serde_json::Value>(data);
});
