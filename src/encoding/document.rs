//! Commands and states as bytes, in a form that survives changes of their types and never loses a field silently.
//!
//! A document is one `MessagePack` value with named fields, followed by the ids of its *default fields* as little-endian `u64`s. A
//! default field holds exactly the value that the writer's type fills in when the field is missing. The writer proves that by decoding
//! its own document without the field.
//!
//! A reader that does not know a field may drop it only if it is a default field. Then the writer's release gets the same value back
//! from whatever the reader stores later. The value alone would prove nothing: `false` is real data in a field that defaults to `true`.

#![cfg_attr(
    not(feature = "replicated"),
    expect(
        dead_code,
        reason = "only `Replicated` compares documents and checks answers"
    )
)]

mod abridge;
mod candidates;
mod columns;
mod defaults;
mod denied;
pub(crate) mod difference;
mod erased;
mod explain;
mod learned;
mod notes;
mod records;
mod specimen;
mod streamed;
mod table;
#[cfg(test)]
mod tests;
mod unknown;
mod writer;

use std::any::TypeId;
use std::borrow::Cow;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::encoding::digest::{MAX_LEVELS, Mode};
use difference::{MAX_KEY, summary};
pub(crate) use erased::{Decoder, Value};
use notes::Notes;
use records::{Cursor, MAX_DEPTH};
#[cfg(feature = "replicated")]
pub(crate) use specimen::FieldHash;
#[cfg(any(test, feature = "replicated"))]
pub(crate) use specimen::Specimen;
#[cfg(any(test, feature = "replicated"))]
pub(crate) use streamed::streamed_hash;

/// How many fields of one document are tested at most. Each test decodes the whole document.
const MAX_TESTS: usize = 1_024;

const NIL: &[u8] = b"\xc0";

/// The header of a map with one entry.
const ONE_ENTRY: &[u8] = b"\x81";

const PANICKED: &str = "its `Serialize` or `Deserialize` has panicked";

/// Decodes a value, and ignores the fields that `T` does not know.
pub(crate) fn from_bytes<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let mut from = rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
    from.set_max_depth(MAX_DEPTH);
    T::deserialize(&mut from).map_err(|error| printable(&error.to_string()))
}

/// Errors can quote stored text, which must not forge or flood the log.
fn printable(text: &str) -> String {
    let text = text.chars().take(300);
    text.map(|c| if c.is_control() { '_' } else { c }).collect()
}

/// Turns a panic in the code of a user's type into an error.
pub(crate) fn caught<R>(run: impl FnOnce() -> Result<R, String>) -> Result<R, String> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err(PANICKED.to_owned()))
}

/// Encodes a value without checking that it can be decoded.
pub(crate) fn to_bytes<T: Serialize>(value: &T) -> Result<Vec<u8>, String> {
    value.plain(MAX_LEVELS)
}

/// Equal for two values only if serde sees no difference between them, apart from the order of elements.
pub(crate) fn strict_digest<T: Serialize>(value: &T) -> Option<u64> {
    Mode::Strict.digest(value)
}

pub(crate) fn encode<T: Serialize + DeserializeOwned + 'static>(
    value: &T,
) -> Result<Vec<u8>, String> {
    Draft::new(value)?.finish(Decoder::of::<T>(), TypeId::of::<T>())
}

/// An encoded value that has not been checked yet. The remaining steps do not need the value, so a large state is free again early.
#[derive(Debug)]
pub(crate) struct Draft {
    body: Vec<u8>,
    notes: Notes,
    mode: Mode,
    digest: Option<u64>,
}

impl Draft {
    pub(crate) fn new(value: &dyn Value) -> Result<Self, String> {
        caught(|| value.draft(Mode::Strict, MAX_LEVELS, None))
    }

    fn has_digest_of(&self, value: &dyn Value) -> bool {
        value.digest(self.mode).0 == self.digest
    }

    pub(crate) fn len(&self) -> usize {
        self.body.len()
    }

    /// Checks that the value can be decoded without a change. The error has the path to the part that cannot.
    pub(crate) fn check(&self, decoder: Decoder<'_>) -> Result<(), String> {
        let decoded = caught(|| (decoder.decode)(&self.body));
        let decoded = decoded.map_err(|error| explain::undecodable(&self.body, decoder, &error))?;
        caught(|| {
            let (digest, has_two_forms) = decoded.digest(self.mode);
            // With equal digests, `decode` finds every field again, unless the stored form is not the one that the digest covers.
            if digest != self.digest
                || has_two_forms && lost_fields(&self.body, &*decoded, decoder, 1) != Ok(Vec::new())
            {
                return Err(explain::change(self, &*decoded));
            }
            Ok(())
        })
    }

    /// [Checks](Self::check) the value, and returns the document.
    pub(crate) fn finish(mut self, decoder: Decoder<'_>, id: TypeId) -> Result<Vec<u8>, String> {
        self.check(decoder)?;
        let ids = self.default_ids(decoder, id)?;
        self.body.extend(ids.iter().flat_map(|id| id.to_le_bytes()));
        Ok(self.body)
    }
}

/// Decodes a document.
///
/// # Errors
/// Fails if the document does not fit the type, or has a field with data that the type would drop.
pub(crate) fn decode<T: Serialize + DeserializeOwned>(document: &[u8]) -> Result<T, String> {
    match decode_lossy(document, 1)? {
        (value, lost) if lost.is_empty() => Ok(value),
        (_, lost) => Err(describe_loss(&lost)),
    }
}

pub(crate) fn describe_loss(fields: &[String]) -> String {
    let (noun, pronoun) = if fields.len() == 1 {
        ("field", "its")
    } else {
        ("fields", "their")
    };
    let names = fields.join("`, `");
    format!("this release does not know the {noun} `{names}`, and would lose {pronoun} data")
}

/// Decodes a document, and also returns the names of up to `limit` fields with data that the type has dropped.
///
/// A limit of 0 is for a document that the same type has accepted before. It skips that search, and the check of the depth.
#[inline]
pub(crate) fn decode_lossy<T: Serialize + DeserializeOwned>(
    document: &[u8],
    limit: usize,
) -> Result<(T, Vec<String>), String> {
    // The limit of `rmp_serde` does not count enums, so a client could overflow the stack with a recursive one.
    if limit > 0 && document.len() > MAX_DEPTH {
        records::depth(&mut Cursor::new(document), 1, MAX_DEPTH)?;
    }
    let decoder = Decoder::of::<T>();
    let (value, rest) = match from_bytes::<T>(document) {
        Ok(value) => (value, Cow::Borrowed(document)),
        Err(error) => {
            let rest = denied::strip(document, decoder, &error).ok_or(error)?;
            (from_bytes(&rest)?, Cow::Owned(rest))
        }
    };
    let lost = match limit {
        0 => Vec::new(),
        _ => lost_fields(&rest, &value, decoder, limit)?,
    };
    Ok((value, lost))
}

/// Up to `limit` fields that `value` has lost of the document that it was decoded from, apart from default fields.
fn lost_fields(
    document: &[u8],
    value: &dyn Value,
    decoder: Decoder<'_>,
    limit: usize,
) -> Result<Vec<String>, String> {
    // The value has just been decoded, so the stack has room for it. Release 0.1.4 stores values with more than `MAX_LEVELS` options
    // and newtypes, and a node that refused one would stop.
    let again = value.plain(usize::MAX)?;
    // A `MessagePack` value is no prefix of another one, so the body is the same. Or it differs only in the order of its hash maps.
    let is_reordered = || summary(&again).is_some_and(|it| summary(document) == Some(it));
    if document.starts_with(&again) || is_reordered() {
        return Ok(Vec::new());
    }
    drop(again);
    unknown::lost(
        document,
        value.draft(Mode::Fast, usize::MAX, None)?,
        decoder,
        limit,
    )
}

/// The number of keys and values in an encoded value.
pub(crate) fn count(bytes: &[u8]) -> usize {
    let mut cursor = Cursor::new(bytes);
    std::iter::from_fn(|| cursor.next()).count()
}

/// The name of the variant, if the document looks like an enum. A string looks like one too.
pub(crate) fn variant(document: &[u8]) -> Option<String> {
    let name = Cursor::new(document.strip_prefix(ONE_ENTRY).unwrap_or(document)).peek_text()?;
    let name = String::from_utf8_lossy(name);
    let short = name.chars().take(MAX_KEY);
    Some(short.flat_map(char::escape_debug).collect())
}
