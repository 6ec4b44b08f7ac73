//! Lets a type with `deny_unknown_fields` drop the default fields that it does not know, as any other type does.

use std::collections::{BTreeMap, BTreeSet};

use super::notes::Names;
use super::records::{for_each_field, remove};
use super::{Decoder, Value, caught};

/// How many unknown fields are removed at most. Each costs a decode.
const MAX_REMOVED: usize = 64;

/// Returns the document without the default fields that the type rejects. `None`: that does not make it readable.
///
/// A type rejects a field right after its name, so the position at which a decode fails shows the field. If serde has buffered the record,
/// as for an internally tagged enum, only its error names the field. After a rewording, such a document would be refused, which loses nothing.
#[cold]
pub(super) fn strip(document: &[u8], decoder: Decoder<'_>, error: &str) -> Option<Vec<u8>> {
    let (names, mut removed) = (Names::default(), BTreeSet::<Vec<u8>>::new());
    let end = for_each_field(document, &names, |_| {}).ok()?;
    let ids = document.get(end..)?.as_chunks().0;
    let defaults = BTreeSet::from_iter(ids.iter().copied().map(u64::from_le_bytes));
    let (mut rest, mut error) = (document.to_vec(), error.to_owned());
    while !defaults.is_empty()
        && removed.len() < MAX_REMOVED
        && removed.insert(rejected(&rest, decoder, &error)?)
    {
        let mut starts = Vec::new();
        for_each_field(document, &names, |field| {
            if removed.contains(field.name) && defaults.contains(&field.id()) {
                starts.push(field.key.start);
            }
        })
        .ok()?;
        rest = remove(document, starts).ok()?;
        match (decoder.decode)(&rest) {
            Ok(value) if caught(|| has_no_new_values(document, &*value, &removed)) == Ok(true) => {
                return Some(rest);
            }
            Ok(_) => break,
            Err(next) => error = next,
        }
    }
    None
}

/// The name of the field that has caused this error.
fn rejected(document: &[u8], decoder: Decoder<'_>, error: &str) -> Option<Vec<u8>> {
    let (at, mut name) = (decoder.failure(document).0, None);
    for_each_field(document, &Names::default(), |field| {
        if field.key.end == at {
            name = Some(field.name.to_vec());
        }
    })
    .ok()?;
    name.or_else(|| {
        Some(
            error
                .strip_prefix("unknown field `")?
                .split_once('`')?
                .0
                .into(),
        )
    })
}

/// Another struct of this release may know a field with a removed name, and have filled in another default than the writer's.
fn has_no_new_values(
    document: &[u8],
    value: &dyn Value,
    removed: &BTreeSet<Vec<u8>>,
) -> Result<bool, String> {
    let again = value.plain(usize::MAX)?;
    let (names, mut counts) = (Names::default(), BTreeMap::<_, isize>::new());
    for (bytes, step) in [(document, 1), (&again[..], -1)] {
        for_each_field(bytes, &names, |field| {
            if removed.contains(field.name) {
                *counts
                    .entry((field.hash, field.shallow_hash()))
                    .or_default() += step;
            }
        })?;
    }
    Ok(counts.values().all(|count| *count >= 0))
}
