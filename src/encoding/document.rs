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

mod candidates;
mod defaults;
mod explain;
mod learned;
mod notes;
mod records;
#[cfg(test)]
mod tests;
mod unknown;
mod writer;

use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::encoding::digest::{FAST, Observed, STRICT};
use candidates::{Candidates, Order};
use notes::Notes;
use records::{MAX_DEPTH, splice};
pub(crate) use writer::to_bytes;

/// How many fields of one document are tested at most. Each test decodes the whole document.
const MAX_TESTS: usize = 1_024;

const NIL: &[u8] = b"\xc0";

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

fn fast_digest<T: Serialize>(value: &T) -> Option<u64> {
    Observed::default().digest::<FAST, T>(value)
}

/// Equal for two values only if serde sees no difference between them, apart from the order of elements.
pub(crate) fn strict_digest<T: Serialize>(value: &T) -> Option<u64> {
    Observed::default().digest::<STRICT, T>(value)
}

pub(crate) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, String> {
    Draft::new(value)?.finish::<T>()
}

/// An encoded value that has not been checked yet. The remaining steps do not need the value, so a large state is free again early.
#[derive(Debug)]
pub(crate) struct Draft {
    body: Vec<u8>,
    notes: Notes,
    strict_digest: Option<u64>,
}

impl Draft {
    pub(crate) fn new<T: Serialize>(value: &T) -> Result<Self, String> {
        caught(|| {
            let (body, notes) = writer::with_notes(value)?;
            Ok(Self {
                body,
                notes,
                strict_digest: strict_digest(value),
            })
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.body.len()
    }

    /// Checks that the value can be decoded without a change. The error has the path to the part that cannot.
    pub(crate) fn check<T: Serialize + DeserializeOwned>(&self) -> Result<(), String> {
        let decoded = caught(|| from_bytes::<T>(&self.body));
        let decoded = decoded.map_err(|error| explain::undecodable::<T>(&self.body, &error))?;
        caught(|| {
            let observed = Observed::default();
            if observed.digest::<STRICT, T>(&decoded) != self.strict_digest {
                return Err(explain::change(self, &decoded));
            }
            // With equal digests, `decode` finds every field again, unless the stored form is not the one that the digest covers.
            if observed.has_two_forms.get() && check_fields(&self.body, &decoded).is_err() {
                return Err(explain::change(self, &decoded));
            }
            Ok(())
        })
    }

    /// [Checks](Self::check) the value, and returns the document.
    pub(crate) fn finish<T: Serialize + DeserializeOwned>(mut self) -> Result<Vec<u8>, String> {
        self.check::<T>()?;
        let ids = self.default_ids::<T>()?;
        self.body.extend(ids.iter().flat_map(|id| id.to_le_bytes()));
        Ok(self.body)
    }
}

/// An encoded state for a comparison of replicas. It needs another digest than a [`Draft`], and each digest lengthens the state's pause.
pub(crate) struct Specimen {
    draft: Draft,
    fast_digest: Option<u64>,
}

impl Specimen {
    pub(crate) fn new<T: Serialize>(value: &T) -> Result<Self, String> {
        caught(|| {
            let (body, notes) = writer::with_notes(value)?;
            let draft = Draft {
                body,
                notes,
                strict_digest: None,
            };
            let fast_digest = fast_digest(value);
            Ok(Self { draft, fast_digest })
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.draft.len()
    }

    /// A digest for comparing replicas. It ignores the order of fields, of entries and of elements, and all fields that are empty or
    /// have their default. So two releases agree on it even if only one of them knows a new field.
    ///
    /// It tests each field afresh, and uses nothing that the process has [`learned`]. A default can depend on other fields, so replicas
    /// that had learned it from different states would report different digests for equal states.
    pub(crate) fn fingerprint<T: Serialize + DeserializeOwned>(&self) -> Result<u64, String> {
        let draft = &self.draft;
        let candidates = Candidates::of(draft, Order::Ignored)?;
        let mut values = Vec::new();
        for group in candidates.by_shape().into_iter().take(MAX_TESTS) {
            let is_empty = records::fingerprint(group.value, &draft.notes.names)? == 0;
            if is_empty || !group.can_hide() {
                continue;
            }
            let digest = caught(|| Ok(fast_digest(&draft.without::<T>(&[&group])?)));
            if digest == Ok(self.fast_digest) {
                values.extend(group.values());
            }
        }
        records::fingerprint(&splice(&draft.body, values, NIL), &draft.notes.names)
    }
}

/// Decodes a document.
///
/// # Errors
/// Fails if the document does not fit the type, or has a field with data that the type would drop.
pub(crate) fn decode<T: Serialize + DeserializeOwned>(document: &[u8]) -> Result<T, String> {
    // The limit of `rmp_serde` does not count enums, so a client could overflow the stack with a recursive one.
    if document.len() > MAX_DEPTH && records::depth(document) > MAX_DEPTH {
        return Err(explain::TOO_DEEP.to_owned());
    }
    let value = from_bytes::<T>(document)?;
    check_fields(document, &value)?;
    Ok(value)
}

/// Checks that `value` has lost nothing but default fields of the document that it was decoded from.
fn check_fields<T: Serialize + DeserializeOwned>(document: &[u8], value: &T) -> Result<(), String> {
    let again = writer::again(value, None)?;
    // A `MessagePack` value is no prefix of another one, so the body is the same.
    if document.starts_with(&again) {
        return Ok(());
    }
    unknown::check(document, &again, value)
}
