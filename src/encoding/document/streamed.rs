//! Computes the complete hash of a value in one pass, without its bytes.
//!
//! The [`fingerprint`](super::columns::fingerprint) takes a map for a struct if all its keys are names of fields anywhere in the value, and
//! then ignores its empty entries. A single pass cannot know those names yet, so it counts the entries. An equal hash therefore
//! shows that two values are equal, but a different hash proves nothing.

use serde::Serialize;
use serde::de::value::Error;

use super::caught;
use super::columns::scalar_hash;
use super::records::{Cursor, Token, hash};
use crate::encoding::digest::{MAX_LEVELS, Mode, pair};
use crate::encoding::pass::{Name, Observer, Pass, Step};

/// Usually the [complete](super::Specimen::complete) hash. `None`: the value cannot be encoded.
pub(crate) fn streamed_hash<T: Serialize>(value: &T) -> Option<u64> {
    let mut pass = Pass::new(Hasher::default(), Mode::Fast, MAX_LEVELS);
    caught(|| Ok(pass.value(value).ok())).ok()??;
    Some(pass.observer.take())
}

/// Holds the value that has ended last: its bytes if it has no parts, and otherwise its hash.
#[derive(Default)]
struct Hasher {
    bytes: Vec<u8>,
    hash: u64,
}

#[derive(Default)]
struct Open {
    sum: u64,
    key: u64,
}

impl Hasher {
    #[inline]
    fn take(&mut self) -> u64 {
        let taken = match Cursor::new(&self.bytes).next() {
            Some(Token::Text(text)) => hash(text),
            Some(Token::Scalar(marker, content)) => scalar_hash(marker, content),
            // A unit struct.
            Some(Token::Array(_) | Token::Map(_)) => 0,
            None => self.hash,
        };
        self.bytes.clear();
        taken
    }
}

impl Observer for Hasher {
    const IS_HUMAN_READABLE: bool = true;
    const NEEDS_DIGESTS: bool = false;

    type Open = Open;

    #[inline]
    fn output(&mut self) -> Option<&mut Vec<u8>> {
        Some(&mut self.bytes)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn leave(&mut self, open: &mut Open, step: Step<'static>, _: u64, _: bool) {
        self.hash = self.take();
        let label = match step {
            Step::Some => return,
            Step::Field(_) if self.hash == 0 => return,
            Step::Key => return open.key = self.hash,
            Step::Variant(_, name) => return self.hash = pair(hash(name.as_bytes()), self.hash),
            Step::Field(name) => hash(name.as_bytes()),
            Step::Value => open.key,
            Step::Element | Step::Item { .. } => 1,
        };
        open.sum = open.sum.wrapping_add(pair(label, self.hash));
    }

    #[inline]
    fn close(&mut self, open: Open, _: Option<Name>) -> Result<(), Error> {
        self.hash = open.sum;
        Ok(())
    }
}
