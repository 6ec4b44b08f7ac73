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
/// as for an internally tagged enum, the position shows none. All default fields are removed then.
#[cold]
pub(super) fn strip(document: &[u8], decoder: Decoder<'_>) -> Option<Vec<u8>> {
    let (names, mut removed) = (Names::default(), BTreeSet::<Vec<u8>>::new());
    let end = for_each_field(document, &names, |_| {}).ok()?;
    let ids = document.get(end..)?.as_chunks().0;
    let defaults = BTreeSet::from_iter(ids.iter().copied().map(u64::from_le_bytes));
    let (mut rest, mut is_buffered) = (document.to_vec(), false);
    while !defaults.is_empty() && !is_buffered && removed.len() < MAX_REMOVED {
        let (at, mut rejected, mut starts) = (decoder.failure(&rest).0, None, Vec::new());
        for_each_field(&rest, &Names::default(), |field| {
            rejected = rejected
                .take()
                .or((field.key.end == at).then(|| field.name.to_vec()));
        })
        .ok()?;
        is_buffered = rejected.is_none();
        if rejected.is_some_and(|name| !removed.insert(name)) {
            return None;
        }
        for_each_field(document, &names, |field| {
            if (is_buffered || removed.contains(field.name)) && defaults.contains(&field.id()) {
                removed.insert(field.name.to_vec());
                starts.push(field.key.start);
            }
        })
        .ok()?;
        rest = remove(document, starts).ok()?;
        if let Ok(value) = (decoder.decode)(&rest) {
            return (caught(|| has_no_new_values(document, &*value, &removed)) == Ok(true))
                .then_some(rest);
        }
    }
    None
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
