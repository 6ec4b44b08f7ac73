//! Lets a type with `deny_unknown_fields` drop the default fields that it does not know, as any other type does.

use std::collections::{BTreeMap, BTreeSet};

use super::notes::Names;
use super::records::{for_each_field, remove};
use super::{Decoder, Value, caught};

/// How many unknown fields are removed at most. Each costs a decode.
const MAX_REMOVED: usize = 64;

/// Returns the document without the default fields that the type rejects, beginning with the one in `error`.
///
/// Serde names the field only in the text of its error. After a rewording, the document would be refused, which loses nothing.
#[cold]
pub(super) fn strip(
    document: &[u8],
    decoder: Decoder<'_>,
    mut error: String,
) -> Result<Vec<u8>, String> {
    let (names, mut removed) = (Names::default(), BTreeSet::<Vec<u8>>::new());
    let Ok(end) = for_each_field(document, &names, |_| {}) else {
        return Err(error);
    };
    let ids = document.get(end..).unwrap_or_default().as_chunks().0;
    let defaults = BTreeSet::from_iter(ids.iter().copied().map(u64::from_le_bytes));
    while let Some((name, _)) =
        (error.strip_prefix("unknown field `")).and_then(|it| it.split_once('`'))
        && removed.len() < MAX_REMOVED
        && removed.insert(name.into())
    {
        let mut starts = Vec::new();
        for_each_field(document, &names, |field| {
            if removed.contains(field.name) && defaults.contains(&field.id()) {
                starts.push(field.key.start);
            }
        })?;
        let rest = remove(document, starts)?;
        match (decoder.decode)(&rest) {
            Ok(value) if caught(|| has_no_new_values(document, &*value, &removed)) == Ok(true) => {
                return Ok(rest);
            }
            Ok(_) => break,
            Err(next) => error = next,
        }
    }
    Err(error)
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
